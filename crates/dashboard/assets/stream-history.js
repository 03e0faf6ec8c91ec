// Reads the messages of one topic from a stream, within fixed limits, and then follows it. New messages also come from
// the stream, because a trace has no message IDs by which the two could be joined exactly.

import { get, hasStatus, messageOf } from "./api.js";
import { now } from "./format.js";

/** @import { LiveMessage } from "./live-topics.js" */
/** @import { Query } from "./route.js" */

const MAX_MESSAGES = 2000;
const MAX_BYTES = 8 * 1024 * 1024;
const PAYLOAD_BYTES = 16 * 1024;
const PAGE_SIZE = 1000;
/** How many of the newest messages a sample should leave complete. */
const NEWEST = 100;
/** How often a read samples a shorter and shorter end of the period to find those. */
const MAX_ROUNDS = 5;
/** A message can appear in a stream this long after the time that it carries. */
const COMMIT_MS = 15_000;

/** The length of each period in seconds, by its label. */
export const PERIODS = { "15 min": 900, "1 h": 3600, "24 h": 86_400, "7 d": 604_800, All: Infinity };

/** @param {number} seconds */
export const startOf = (seconds) => (seconds < Infinity ? `-${Math.ceil(seconds)}s` : "earliest");

/**
 * @param {string} stream
 * @param {Api.StreamMessage} message
 * @returns {LiveMessage}
 */
export function fromStream(stream, { id, topic, publisher, qos, retain, size, payload, received_ms: atMs }) {
  return { id, topic, publisher, qos, retain, size, payload, atMs, stream, node: "", key: id };
}

/**
 * @param {string | undefined} stream
 * @param {Query} query
 * @param {AbortSignal} [signal]
 * @returns {Promise<Api.PageStreamMessage>}
 */
export const readPage = (stream, query, signal) => get(`connectors/${stream}/messages`, query, signal);

/**
 * Reads a stored message again, with more of its payload.
 * @param {LiveMessage} message
 * @param {number} bytes
 */
export async function readPayload({ stream, id, topic, atMs }, bytes) {
  const query = { from: new Date(atMs).toISOString(), until: id, topic, payload_bytes: bytes };
  for (let after; after !== null; ) {
    const page = await readPage(stream, { ...query, after });
    const found = page.items.find((item) => item.id === id);
    if (found) return found.payload;
    after = page.next ?? null;
  }
  throw new Error("The message is no longer in the stream.");
}

/**
 * Keeps the first message of each interval, as `sample_ms` does.
 * @param {LiveMessage[]} messages
 * @param {number} intervalMs
 */
function thin(messages, intervalMs) {
  const intervals = messages.map(({ atMs }) => Math.floor(atMs / intervalMs));
  return messages.filter((_, index) => intervals[index] !== intervals[index - 1]);
}

/** @param {LiveMessage[]} messages */
const lastMs = (messages) => messages.at(-1)?.atMs ?? 0;

/** @typedef {{ sample: LiveMessage[], newest: LiveMessage[] }} Messages Some of the older ones, and all after them. */

export class StreamHistory {
  /** @type {Messages | null} It is `null` until the whole period has been searched. */
  messages = null;
  /** The time of the last message that the search has found so far. */
  reachedMs = 0;
  /** What the limits of the stream have removed, in the words of the node. */
  gap = "";
  error = "";
  /** Whether the last read was long, so that the next one should wait. */
  isBusy = false;
  #isReading = false;
  #capacity = MAX_MESSAGES;
  /** When the last complete read began, and when one last found a message, by the browser's clock. */
  #readAt = 0;
  #foundAt = 0;

  /** @param {{ stream: string, topic: string, seconds: number, signal: AbortSignal, changed: () => void }} source */
  constructor(source) {
    this.source = source;
  }

