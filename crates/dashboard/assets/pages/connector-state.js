// What the list of connectors and the page of one connector share: states, totals, rates and stream settings.

import { sum, words } from "../format.js";
import { chips, code, muted } from "../widgets/layout.js";
import { badge } from "../widgets/status.js";

/** @type {Record<string, import("../widgets/status.js").Tone>} */
const TONES = { running: "ok", starting: "info", retrying: "warn", failing: "bad", unplaced: "bad" };
/** A rate over a shorter time, as after a click that refreshes the page, would be erratic. */
const MIN_RATE_INTERVAL_MS = 2000;

/** @param {string} name */
export const pathOf = (name) => `connectors/${encodeURIComponent(name)}`;

/**
 * Returns the name of the connector that a client ID belongs to, if there is one.
 * @param {string} id
 */
export const connectorOf = (id) => /^\$connector\/([^/]+)/.exec(id)?.[1];

/** @param {{ state: string }} subject A connector or a worker. */
export const stateBadge = ({ state }) => badge(TONES[state] ?? "idle", words(state));

/** @param {Api.ConnectorRow} connector */
export const skippedTotal = ({ workers }) => sum(workers.flatMap((worker) => Object.values(worker.skipped)));

/** @type {(setting: unknown) => string[]} */
const listOf = (setting) => (Array.isArray(setting) ? setting : []);

/** @param {Api.ConnectorRow} connector */
export const filtersOf = ({ definition }) => listOf(definition.from);

/** @param {Api.ConnectorRow} stream */
export function readersOf({ definition }) {
  const roles = listOf(definition.readers);
  return roles.length > 0 ? chips(roles) : muted("No role");
}

/**
 * Names the limit that determines how far back a stream reaches.
 * @param {Api.StreamStatus} stream
 */
export const limitOf = ({ limited_by: limit }) => (limit ? code(limit) : muted("None reached"));

/** @typedef {{ delivered: number | null, received: number | null }} Rates Messages per second, if known. */

/** Returns a function that derives the rates of a connector from its counters in consecutive calls. */
export function rateMeter() {
  /** @type {Map<string, { atMs: number, workers: Api.ConnectorWorker[], rates: Rates }>} */
  const readings = new Map();
  return (/** @type {Api.ConnectorRow} */ { name, workers }) => {
    const [atMs, last] = [performance.now(), readings.get(name)];
    if (last && atMs - last.atMs < MIN_RATE_INTERVAL_MS) return last.rates;
    const rate = (/** @type {keyof Rates} */ counter) => {
      if (!last) return null;
      // The counters of a worker start at zero when it moves or restarts.
      const increases = workers.map((worker) => {
        const before = last.workers.find(({ index, node }) => index === worker.index && node.name === worker.node.name);
        return before && before[counter] <= worker[counter] ? worker[counter] - before[counter] : worker[counter];
      });
      return (sum(increases) * 1000) / (atMs - last.atMs);
    };
    const rates = { delivered: rate("delivered"), received: rate("received") };
    readings.set(name, { atMs, workers, rates });
    return rates;
  };
}
