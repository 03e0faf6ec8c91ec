// Reads the messages of one topic from a stream in one pass, within fixed limits, and then follows it. New messages
// also come from the stream, because a trace has no message IDs by which the two could be joined exactly.

import { get, hasStatus, messageOf } from "./api.js";
import { Readings } from "./readings.js";

/** @import { LiveMessage } from "./live-topics.js" */
/** @import { Span } from "./readings.js" */
/** @import { Query } from "./route.js" */

/** How many of the newest messages are kept whole. */
export const MAX_NEWEST = 100;
/** As much as a trace includes, so that the same messages are plotted with and without a stream. */
export const PAYLOAD_BYTES = 64 * 1024;
const PAGE_SIZE = 1000;
const MAX_OMISSIONS = 3;
/** A message can appear in a stream this long after the time that it carries. */
const COMMIT_MS = 15_000;

/** The length of each period in seconds, by its label. */
export const PERIODS = { "15 min": 900, "1 h": 3600, "24 h": 86_400, "7 d": 604_800, All: Infinity };

/** @param {number} seconds */
export const startOf = (seconds) => (seconds < Infinity ? `-${Math.ceil(seconds)}s` : "earliest");

/** @param {number} ms */
export const isoTime = (ms) => new Date(ms).toISOString();

/**
 * @param {string} stream
 * @param {Api.StreamMessage} message
 * @returns {LiveMessage}
 */
export function fromStream(stream, message) {
  const { id, topic, publisher, qos, retain, size, payload, received_ms: atMs, expires_ms: expiresMs } = message;
  return { id, topic, publisher, qos, retain, size, payload, atMs, expiresMs, stream, node: "", key: id };
}

/**
 * @param {string | undefined} stream
 * @param {Query} query
 * @param {AbortSignal} [signal]
 * @returns {Promise<Api.PageStreamMessage>}
 */
export const readPage = (stream, query, signal) => get(`connectors/${stream}/messages`, query, signal);

/**
 * Yields all pages of a query. The node works on the next page while the caller processes one.
 * @param {string} stream
 * @param {Query} query
 * @param {AbortSignal} signal
 */
export async function* readPages(stream, query, signal) {
  const selection = { limit: PAGE_SIZE, ...query };
  /** @type {Promise<Api.PageStreamMessage> | null} */
  let pending = readPage(stream, selection, signal);
  while (pending) {
    /** @type {Api.PageStreamMessage} */
    const { items, next, missing } = await pending;
    pending = next ? readPage(stream, { ...selection, after: next }, signal) : null;
    // A caller that stops early never awaits it.
    pending?.catch(() => {});
    yield { messages: items.map((item) => fromStream(stream, item)), next, missing };
  }
}

/**
 * Reads a stored message again, with more of its payload.
 * @param {LiveMessage} message
 * @param {number} bytes
 */
export async function readPayload({ stream, id, topic, atMs }, bytes) {
  const query = { from: isoTime(atMs), until: id, topic, payload_bytes: bytes };
  for (let after; after !== null; ) {
    const page = await readPage(stream, { ...query, after });
    const found = page.items.find((item) => item.id === id);
    if (found) return found.payload;
    after = page.next ?? null;
  }
  throw new Error("The message is no longer in the stream.");
}

/** The moment at which a read began, so that a later one can start there without knowing the time of the cluster. */
export class Checkpoint {
  #wallMs = Date.now();
  #monotonicMs = performance.now();

  /** One clock can be set back, and the other stops while the computer sleeps. */
  get ageMs() {
    return Math.max(Date.now() - this.#wallMs, performance.now() - this.#monotonicMs);
  }

  /** A start position that covers everything that the read can have missed. */
  get start() {
    return startOf((this.ageMs + COMMIT_MS) / 1000);
  }
}

/** What the pages of a read lacked, in the words of the node. */
export class Omissions {
  /** @type {Api.Missing[]} */
  #first = [];
  #hasMore = false;

