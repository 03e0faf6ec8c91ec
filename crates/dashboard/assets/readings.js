// Reduces the numbers in any number of messages to what a plot needs, within fixed limits. Start at `Readings`.

/** @import { LiveMessage } from "./live-topics.js" */
/** @typedef {{ fromMs: number, untilMs: number }} Span */
/** @typedef {{ atMs: number, values: (number | undefined)[] }} Point The numbers of one message. */
/** @typedef {{ first: Point, min: Point, max: Point, last: Point }} Extremes Of one field in one interval. */
/**
 * @typedef {object} Interval
 * @property {number} firstMs
 * @property {number} lastMs
 * @property {number} messages
 * @property {number} truncated The messages whose numbers are unknown, because their payloads are incomplete.
 * @property {(Extremes | undefined)[]} fields
 */

export const MAX_FIELDS = 40;
const MAX_PATH_LENGTH = 100;
/** The range of larger numbers could overflow. */
const MAX_MAGNITUDE = 1e100;
const MAX_INTERVALS = 1500;
/** Separates the messages of one millisecond, so that each has its own place in a plot. */
const TIE_MS = 0.001;

/** A silence is a gap if it is this many times as long as is usual on both sides of it. */
const GAP_FACTOR = 5;
const MIN_GAP_MS = 5000;
/** How many silences on each side show what is usual. */
const NEIGHBORS = 8;
/** This many long silences in a row, which differ by less than this factor, are the rhythm of bursts. */
const RHYTHM_LENGTH = 3;
const RHYTHM_FACTOR = 1.5;
/** An exponent needs a point, because `12e4` is more often a hexadecimal ID. */
const NUMERIC_TEXT = /^[-+]?(\d+|(\d+\.\d*|\.\d+)(e[-+]?\d+)?)$/i;

/**
 * Returns the numbers in a payload by their path, such as `motor.rpm`. `ON` and `true` count as 1, and `OFF` and
 * `false` as 0.
 * @param {Api.Payload} payload
 */
export function numbersIn({ text, truncated }) {
  /** @type {Map<string, number>} */
  const numbers = new Map();
  /** @type {(value: unknown, path: string) => void} */
  function visit(value, path) {
    // One field too many shows that some are omitted.
    if (value === null || numbers.size > MAX_FIELDS || path.length > MAX_PATH_LENGTH) return;
    if (typeof value === "object") {
      // The quotes keep `{"a.b": 1}` apart from `{"a": {"b": 1}}`.
      for (const [key, child] of Object.entries(value))
        visit(child, `${path}.${/[."]/.test(key) ? JSON.stringify(key) : key}`);
    } else if (typeof value !== "string" || NUMERIC_TEXT.test(value)) {
      if (Math.abs(Number(value)) < MAX_MAGNITUDE) numbers.set(path.slice(1), Number(value));
    } else if (/^(on|off|true|false)$/i.test(value)) {
      numbers.set(path.slice(1), Number(/on|true/i.test(value)));
    }
  }
  if (text == null || truncated) return numbers;
  try {
    visit(JSON.parse(text), "");
  } catch {
    // Devices also send numbers that JSON does not allow, such as `+05.0`, and states without quotes.
    visit(text.trim(), "");
  }
  return numbers;
}

/** @type {(point: Point, field: number) => number} */
export const valueOf = (point, field) => point.values[field] ?? NaN;

/**
 * Extends an interval by a later part of one field.
 * @param {Interval} interval
 * @param {number} field
 * @param {Extremes} later
 */
function extend({ fields }, field, later) {
  const extremes = (fields[field] ??= later);
  if (valueOf(later.min, field) < valueOf(extremes.min, field)) extremes.min = later.min;
  if (valueOf(later.max, field) > valueOf(extremes.max, field)) extremes.max = later.max;
  extremes.last = later.last;
}

/**
 * Keeps the first, lowest, highest and last value of each field in each interval. A line through those looks like one
 * through all values, as long as an interval is about as narrow as a pixel.
 */
export class Readings {
  /** @type {string[]} The paths of the fields. Their indexes identify them elsewhere. */
  paths = [];
  hasMoreFields = false;
  /** @type {Interval[]} Those that have messages, in time order. */
  intervals = [];
  /** It doubles whenever there are too many intervals. */
  intervalMs = 1;
  #lastMs = 0;

