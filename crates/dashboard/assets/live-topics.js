// The recent messages of each topic, within fixed limits.

/** @typedef {{ stream?: string, expiresMs?: number | null }} Stored */
/** @typedef {{ node: string, atMs: number, key: number | string } & Stored} Origin A trace, or a stream. */
/** @typedef {Api.TracedMessage & { payload: Api.Payload } & Origin} LiveMessage */
/** @typedef {{ count: number, messages: LiveMessage[] }} LiveTopic The messages are in time order, and never empty. */

const MAX_TOPICS = 10_000;
const MAX_MESSAGES = 100;
const MAX_SELECTED_MESSAGES = 1000;
const MAX_BYTES = 32 * 1024 * 1024;
/** An estimate of what the objects of a message occupy besides its text. */
const OVERHEAD_BYTES = 200;

/** @param {LiveMessage} message */
const sizeOf = ({ topic, publisher, payload }) =>
  OVERHEAD_BYTES + 2 * (topic.length + publisher.length + (payload.text ?? payload.base64 ?? "").length);

export class LiveTopics {
  /** @type {Map<string, LiveTopic>} The topic that has been silent for longest comes first. */
  topics = new Map();
  /** @type {string | null} This topic has a longer history, and is never evicted. */
  selected = null;
  received = 0;
  rejected = 0;
  /** How often a topic was dropped to stay within the limits. */
  evicted = 0;
  #bytes = 0;

  /** @param {string} topic */
  latest(topic) {
    return this.topics.get(topic)?.messages.at(-1);
  }

  /** @param {Api.TraceRecord} record */
  add({ step, node, message: traced, at_us: atUs }) {
    if (!traced?.payload) return;
    if (step === "rejected") return this.#retract(traced);
    const message = { ...traced, payload: traced.payload, node, atMs: atUs / 1000, key: ++this.received };
    const { topic } = message;
    // An empty retained message clears its topic.
    if (message.retain && message.size === 0) return this.#forget(topic);
    const entry = this.topics.get(topic) ?? { count: 0, messages: [] };
    this.topics.delete(topic);
    this.topics.set(topic, entry);
    entry.count += 1;
    entry.messages.splice(entry.messages.findLastIndex(({ atMs }) => atMs <= message.atMs) + 1, 0, message);
    this.#bytes += sizeOf(message);
    this.#shorten(entry, topic === this.selected ? MAX_SELECTED_MESSAGES : MAX_MESSAGES);
    if (this.#bytes > MAX_BYTES) this.#shrink(0.75 * MAX_BYTES);
    this.#evictWhile(() => this.topics.size > MAX_TOPICS);
  }

  /**
   * Removes a message that was rejected. A node reports a message as published before it checks the ACL.
   * @param {Api.TracedMessage} message
   */
  #retract({ topic, id }) {
    this.rejected += 1;
    const entry = this.topics.get(topic);
    const index = entry?.messages.findLastIndex((message) => message.id === id) ?? -1;
    if (!entry || index < 0) return;
    this.#bytes -= sizeOf(entry.messages.splice(index, 1)[0]);
    entry.count -= 1;
    if (entry.messages.length === 0) this.#forget(topic);
  }

  /**
   * Gives up the histories of other topics first, then that of the selected one, and then last values.
   * @param {number} bytes
   */
  #shrink(bytes) {
    const all = [...this.topics];
    for (const group of [all.filter(([topic]) => topic !== this.selected), all]) {
      for (let length = MAX_MESSAGES; length >= 1 && this.#bytes > bytes; length >>= 1) {
        for (const [, entry] of group) this.#shorten(entry, length);
      }
    }
    this.#evictWhile(() => this.#bytes > bytes);
  }

  /** @param {() => boolean} isOverLimit */
  #evictWhile(isOverLimit) {
    for (const topic of this.topics.keys()) {
      if (!isOverLimit()) return;
      if (topic === this.selected) continue;
      this.#forget(topic);
      this.evicted += 1;
    }
  }

  /**
   * @param {LiveTopic} entry
   * @param {number} length
   */
  #shorten({ messages }, length) {
    for (const message of messages.splice(0, messages.length - length)) this.#bytes -= sizeOf(message);
  }

  /** @param {string} topic */
  #forget(topic) {
    const entry = this.topics.get(topic);
    if (entry) this.#shorten(entry, 0);
    this.topics.delete(topic);
  }
}

/** The two times of one message differ by less than this. */
const SAME_MESSAGE_MS = 1000;

/**
 * Returns whether to show a retained message instead of the last one that was seen live: if it is more recent, or if it
 * can be the whole of one that the trace has truncated.
 * @param {Api.RetainedRow} retained
 * @param {LiveMessage | undefined} live
 */
export function supersedes(retained, live) {
  if (!live) return true;
  const mayBeSame = live.retain && live.size === retained.size && live.publisher === retained.publisher;
  const margin = live.payload.truncated ? -SAME_MESSAGE_MS : SAME_MESSAGE_MS;
  return (retained.received_ms ?? 0) > live.atMs + (mayBeSame ? margin : 0);
}

/**
 * Returns the later of the last messages from the trace and from a stream. If they can be the same, it is the stored
 * one, which can be read whole.
 * @param {LiveMessage | undefined} live
 * @param {LiveMessage | null | undefined} stored
 */
export function later(live, stored) {
  if (!live || !stored) return live ?? stored ?? undefined;
  const mayBeSame = live.size === stored.size && live.publisher === stored.publisher && haveSameStart(live, stored);
  return live.atMs > stored.atMs + (mayBeSame ? SAME_MESSAGE_MS : 0) ? live : stored;
}

/** @param {LiveMessage[]} messages */
function haveSameStart(...messages) {
  const [one, other] = messages.map(({ payload }) => payload.text ?? "");
  return one.startsWith(other) || other.startsWith(one);
}
