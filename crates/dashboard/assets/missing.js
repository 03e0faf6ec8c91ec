// Collects the nodes and shards that recent responses reported as missing, so that every page can name them.

/** @type {Map<string, { missing: Api.Missing, seenAt: number }>} */
const reports = new Map();

/** @param {Api.Missing[]} list */
export function noteMissing(list) {
  // A gap in a stream concerns only the list that has it.
  for (const missing of list)
    if (missing.reason !== "retention") reports.set(missing.name, { missing, seenAt: performance.now() });
}

/** @param {number} time A value of `performance.now()`. */
export function forgetMissingBefore(time) {
  for (const [name, { seenAt }] of reports) if (seenAt < time) reports.delete(name);
}

export const currentlyMissing = () => [...reports.values()].map(({ missing }) => missing);

/** @param {string} name */
export const isReportedMissing = (name) => reports.has(name);