  /** @param {Api.Missing[]} missing */
  add(missing) {
    for (const report of missing) {
      if (this.#first.some(({ name, message }) => name === report.name && message === report.message)) continue;
      if (this.#first.length < MAX_OMISSIONS) this.#first.push(report);
      else this.#hasMore = true;
    }
  }

  /** It is empty if nothing is missing. */
  get text() {
    const sentences = [...new Set(this.#first.map(({ message }) => message))];
    const hasMore = this.#hasMore || sentences.length < this.#first.length;
    return [...sentences, ...(hasMore ? ["More were removed later."] : [])].join(" ");
  }
}

/** @typedef {{ stream: string, topic: string, signal: AbortSignal, changed: () => void }} Source */

/** Finds the newest message of a topic, however old it is. */
export class NewestMessage {
  /** @type {LiveMessage | null | undefined} It is undefined until the search has ended. */
  message;
  error = "";
  #isReading = false;
  /** @type {Checkpoint | null} */
  #searched = null;

  /** @param {Source} source */
  constructor(source) {
    this.source = source;
  }

  async update() {
    const { stream, topic, signal, changed } = this.source;
    if (this.#isReading) return;
    this.#isReading = true;
    const started = new Checkpoint();
    const query = { topic, from: this.#searched?.start, newest_first: true, limit: 1, payload_bytes: PAYLOAD_BYTES };
    try {
      /** @type {Api.PageStreamMessage | undefined} */
      let page;
      do page = await readPage(stream, { ...query, after: page?.next }, signal);
      while (page.next && page.items.length === 0);
      const [item] = page.items;
      if (item && item.id !== this.message?.id) this.message = fromStream(stream, item);
      this.message ??= null;
      this.#searched = started;
      this.error = "";
    } catch (error) {
      this.error = messageOf(error);
    }
    this.#isReading = false;
    if (!signal.aborted) changed();
  }
}

/**
 * Returns the second half of an ID, which sorts as the stream does. Many messages can have the same time.
 * @param {LiveMessage | undefined} message
 */
const positionOf = (message) => message?.id?.slice(-17) ?? "";

export class StreamHistory {
  readings = new Readings();
  /** @type {LiveMessage[]} The last messages that were read, in time order. */
  newest = [];
  /** Whether the whole period has been read. */
  isComplete = false;
  missing = new Omissions();
  error = "";
  /** Whether the last read was long, so that the next one should wait. */
  isBusy = false;
  #isReading = false;
  /** @type {{ query: Query, started: Checkpoint, known: string } | null} A read that an error has interrupted. */
  #unfinished = null;
  /** @type {Checkpoint | null} The last complete read. */
  #read = null;
  /** When a read last found a message. */
  #found = new Checkpoint();

  /**
   * @param {Source} source
   * @param {number | Span} period The seconds before now, or fixed times.
   */
  constructor(source, period) {
    this.source = source;
    this.period = period;
  }

  /** Selects the whole period. The cluster's clock decides what "an hour ago" is. */
  get bounds() {
    const { period } = this;
    if (typeof period === "number") return { from: startOf(period) };
    return { from: isoTime(period.fromMs), until: isoTime(period.untilMs) };
  }

  /**
   * Reads the period, or the messages that were stored since the last call.
   * @param {number} nowMs The time of the cluster.
   */
  async update(nowMs) {
    const { period, source } = this;
    const isOver = this.#read && typeof period !== "number" && period.untilMs < nowMs - this.#read.ageMs - COMMIT_MS;
    if (this.#isReading || isOver) return;
    this.#isReading = true;
    try {
      await this.#continue();
      this.error = "";
    } catch (error) {
      this.error = messageOf(error);
      // A stream that was recreated rejects the old IDs.
      if (hasStatus(error, 400)) this.#forget();
    }
    this.#isReading = false;
    if (!source.signal.aborted) source.changed();
  }

  #forget() {
    this.readings = new Readings();
    this.newest = [];
    this.missing = new Omissions();
    this.isComplete = false;
    this.#read = this.#unfinished = null;
  }

  #plan() {
    const [last, started] = [this.newest.at(-1), new Checkpoint()];
    if (!this.#read) return { query: this.bounds, started, known: "" };
    // After the last ID of a quiet topic, each read would search more of the other topics' messages.
    const isQuiet = this.#found.ageMs - this.#read.ageMs > 2 * COMMIT_MS;
    if (typeof this.period !== "number" || (last && !isQuiet))
      return { query: { ...this.bounds, ...(last && { from: last.id }) }, started, known: "" };
    return { query: { from: this.#read.start }, started, known: positionOf(last) };
  }

  /** @returns {Promise<void>} */
  async #continue() {
    const { stream, topic, signal, changed } = this.source;
    const { query, started, known } = this.#unfinished ?? this.#plan();
    this.isBusy = false;
    for await (const page of readPages(stream, { ...query, topic, payload_bytes: PAYLOAD_BYTES }, signal)) {
      const last = this.newest.at(-1);
      const isAfterLast = last && query.from === last.id && !this.#unfinished && typeof this.period === "number";
      // The previous read has scanned beyond that ID, so only its time can tell whether anything was missed.
      if (isAfterLast && this.#read && page.missing.length > 0) {
        this.#unfinished = { query: { from: this.#read.start }, started, known: positionOf(last) };
        return this.#continue();
      }
      this.#append(page.messages.filter((message) => positionOf(message) > known));
      this.missing.add(page.missing);
      this.#unfinished = page.next ? { query: { ...query, after: page.next }, started, known } : null;
      if (!page.next) break;
      this.isBusy = true;
      changed();
    }
    this.#read = started;
    this.isComplete = true;
  }

  /** @param {LiveMessage[]} messages */
  #append(messages) {
    const last = messages.at(-1);
    if (!last) return;
    for (const message of messages) this.readings.add(message);
    this.newest = [...this.newest, ...messages].slice(-MAX_NEWEST);
    this.#found = new Checkpoint();
    if (typeof this.period === "number") this.readings.intervals = this.readings.since(last.atMs - 1000 * this.period);
  }
}
