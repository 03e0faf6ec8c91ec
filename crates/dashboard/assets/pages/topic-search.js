// Searches topics by a part of their name, or by a topic filter.

import { get } from "../api.js";

const PAGE_SIZE = 1000;
const MAX_PAGES = 20;
const MAX_MATCHES = 1000;
/** A search is repeated after this time for each page that it has read. */
const REPEAT_MS_PER_PAGE = 4000;

/** @param {string} text */
const isFilter = (text) => /[+#]/.test(text) && /^((\+|[^+#/]*)\/)*(\+|#|[^+#/]*)$/.test(text);

/**
 * @param {string} text
 * @returns {(topic: string) => boolean}
 */
function matcher(text) {
  if (!isFilter(text)) return (topic) => topic.toLowerCase().includes(text.toLowerCase());
  const levels = text.split("/");
  const fixed = levels.filter((level) => level !== "#");
  return (topic) => {
    const names = topic.split("/");
    const fits = fixed.length < levels.length ? names.length >= fixed.length : names.length === fixed.length;
    return fits && fixed.every((level, index) => level === "+" || level === names[index]);
  };
}

export class TopicSearch {
  /** @type {Api.RetainedRow[] | null} The retained messages that match, once they are read. */
  retained = null;
  /** Whether all retained messages were searched. */
  isComplete = true;
  #repeatAt = 0;

  /** @param {string} text */
  constructor(text) {
    this.text = text;
    this.matches = matcher(text);
  }

  /**
   * Searches the retained messages, unless it has done so recently.
   * @param {() => boolean} isWanted Whether to continue.
   */
  async refresh(isWanted) {
    if (performance.now() < this.#repeatAt) return;
    this.#repeatAt = Infinity;
    let pages = 0;
    try {
      const filters = isFilter(this.text) ? [this.text] : await allFilters();
      const found = [];
      let after = null;
      for (; filters.length > 0 && pages < MAX_PAGES && found.length < MAX_MATCHES && isWanted(); pages += 1) {
        /** @type {Api.PageRetainedRow} */
        const page = await get("retained", { filter: filters[0], limit: PAGE_SIZE, after });
        found.push(...page.items.filter(({ topic }) => this.matches(topic)));
        after = page.next;
        if (after === null) filters.shift();
      }
      this.retained = found;
      this.isComplete = filters.length === 0;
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
