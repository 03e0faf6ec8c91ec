// The Bans page, and the dialog that adds a ban.

import { get } from "../api.js";
import { expiry } from "../format.js";
import { can } from "../session.js";
import { visible } from "../text.js";
import { filterBar } from "../widgets/filter-bar.js";
import { button, field, input, row, select } from "../widgets/form.js";
import { card, code, empty, heading, muted, stack } from "../widgets/layout.js";
import { pagedList } from "../widgets/paged-list.js";
import { changePolicy } from "../widgets/policy-dialog.js";
import { table } from "../widgets/table.js";

/** @type {Record<string, string>} */
const KINDS = { client_id: "Client ID", user: "User name", address: "Address" };

/**
 * @param {import("../widgets/layout.js").Context} context
 * @returns {import("../widgets/layout.js").Page}
 */
export function bansPage({ params, signal }) {
  const search = input("prefix", { type: "search", placeholder: "Starts with…", value: params.get("prefix") });
  const filters = filterBar(field("Target", search), signal, () => list.restart());
  const reload = () => list.reload();
  /** @type {ReturnType<typeof pagedList<Api.BanRow>>} */
  const list = pagedList({
    noun: "ban",
    read: (after) => get("access/bans", { ...filters.query(), after }),
    view: (bans, version) => banTable(bans, version, reload),
    whenEmpty: () =>
      search.value
        ? empty("search", "No ban matches")
        : empty(
            "bans",
            "Nobody is banned",
            "You can ban a client ID, a user name or an address, temporarily or permanently.",
          ),
  });
  return {
    element: stack(
      heading(
        "Bans",
        "A banned client is disconnected and cannot connect. Its persistent session is kept.",
        can("operate") && button("Add ban", () => addBan(reload), { kind: "primary", symbol: "add" }),
      ),
      card({}, filters.element, list.element),
    ),
    refresh: list.refresh,
  };
}

/**
 * @param {Api.BanRow[]} bans
 * @param {number | undefined} base
 * @param {() => unknown} done
 */
function banTable(bans, base, done) {
  const nameOf = (/** @type {Api.BanRow} */ ban) => Object.values(ban.on)[0];
  const lift = (/** @type {Api.BanRow} */ ban) =>
    changePolicy({
      title: "Remove ban?",
      changes: () => [{ remove_ban: ban.on }],
      base,
      confirm: "Remove ban",
      danger: true,
      done,
    });
  return table(
    "Bans",
    bans,
    [
      ["Target", (ban) => code(nameOf(ban)), "literal"],
      ["Type", (ban) => KINDS[Object.keys(ban.on)[0]]],
      ["Reason", (ban) => ban.reason || muted("None given"), "text"],
      ["Expires", (ban) => expiry(ban.until_ms)],
      can("operate") && [
        "Actions",
        (ban) => button("Remove", () => lift(ban), { kind: "danger", name: `Remove the ban on ${nameOf(ban)}` }),
        "tools",
      ],
    ],
    (ban) => JSON.stringify(ban.on),
  );
}

/**
 * @param {() => unknown} done
 * @param {{ kind: string, name: string }} [suggested]
 */
export function addBan(done, suggested) {
  // The API requires a backslash before a literal asterisk. A field cannot hold every character of a suggested name, so
  // it shows a readable form, which stands for the exact name until it is edited.
  const exact = suggested?.name.replaceAll("*", "\\*") ?? "";
  const shown = visible(exact);
  changePolicy({
    title: "Add a ban",
    fields: [
      row(
        field("Type", select("kind", Object.entries(KINDS), suggested?.kind)),
        field("Target", input("name", { required: true, value: shown })),
      ),
      field(
        "Duration",
        select(
          "seconds",
          [
            ["600", "10 minutes"],
            ["3600", "1 hour"],
            ["86400", "1 day"],
            ["604800", "1 week"],
            ["", "Until it is removed"],
          ],
          "3600",
        ),
      ),
      field("Reason (optional)", input("reason")),
    ],
    changes: ({ kind, name, seconds, reason }) => [
      {
        add_ban: {
          on: { [kind]: name === shown ? exact : name },
          for_s: seconds ? Number(seconds) : undefined,
          reason,
        },
      },
    ],
    confirm: "Ban",
    done,
  });
}
