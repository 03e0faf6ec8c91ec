// The messages of the selected topic in the chosen period, from a stream or from the trace. The plot, the list, the
// counts and the download all use one `View` of them, so that they agree.

import { now, sum } from "../format.js";
import { Readings, numbersIn } from "../readings.js";
import { MAX_NEWEST } from "../stream-history.js";

/** @import { LiveMessage } from "../live-topics.js" */
/** @import { Interval, Span } from "../readings.js" */
/** @import { StreamHistory } from "../stream-history.js" */
/**
 * @typedef {object} View
 * @property {Readings} readings
 * @property {Interval[]} intervals Those of `readings` that are in the period.
 * @property {number} total The number of messages in them.
 * @property {LiveMessage[]} messages The newest of them, in time order.
 * @property {Span} shown The time axis.
 * @property {Span} covered The part of it about which the source knows, so that silence there is real.
 * @property {boolean} isLoading
 */

const MIN_SHOWN_MS = 10_000;

/** @type {WeakMap<LiveMessage, Map<string, number>>} */
const parsed = new WeakMap();

/** @param {LiveMessage} message */
export function numbersOf(message) {
  const numbers = parsed.get(message) ?? numbersIn(message.payload);
  parsed.set(message, numbers);
  return numbers;
}

/**
 * Returns an axis that ends now, so that a silent device does not look current.
 * @param {number} fromMs
 * @param {Interval[]} intervals
 */
function untilNow(fromMs, intervals) {
  const untilMs = Math.max(now(), intervals.at(-1)?.lastMs ?? 0);
  return { fromMs: Math.min(fromMs, intervals[0]?.firstMs ?? Infinity, untilMs - MIN_SHOWN_MS), untilMs };
}

/**
 * @param {LiveMessage[]} seen
 * @param {Span | null} span
 * @returns {View}
 */
export function liveView(seen, span) {
  const messages = seen.filter(({ atMs }) => !span || (atMs >= span.fromMs && atMs < span.untilMs));
  const readings = new Readings();
  for (const message of messages) readings.add(message, numbersOf(message));
  const { intervals } = readings;
  // The trace may have been paused or narrowed, so only the silence between two messages is reported.
  const covered = { fromMs: intervals[0]?.firstMs ?? 0, untilMs: intervals.at(-1)?.lastMs ?? 0 };
  const shown = span ?? untilNow(Infinity, intervals);
  return { readings, intervals, total: messages.length, messages, shown, covered, isLoading: false };
}

/**
 * Omits what has left the period or the stream since it was read.
 * @param {StreamHistory} history
 * @param {number | null | undefined} oldestMs When the oldest message of the stream was stored.
 * @param {boolean} isFollowed Whether new messages are being read.
 * @returns {View}
 */
export function storedView({ readings, newest, period, isComplete, error }, oldestMs, isFollowed) {
  const startMs = Math.max(typeof period === "number" ? now() - 1000 * period : period.fromMs, oldestMs ?? 0);
  const intervals = readings.since(startMs);
  const total = sum(intervals.map(({ messages }) => messages));
  const firstMs = intervals[0]?.firstMs ?? now();
  const fromMs = oldestMs == null ? firstMs : startMs;
  const shown = typeof period === "number" ? untilNow(fromMs, intervals) : period;
  const isCurrent = isComplete && !error && isFollowed;
  const covered = { fromMs, untilMs: isCurrent ? Math.min(shown.untilMs, now()) : (intervals.at(-1)?.lastMs ?? 0) };
  const messages = isComplete && total > 0 ? newest.slice(-Math.min(total, MAX_NEWEST)) : [];
  return { readings, intervals, total, messages, shown, covered, isLoading: !isComplete };
}
