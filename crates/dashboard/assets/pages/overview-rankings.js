// The slow subscribers and the busiest topics on the Overview page.

import { get, messageOf } from "../api.js";
import { h, render } from "../dom.js";
import { age, bytes, count, decimal, time, now, words } from "../format.js";
import { href } from "../route.js";
import { button } from "../widgets/form.js";
import { card, clientLink, empty, padded, region } from "../widgets/layout.js";
import { missingNotice } from "../widgets/status.js";
import { table } from "../widgets/table.js";

const ROWS = 6;
const SAMPLE_SECONDS = 5;

export function slowCard() {
  const body = region();
  return {
    element: card({ title: "Slow subscribers", hint: "Clients for which messages are waiting" }, body),
    async refresh() {
      /** @type {Api.Top} */
      const { slow } = await get("top", { by: "slow", limit: ROWS });
      render(
        body,
        slow.length === 0
          ? empty("ok", "All subscribers keep up")
          : table(
              "Slow subscribers",
              slow,
              [
                ["Client", (row) => clientLink(row.client_id), "literal"],
                ["Waiting", (row) => count(row.queued_messages), "number"],
                ["Oldest", (row) => age(row.oldest_ms), "number"],
                ["Cause", (row) => words(row.cause), "text"],
              ],
              (row) => row.client_id,
            ),
      );
    },
  };
}

export function busiestCard() {
  const body = h(
    "div",
    { class: "region", "aria-live": "polite" },
    empty("topics", "Not measured yet", `A measurement takes ${SAMPLE_SECONDS} seconds.`),
  );
  const start = button("Measure", measure);

  async function measure() {
    if (start.ariaDisabled === "true") return;
    start.ariaDisabled = "true";
    render(body, h("p", { class: "loading" }, `Sampling for ${SAMPLE_SECONDS} seconds…`));
    try {
      render(body, ranking(await get("top", { by: "topics", limit: ROWS, seconds: SAMPLE_SECONDS })));
    } catch (error) {
      render(body, empty("bad", "The measurement failed", messageOf(error)));
    }
    start.ariaDisabled = "false";
  }

  return card({ title: "Busiest topics", hint: "Estimated from a sample, on request", tools: start }, body);
}

/** @param {Api.Top} top */
function ranking({ busiest, missing }) {
  return [
    missing.length > 0 && padded(missingNotice(missing)),
    busiest.length === 0
      ? empty("topics", "Too little traffic to measure")
      : table("Busiest topics", busiest, [
          ["Topic", ({ name }) => h("a", { class: "name", href: href("topics", { topic: name }) }, name), "literal"],
          ["Messages/s", (row) => decimal(row.messages_per_s), "number"],
          ["Data/s", (row) => bytes(row.bytes_per_s), "number"],
        ]),
    h("div", { class: "card-footer" }, `Measured at ${time(now())}`),
  ];
}