  /** Reads the period, or the messages that were stored since the last call. */
  async update() {
    const { seconds, signal, changed } = this.source;
    if (this.#isReading) return;
    this.#isReading = true;
    const startedAt = Date.now();
    const { sample = [], newest = [] } = this.messages ?? {};
    const [last, messages] = [newest.at(-1), { sample: [...sample], newest: [...newest] }];
    // After the last ID of a quiet topic, each read would search more of the other topics' messages.
    const isQuiet = this.#readAt - this.#foundAt > 2 * COMMIT_MS;
    const recent = startOf(Math.min(seconds, (startedAt - this.#readAt + COMMIT_MS) / 1000));
    try {
      await this.#read(messages, !this.messages ? startOf(seconds) : last && !isQuiet ? last.id : recent);
      if (messages.newest.at(-1) !== last) this.#foundAt = Date.now();
      this.#readAt = startedAt;
      this.messages = messages;
      this.error = "";
    } catch (error) {
      this.error = messageOf(error);
      // A stream that was recreated rejects the old IDs.
      if (hasStatus(error, 400)) this.messages = null;
    }
    this.#isReading = false;
    if (!signal.aborted) changed();
  }

  /**
   * Appends messages. A stream can only be read forward, so the newest of too many are found by sampling to the end,
   * and then reading again from one of the last samples.
   * @param {Messages} messages
   * @param {string} from
   */
  async #read(messages, from) {
    let [endMs, mayStepBack] = [Infinity, true];
    this.isBusy = false;
    for (let round = 0; ; round += 1) {
      /** @type {LiveMessage[]} */
      let found = [];
      const isComplete = await this.#scan({ from }, (page) => {
        found.push(...page);
        if (round === MAX_ROUNDS) this.#append(messages, found.splice(0));
        return found.length < this.#capacity;
      });
      if (isComplete) {
        const count = messages.newest.length + found.length;
        const isShort = round > 0 && round < MAX_ROUNDS - 1 && count < NEWEST && messages.sample.length > 0;
        if (!isShort || !mayStepBack) return this.#append(messages, found);
        // Two intervals had too few messages, and their number shows how many more are needed.
        mayStepBack = false;
        messages.newest = messages.sample.splice(-Math.min(NEWEST, Math.ceil((4 * NEWEST) / count))).slice(0, 1);
        from = messages.newest[0].id;
        continue;
      }

      this.isBusy = true;
      const firstMs = found[0].atMs;
      const spanMs = Math.max(Math.min(now(), endMs), lastMs(found)) - firstMs;
      const intervalMs = this.#interval(spanMs);
      const query = { from: found.at(-1)?.id, sample_ms: intervalMs };
      found = thin(found, intervalMs);
      await this.#scan(query, (page) => {
        found = thin([...found, ...page], intervalMs);
        if (found.length > this.#capacity) found = thin(found, this.#interval(lastMs(found) - firstMs));
        return true;
      });
      endMs = lastMs(found) + intervalMs;
      // If the topic fell silent long ago, the intervals were too long, and all of it is sampled again.
      const [start] = found.splice(endMs - firstMs < spanMs / 4 ? 0 : -2);
      if (found.length > 0) messages.sample.push(...messages.newest.splice(0), ...found);
      messages.newest.push(start);
      from = start.id;
    }
  }

  /**
   * Reads pages while `take` returns true, and returns whether it has reached the end.
   * @param {Query} query
   * @param {(page: LiveMessage[]) => boolean} take
   */
  async #scan(query, take) {
    const { stream, topic, signal, changed } = this.source;
    const selection = { ...query, topic, payload_bytes: PAYLOAD_BYTES, limit: PAGE_SIZE };
    for (let after; ; ) {
      const { items, next, missing } = await readPage(stream, { ...selection, after }, signal);
      const page = items.map((item) => fromStream(stream, { ...item, topic }));
      const largest = Math.min(PAYLOAD_BYTES, Math.max(1, ...page.map(({ size }) => size)));
      this.#capacity = Math.min(this.#capacity, Math.floor(MAX_BYTES / largest));
      this.reachedMs = Math.max(this.reachedMs, lastMs(page));
      this.gap = missing.find(({ reason }) => reason === "retention")?.message ?? this.gap;
      if (!take(page) || !next) return !next;
      after = next;
      changed();
    }
  }

  /**
   * Returns the interval with which a sample of this span takes half of the capacity.
   * @param {number} spanMs
   */
  #interval(spanMs) {
    return Math.ceil((2 * spanMs + 1) / this.#capacity);
  }

  /**
   * Appends messages, drops those that have left the period, and samples the older ones if too many remain.
   * @param {Messages} messages
   * @param {LiveMessage[]} found
   */
  #append(messages, found) {
    const endMs = lastMs(found) || lastMs(messages.newest);
    const isInPeriod = (/** @type {LiveMessage} */ { atMs }) => atMs >= endMs - this.source.seconds * 1000;
    messages.sample = messages.sample.filter(isInPeriod);
    messages.newest = [...messages.newest, ...found].filter(isInPeriod);
    if (messages.sample.length + messages.newest.length <= this.#capacity) return;
    const older = [...messages.sample, ...messages.newest.splice(0, messages.newest.length - NEWEST)];
    messages.sample = thin(older, this.#interval(endMs - older[0].atMs));
  }
}