  /** @param {LiveMessage} message It follows the ones that were added before. */
  add(message, numbers = numbersIn(message.payload)) {
    const atMs = (this.#lastMs = Math.max(message.atMs, this.#lastMs + TIE_MS));
    let interval = this.intervals.at(-1);
    if (!interval || !this.#isSameInterval(interval.firstMs, atMs)) {
      interval = { firstMs: atMs, lastMs: atMs, messages: 0, truncated: 0, fields: [] };
      this.intervals.push(interval);
    }
    interval.lastMs = atMs;
    interval.messages += 1;
    if (message.payload.truncated) interval.truncated += 1;
    /** @type {Point} */
    const point = { atMs, values: [] };
    for (const [path, value] of numbers) {
      let field = this.paths.indexOf(path);
      if (field < 0 && this.paths.length < MAX_FIELDS) field = this.paths.push(path) - 1;
      this.hasMoreFields ||= field < 0;
      if (field < 0) continue;
      point.values[field] = value;
      extend(interval, field, { first: point, min: point, max: point, last: point });
    }
    while (this.intervals.length > MAX_INTERVALS) this.#coarsen();
  }

  /**
   * Returns the intervals that have a message at or after a time.
   * @param {number} startMs
   */
  since(startMs) {
    return this.intervals.filter(({ lastMs }) => lastMs >= startMs);
  }

  /** @type {(oneMs: number, otherMs: number) => boolean} */
  #isSameInterval = (oneMs, otherMs) => Math.floor(oneMs / this.intervalMs) === Math.floor(otherMs / this.intervalMs);

  #coarsen() {
    this.intervalMs *= 2;
    for (const later of this.intervals.splice(0)) {
      const interval = this.intervals.at(-1);
      if (!interval || !this.#isSameInterval(interval.firstMs, later.firstMs)) {
        this.intervals.push(later);
        continue;
      }
      interval.lastMs = later.lastMs;
      interval.messages += later.messages;
      interval.truncated += later.truncated;
      later.fields.forEach((extremes, field) => extremes && extend(interval, field, extremes));
    }
  }
}

/** @param {number[]} lengths */
const upperQuartile = (lengths) => lengths.sort((a, b) => a - b)[Math.floor(0.75 * (lengths.length - 1))] ?? 0;

/**
 * Removes the silences that follow each other regularly, with only a burst of messages between them.
 * @param {Span[]} silences
 * @param {Span} period
 */
function withoutRhythm(silences, period) {
  /** @type {(span: Span) => number} */
  const lengthOf = ({ fromMs, untilMs }) => untilMs - fromMs;
  /** @type {Span[][]} */
  const runs = [];
  silences.forEach((silence, index) => {
    const previous = silences[index - 1];
    const [short, long] = [silence, previous ?? silence].sort((a, b) => lengthOf(a) - lengthOf(b));
    const isCutOff = short.fromMs === period.fromMs || short.untilMs === period.untilMs;
    const isSimilar = isCutOff || lengthOf(long) < RHYTHM_FACTOR * lengthOf(short);
    if (previous && isSimilar && GAP_FACTOR * (silence.fromMs - previous.untilMs) < lengthOf(long))
      runs[runs.length - 1].push(silence);
    else runs.push([silence]);
  });
  const isWhole = (/** @type {Span} */ { fromMs, untilMs }) => fromMs > period.fromMs && untilMs < period.untilMs;
  return runs.filter((run) => run.filter(isWhole).length < RHYTHM_LENGTH).flat();
}

/**
 * Finds the silences of a field that are unusually long, including those at the ends of a period. They are compared
 * with their neighbors, because a device can change its rate.
 * @param {Extremes[]} parts The intervals that have the field.
 * @param {number} intervalMs Shorter silences can be hidden within an interval, so none of them counts.
 * @param {Span} period
 * @returns {Span[]}
 */
export function findGaps(parts, intervalMs, period) {
  const silences = [...parts, null].map((part, index) => ({
    fromMs: parts[index - 1]?.last.atMs ?? period.fromMs,
    untilMs: part?.first.atMs ?? period.untilMs,
  }));
  // The first and the last are cut off by the period, so they say nothing about the rate.
  const lengths = silences.slice(1, -1).map(({ fromMs, untilMs }) => untilMs - fromMs);
  const unusual = silences.filter(({ fromMs, untilMs }, index) => {
    if (untilMs - fromMs <= Math.max(MIN_GAP_MS, intervalMs)) return false;
    const before = lengths.slice(Math.max(0, index - 1 - NEIGHBORS), Math.max(0, index - 1));
    const after = lengths.slice(index, index + NEIGHBORS);
    const usualMs = Math.max(upperQuartile(before), upperQuartile(after));
    return usualMs > 0 && untilMs - fromMs > GAP_FACTOR * usualMs;
  });
  return withoutRhythm(unusual, period);
}
