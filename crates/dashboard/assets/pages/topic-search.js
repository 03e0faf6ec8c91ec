// Searches topics by a part of their name, or by a topic filter, among the retained messages and in the streams.

import { get, messageOf } from "../api.js";
import { Checkpoint, readPages } from "../stream-history.js";
import { filtersOf } from "./connector-state.js";

/** @import { LiveMessage } from "../live-topics.js" */

export const MAX_MATCHES = 1000;
/** A search is repeated after this time for each page that it has read. */
const REPEAT_MS_PER_PAGE = 4000;
/** Enough for a row of the tree. */
const PREVIEW_BYTES = 1024;

/** @param {string} text */
const isFilter = (text) => /[+#]/.test(text) && /^((\+|[^+#/]*)\/)*(\+|#|[^+#/]*)$/.test(text);

/**
 * As in a subscription, a leading wildcard does not match a topic that starts with `$`.
 * @param {string} filter
 * @param {string} topic
 */
export function matchesFilter(filter, topic) {
  if (topic.startsWith("$") && /^[+#]/.test(filter)) return false;
  const [levels, names] = [filter.split("/"), topic.split("/")];
  const fits = levels.at(-1) === "#" ? names.length >= levels.length - 1 : names.length === levels.length;
  return fits && levels.every((level, index) => level === "#" || level === "+" || level === names[index]);
}

/**
 * Returns whether a stream stores the new messages of a topic.
 * @param {Api.ConnectorRow} stream
 * @param {string} topic
 */
export const covers = (stream, topic) => filtersOf(stream).some((filter) => matchesFilter(filter, topic));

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

/** Finds topics in the streams. It reads each stream once, and then only what was added. */
export class StreamSearch {
  /** @type {Map<string, LiveMessage>} The newest message of each topic that matches. */
  found = new Map();
  /** @type {"searching" | "complete" | "limited"} */
  state = "searching";
  /** @type {Map<string, string>} Why a stream could not be searched, by its name. */
  errors = new Map();
  /** @type {Api.ConnectorRow[]} */
  #streams = [];
  /** @type {Map<string, Checkpoint>} */
  #searched = new Map();
  #isReading = false;

  /**
   * @param {string} text
   * @param {AbortSignal} signal
   * @param {() => void} progressed
   */
  constructor(text, signal, progressed) {
    this.query = isFilter(text) ? { topic: text, search: "" } : { search: text };
    this.signal = signal;
    this.progressed = progressed;
  }

  /**
   * Returns the stream in which a topic was found, if its filters no longer lead there.
   * @param {string} topic
   */
  formerStream(topic) {
    const stream = this.#streams.find(({ name }) => name === this.found.get(topic)?.stream);
    return stream && !covers(stream, topic) ? stream.name : undefined;
  }

  /** Starts a search, which continues in the background because a stream can be long. */
  async refresh() {
    /** @type {Api.PageConnectorRow} */
    const { items } = await get("connectors");
    this.#streams = items.filter(({ definition }) => definition.type === "stream");
    for (const [topic, { stream: name, atMs }] of this.found) {
      const row = this.#streams.find((stream) => stream.name === name);
      const usage = row?.stream?.usage;
      if (row && usage?.messages !== 0 && atMs >= (usage?.oldest_ms ?? 0)) continue;
      // Another stream may still have the topic.
      this.found.delete(topic);
      for (const other of this.#streams) if (other !== row) this.#searched.delete(other.name);
    }
    if (!this.#isReading) this.#searchAll();
  }

  async #searchAll() {
    this.#isReading = true;
    /** @type {Map<string, string>} */
    const errors = new Map();
    for (const { name } of this.#streams) {
      if (this.found.size >= MAX_MATCHES || this.signal.aborted) break;
      await this.#search(name).catch((error) => errors.set(name, messageOf(error)));
    }
    this.errors = errors;
    this.state = this.found.size < MAX_MATCHES ? "complete" : "limited";
    this.#isReading = false;
    this.progressed();
  }

  /** @param {string} stream */
  async #search(stream) {
    const [from, started] = [this.#searched.get(stream)?.start, new Checkpoint()];
    const query = { ...this.query, from, newest_first: true, payload_bytes: PREVIEW_BYTES };
    /** @type {Set<string>} Later pages have older messages of these. */
    const seen = new Set();
    for await (const { messages } of readPages(stream, query, this.signal)) {
      for (const message of messages) {
        const { topic, atMs } = message;
        if (!seen.has(topic) && atMs >= (this.found.get(topic)?.atMs ?? 0)) this.found.set(topic, message);
        seen.add(topic);
        if (this.found.size >= MAX_MATCHES) return;
      }
      this.progressed();
    }
    this.#searched.set(stream, started);
  }
}

/** Returns filters that cover every retained message. `#` alone omits the topics that start with `$`. */
async function allFilters() {
  /** @type {Api.PageTopicLevel} */
  const { items } = await get("retained/tree");
  return ["#", ...items.filter(({ name }) => name.startsWith("$")).map(({ name }) => `${name}/#`)];
}
