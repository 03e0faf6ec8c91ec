// Says which messages a change to a connector would remove, or turn into dead letters. The rules are those of
// `zwerm ctl connector apply`, in crates/zwerm/src/ctl/connector/losses.rs.

import { get } from "../api.js";
import { bytes, count, dateTime, now, plural, sum } from "../format.js";
import { FieldError } from "../widgets/form.js";
import { isSame } from "./connector-fields.js";
import { pathOf } from "./connector-state.js";

/** @import { Definition } from "./connector-secrets.js" */
/** @typedef {Record<string, string>} Losses Sentences by their cause, which stays the same while the numbers change. */

const MS = { s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000, w: 604_800_000 };
const BYTES = { B: 1, kB: 1e3, KiB: 2 ** 10, MB: 1e6, MiB: 2 ** 20, GB: 1e9, GiB: 2 ** 30 };

/**
 * Adds up numbers with units, such as `1h30m`. The result is `NaN` if the text is invalid.
 * @param {unknown} text
 * @param {Record<string, number>} units
 */
function quantity(text, units) {
  if (typeof text !== "string" || !/^\d.*\D$/.test(text)) return NaN;
  return sum([...text.matchAll(/(\d+)(\D+)/g)].map(([, number, unit]) => Number(number) * units[unit.trim()]));
}

/**
 * Reads the limits of a stream. One that is not understood is an error, because its effect could not be shown.
 * @param {Definition} definition
 */
function limitsOf({ max_age: age = "7d", max_messages: messages = 1_000_000, max_bytes: size = "256MiB" }) {
  /** @type {(key: string, value: number, expected: string) => number} */
  const checked = (key, value, expected) => {
    if (Number.isInteger(value) && value > 0) return value;
    throw new FieldError(key, `Expected ${expected}.`);
  };
  const sizeInBytes = /^\d+$/.test(size) ? Number(size) : quantity(size, BYTES);
  return {
    ageMs: checked("max_age", quantity(age, MS), "a duration of at least a second, such as 90s, 1h30m or 7d"),
    messages: checked("max_messages", messages, "a whole number above 0"),
    size: checked("max_bytes", sizeInBytes, "a size above 0 in a unit up to GiB, such as 256MiB or 1GB"),
  };
}

/**
 * @param {Api.ConnectorRow} connector
 * @param {Api.StreamStatus} stream
 * @param {Definition} next
 */
async function ofStream({ name, state, definition }, { usage, max_age_ms: oldAgeMs }, next) {
  const limits = limitsOf(next);
  const stored = plural(usage.messages, "stored message");
  /** @type {Losses} */
  const losses = {};
  if (usage.messages > limits.messages)
    losses.messages = `The limit on messages removes the oldest ${count(usage.messages - limits.messages)} of ${stored}.`;
  if (usage.bytes > limits.size)
    losses.size = `The limit on size removes the oldest ${bytes(usage.bytes - limits.size)} of ${bytes(usage.bytes)}.`;
  if (limits.ageMs < oldAgeMs) {
    // `usage.oldest_ms` is a few seconds old, and unknown while no node runs the stream.
    /** @type {Api.PageStreamMessage} */
    const { items } = await get(`${pathOf(name)}/messages`, { limit: 1, payload_bytes: 0 });
    const [oldestMs, limitMs] = [items[0]?.received_ms ?? Infinity, now() - limits.ageMs];
    const when = state === "paused" ? ", when the stream is resumed" : "";
    if (oldestMs < limitMs)
      losses.age = `The limit on age removes the messages from ${dateTime(oldestMs)} to ${dateTime(limitMs)}${when}.`;
  }
  const roles = [definition.readers ?? []].flat().filter((role) => ![next.readers].flat().includes(role));
  if (roles.length > 0) losses.readers = `Readers that depend on the role ${roles.join(" or ")} are disconnected.`;
  return losses;
}

/**
 * Returns whether `outer` matches every topic that `inner` matches.
 * @param {string} outer
 * @param {string} inner
 */
function covers(outer, inner) {
  if (/^[+#]/.test(outer) && inner.startsWith("$")) return false;
  const [wide, narrow] = [outer.split("/"), inner.split("/")];
  for (const [index, level] of wide.entries()) {
    if (level === "#") return true;
    if (level !== narrow[index] && (level !== "+" || (narrow[index] ?? "#") === "#")) return false;
  }
  return wide.length === narrow.length;
}

/**
 * Returns the local filters that a bridge sends.
 * @param {Definition} definition
 */
const outboundFilters = ({ out }) => [out ?? []].flat().map((entry) => `${entry?.local ?? ""}${entry?.filter ?? ""}`);

/**
 * @param {Api.ConnectorRow} connector The current state.
 * @param {Definition} next
 */
export async function lossesOf(connector, next) {
  const { definition, stream, lag_messages: lag, missing } = connector;
  /** @type {Losses} */
  const losses = stream ? await ofStream(connector, stream, next) : {};
  if (missing.length > 0)
    losses.unknown = `The change may remove more than is shown, because ${missing.map(({ name }) => name).join(", ")} did not respond.`;
  if (lag === 0) return losses;
  // The new settings also apply to the messages that are already queued.
  const queued = plural(lag, "queued message");
  const kept = outboundFilters(next);
  const removed = outboundFilters(definition).filter((old) => !kept.some((filter) => covers(filter, old)));
  if (removed.length > 0)
    losses.out = `It no longer sends ${removed.join(" or ")}, which turns up to ${queued} into dead letters.`;
  if ("where" in next && !isSame(next.where, definition.where))
    losses.where = `The new conditions can discard up to ${queued}.`;
  return losses;
}
