// The card that lists, retries and drops the dead letters of a connector.

import { find, post } from "../api.js";
import { count, dateTime, plural, words } from "../format.js";
import { can } from "../session.js";
import { confirmAction } from "../widgets/dialog.js";
import { button } from "../widgets/form.js";
import { card, code, muted } from "../widgets/layout.js";
import { table } from "../widgets/table.js";
import { pathOf } from "./connector-state.js";

const MAX_SHOWN = 50;

const ACTIONS = {
  retry: { label: "Retry", consequence: "The messages go to the end of the connector's queue.", outcome: "Queued" },
  drop: { label: "Drop", consequence: "This permanently deletes the messages.", outcome: "Deleted" },
};

/**
 * @param {Api.ConnectorRow} connector
 * @param {() => unknown} done
 */
export async function deadLetterCard({ name, dead_letters: total = 0 }, done) {
  if (total === 0) return null;
  const path = `${pathOf(name)}/dead-letters`;
  /** @type {Api.PageQueuedMessage | null} */
  const page = await find(path, { limit: MAX_SHOWN });
  const buttons = Object.entries(ACTIONS).map(([route, { label, consequence, outcome }]) =>
    button(`${label} all`, () =>
      confirmAction({
        action: `${label} dead letters`,
        target: name,
        consequence,
        run: () => post(`${path}/${route}`, {}).then(({ messages }) => `${outcome} ${plural(messages, "message")}.`),
        done,
      }),
    ),
  );
  const hint =
    total > MAX_SHOWN ? `The oldest ${MAX_SHOWN} of ${count(total)}` : "Kept until they are retried or dropped";
  return card(
    { key: "dead-letters", bounded: true, title: "Dead letters", hint, tools: can("operate") && buttons },
    table("Dead letters", page?.items ?? [], [
      ["Position", ({ position }) => String(position), "number"],
      ["Time", ({ dead_letter: letter }) => letter && muted(dateTime(letter.at_ms))],
      ["Topic", ({ topic }) => code(topic), "literal"],
      ["Reason", ({ dead_letter: letter }) => letter && words(letter.reason)],
      ["Details", ({ dead_letter: letter }) => letter?.detail, "text"],
    ]),
  );
}
