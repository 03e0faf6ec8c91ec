// Reads retained messages for the tree: the levels that are open, and the values of the rows that are shown.

import { find, get } from "../api.js";

/** @typedef {string | null} Parent The topic whose children a level lists, or `null` for the first level. */
/** @typedef {{ items: Api.TopicLevel[], next: string | null, pages: number }} Level */

/** Each level and each value costs a request, so one refresh reads only so many. */
const MAX_REFRESHED_PAGES = 10;
const MAX_READ_VALUES = 100;
/** The tree shows only the size of a larger message. */
const MAX_VALUE_BYTES = 4096;

/**
 * Identifies one version of a retained message.
 * @param {Api.RetainedRow} message
 */
export const versionOf = ({ topic, size, received_ms: received }) => `${received} ${size} ${topic}`;

/**
 * Reads one item of a level, without the pages before it.
 * @param {string} topic
 * @returns {Promise<Api.TopicLevel | undefined>}
 */
async function readItem(topic) {
  /** @type {Api.PageRetainedRow} */
  const { items, next } = await get("retained", { filter: `${topic}/#` });
  if (items.length === 0) return;
  const message = items.find((item) => item.topic === topic);
  const name = topic.slice(topic.lastIndexOf("/") + 1);
  return { name, topic, message, descendants: items.length - (message ? 1 : 0), descendants_exact: !next };
}

/**
 * @param {() => void} changed
 * @param {(under: Parent) => string | undefined} required The child that a level must list, whichever page it is on.
 */
export function retainedLevels(changed, required) {
  /** @type {Map<Parent, Level>} The level that was read first comes first. */
  const levels = new Map();

  /**
   * @param {Parent} under
   * @param {Level} [earlier] The pages to continue. Without them, the pages that were read are read again.
   */
  async function load(under, earlier) {
    const before = levels.get(under);
    let level = earlier ?? { items: [], next: null, pages: 0 };
    do {
      /** @type {Api.PageTopicLevel} */
      const { items, next = null } = await get("retained/tree", { under, after: level.next });
      level = { items: [...level.items, ...items], next, pages: level.pages + 1 };
    } while (level.next !== null && level.pages < (before?.pages ?? 0));
    const child = required(under);
    const isBeyond = child && level.next !== null && !level.items.some(({ topic }) => topic === child);
    const item = isBeyond && (await readItem(child));
    if (item) level.items.push(item);
    if (levels.get(under) !== before && !earlier) return;
    levels.delete(under);
    levels.set(under, level);
    changed();
  }

  return {
    levels,
    load,
    /**
     * Forgets the closed levels, and reads the open ones in turn.
     * @param {Set<string>} open
     */
    refresh(open) {
      for (const under of levels.keys()) if (under !== null && !open.has(under)) levels.delete(under);
      const unread = [null, ...open].filter((under) => !levels.has(under));
      const reads = [];
      let pages = 0;
      for (const under of [...unread, ...levels.keys()]) {
        if (pages < MAX_REFRESHED_PAGES) reads.push(load(under));
        pages += levels.get(under)?.pages ?? 1;
      }
      return Promise.all(reads);
    },
  };
}

/**
 * @param {() => void} changed
 * @param {AbortSignal} signal
 */
export function retainedValues(changed, signal) {
  /** @type {Map<string, { version: string, payload: Api.Payload | undefined }>} By topic. */
  const values = new Map();
  /** @type {Api.RetainedRow[]} */
  let wanted = [];
  let allowance = MAX_READ_VALUES;
  let reading = false;

  async function read() {
    reading = true;
    for (; allowance > 0 && !signal.aborted; allowance -= 1) {
      const next =
        wanted.find(({ topic }) => !values.has(topic)) ??
        wanted.find((message) => values.get(message.topic)?.version !== versionOf(message));
      if (!next) break;
      try {
        const found = await find("retained/message", { topic: next.topic });
        values.set(next.topic, { version: versionOf(next), payload: found?.payload });
        changed();
      } catch {
        // The row shows the size instead, and the next refresh tries again.
        allowance = 0;
      }
    }
    reading = false;
  }

  return {
    get: (/** @type {string} */ topic) => values.get(topic)?.payload,
    /**
     * Reads the values of these messages, and forgets all others.
     * @param {Api.RetainedRow[]} messages
     */
    want(messages) {
      wanted = messages.filter(({ size }) => size <= MAX_VALUE_BYTES);
      const topics = new Set(wanted.map(({ topic }) => topic));
      for (const topic of values.keys()) if (!topics.has(topic)) values.delete(topic);
      if (!reading) read();
    },
    renewAllowance() {
      allowance = MAX_READ_VALUES;
    },
  };
}
