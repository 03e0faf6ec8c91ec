// Formats numbers, sizes and times. An unknown value is shown as a dash.

/** @typedef {number | null | undefined} Value */

export const UNKNOWN = "–";

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const monthAndDay = new Intl.DateTimeFormat("en", { month: "short", day: "numeric" });

/** The cluster time minus the browser's time, so that ages are right even if the browser's clock is wrong. */
let clockOffsetMs = 0;

/** @param {number} clusterMs */
export function setClock(clusterMs) {
  clockOffsetMs = clusterMs - Date.now();
}

/** Returns the cluster time. */
export const now = () => Date.now() + clockOffsetMs;

/** @param {Value} value */
export const count = (value) => (value == null ? UNKNOWN : whole.format(value));

/** @param {number} value */
export const compact = (value) => short.format(value);

/**
 * Formats a measurement, with decimals only if it is small.
 * @param {Value} value
 */
export function decimal(value) {
  if (value == null || value >= 10) return count(value);
  return `${Number(value.toPrecision(2))}`;
}

/**
 * @param {number} value
 * @param {string} noun A noun whose plural ends in `s`.
 */
export const plural = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;

/** @param {Value} value */
export function bytes(value) {
  if (value == null) return UNKNOWN;
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), units.length - 1);
  return `${decimal(value / 1024 ** power)} ${units[power]}`;
}

/** @param {number} ms */
export function duration(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3570) return `${Math.round(seconds / 60)} min`;
  if (seconds < 48 * 3600) return `${Math.round(seconds / 3600)} h`;
  return plural(Math.round(seconds / 86400), "day");
}

/** @param {Value} ms */
export const age = (ms) => (ms == null ? UNKNOWN : duration(now() - ms));

/** @param {Value} ms */
export const ago = (ms) => (ms == null ? UNKNOWN : `${age(ms)} ago`);

/** @param {Value} ms The time of an expiry, if there is one. */
export function expiry(ms) {
  if (ms == null) return "Never";
  return ms > now() ? `In ${duration(ms - now())}` : "Expired";
}

/**
 * @param {number} value
 * @param {number} [digits]
 */
const pad = (value, digits = 2) => `${value}`.padStart(digits, "0");

/**
 * Formats the time of day in the browser's time zone.
 * @param {number} ms
 */
export function time(ms) {
  const date = new Date(ms);
  return [date.getHours(), date.getMinutes(), date.getSeconds()].map((part) => pad(part)).join(":");
}

/** @param {number} us */
export const preciseTime = (us) => `${time(us / 1000)}.${pad(Math.floor(us / 1000) % 1000, 3)}`;

/** @param {number} ms */
export function dateTime(ms) {
  const date = new Date(ms);
  return `${date.getFullYear()}-${pad(date.getMonth() + 1)}-${pad(date.getDate())} ${time(ms)}`;
}

/** @param {number} ms */
export const preciseDateTime = (ms) => `${dateTime(ms)}.${pad(ms % 1000, 3)}`;

/**
 * Formats a date such as `May 1`.
 * @param {number} ms
 */
export const day = (ms) => monthAndDay.format(ms);

/**
 * Returns the date and a space, to put before a time, or nothing if it is today.
 * @param {number} ms
 */
export const dayPrefix = (ms) => (new Date(ms).toDateString() === new Date(now()).toDateString() ? "" : `${day(ms)} `);

/** @param {number} ms */
export const recentTime = (ms) => dayPrefix(ms) + time(ms);

/**
 * Turns an identifier such as `queue_full` into `Queue full`.
 * @param {string} name
 */
export const words = (name) => name.charAt(0).toUpperCase() + name.slice(1).replaceAll("_", " ");

/** @type {Record<string, (value: number) => string>} */
const LIMIT_FORMATS = {
  max_publish_rate: (value) => `${count(value)}/s`,
  max_publish_bytes_rate: (value) => `${bytes(value)}/s`,
  max_packet_size: bytes,
  max_queued_bytes: bytes,
  max_session_expiry: (value) => `${count(value)} s`,
};

/**
 * Returns the label and the value of each limit of a role or client.
 * @param {Record<string, number>} [limits]
 * @returns {[string, string][]}
 */
export const roleLimits = (limits = {}) =>
  Object.entries(limits).map(([name, value]) => [words(name), (LIMIT_FORMATS[name] ?? count)(value)]);

/** @param {string} address */
export const withoutPort = (address) => address.replace(/^\[(.*)\]:\d+$|^([\d.]+):\d+$/, "$1$2");

/** @param {number[]} values */
export const sum = (values) => values.reduce((total, value) => total + value, 0);
