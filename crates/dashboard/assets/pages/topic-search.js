// Searches topics by a part of their name, or by a topic filter.

import { get } from "../api.js";

export const MAX_MATCHES = 1000;
/** A search is repeated after this time for each page that it has read. */
const REPEAT_MS_PER_PAGE = 4000;

/** @param {string} text */
const isFilter = (text) => /[+#]/.test(text) && /^((\+|[^+#/]*)\/)*(\+|#|[^+#/]*)$/.test(text);

/**
 * Compares only the levels, so a leading wildcard also matches `$`.
 * @param {string} filter
 * @param {string} topic
 */
export function matchesFilter(filter, topic) {
  const [levels, names] = [filter.split("/"), topic.split("/")];
  const fits = levels.at(-1) === "#" ? names.length >= levels.length - 1 : names.length === levels.length;
  return fits && levels.every((level, index) => level === "#" || level === "+" || level === names[index]);
}

/**
 * Selects the live topics, which only the browser knows.
 * @param {string} text
 * @returns {(topic: string) => boolean}
 */
function matcher(text) {
  if (!isFilter(text)) return (topic) => topic.toLowerCase().includes(text.toLowerCase());
  return (topic) => matchesFilter(text, topic);
}

export class TopicSearch {
  /** @type {Api.RetainedRow[]} The retained messages that match. */
  retained = [];
  /** @type {"searching" | "complete" | "limited"} A search is limited if it has stopped at `MAX_MATCHES`. */
  state = "searching";
  #repeatAt = 0;

  /** @param {string} text */
  constructor(text) {
    this.text = text;
    this.matches = matcher(text);
  }

  /**
   * Has the cluster search the retained messages, unless it has done so recently.
   * @param {() => boolean} isWanted Whether to continue.
   * @param {() => void} progressed Shows what the first search has found so far.
   */
  async refresh(isWanted, progressed) {
    if (performance.now() < this.#repeatAt) return;
    this.#repeatAt = Infinity;
    let pages = 0;
    try {
      const [filters, contains] = isFilter(this.text) ? [[this.text]] : [await allFilters(), this.text];
      /** @type {Api.RetainedRow[]} */
      const found = [];
      if (this.state === "searching") this.retained = found;
      // A request scans a limited number of topics, so even an empty page can have a successor.
      for (let after = null; filters.length > 0 && found.length < MAX_MATCHES && isWanted(); pages += 1) {
        /** @type {Api.PageRetainedRow} */
        const page = await get("retained", { filter: filters[0], contains, limit: MAX_MATCHES - found.length, after });
        found.push(...page.items);
        after = page.next;
        if (!after) filters.shift();
        progressed();
      }
      this.retained = found;
      this.state = filters.length === 0 ? "complete" : "limited";
    } finally {
      this.#repeatAt = performance.now() + pages * REPEAT_MS_PER_PAGE;
    }
  }
}

/** Returns filters that cover every retained message. `#` alone omits the topics that start with `$`. */
async function allFilters() {
  /** @type {Api.PageTopicLevel} */
  const { items } = await get("retained/tree");
  return ["#", ...items.filter(({ name }) => name.startsWith("$")).map(({ name }) => `${name}/#`)];
}
