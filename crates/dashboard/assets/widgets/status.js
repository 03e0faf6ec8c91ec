// Shows a state by an icon and a word as well as by color.

import { h } from "../dom.js";
import { icon } from "./icons.js";

/** @import { Child } from "../dom.js" */
/** @typedef {"ok" | "warn" | "bad" | "info" | "idle"} Tone */

/** @type {Record<Api.ClusterReport["health"], { tone: Tone, label: string }>} */
export const HEALTH = {
  healthy: { tone: "ok", label: "Healthy" },
  warning: { tone: "warn", label: "Needs attention" },
  critical: { tone: "bad", label: "Critical" },
};

const MAX_LISTED_MISSING = 4;

/**
 * @param {Tone} tone
 * @param {string} label
 */
export const badge = (tone, label) => h("span", { class: `badge ${tone}` }, icon(tone), label);

/**
 * Shows a sentence from the node, which puts names and commands between backticks.
 * @param {string} text
 */
export const prose = (text) => text.split(/`([^`]+)`/).map((part, index) => (index % 2 ? h("code", {}, part) : part));

/**
 * @param {Tone} tone
 * @param {string} title
 * @param {Child} [detail]
 */
export const notice = (tone, title, detail) =>
  h(
    "div",
    { class: `notice ${tone}` },
    icon(tone),
    h("p", {}, h("strong", {}, prose(title)), " ", typeof detail === "string" ? prose(detail) : detail),
  );

/**
 * Names the nodes and shards that a result does not include, if there are any.
 * @param {Api.Missing[]} missing
 */
export function missingNotice(missing) {
  const unlisted = missing.length - MAX_LISTED_MISSING;
  return (
    missing.length > 0 &&
    notice("warn", "Some data is missing.", [
      missing
        .slice(0, MAX_LISTED_MISSING)
        .map(({ message }) => message)
        .join(" "),
      unlisted > 0 &&
        ` Also missing: ${missing
          .slice(-unlisted)
          .map(({ name }) => name)
          .join(", ")}.`,
    ])
  );
}
