// The API tokens tab of the Users page.

import { get, post, remove } from "../api.js";
import { h, render } from "../dom.js";
import { dateTime, expiry } from "../format.js";
import { can } from "../session.js";
import { confirmAction, openDialog } from "../widgets/dialog.js";
import { button, field, input, select } from "../widgets/form.js";
import { card, chips, code, empty, heading, muted, region, stack } from "../widgets/layout.js";
import { table } from "../widgets/table.js";
import { userTabs } from "./users.js";

const DAY_S = 86_400;

/**
 * @param {import("../widgets/layout.js").Context} context
 * @returns {import("../widgets/layout.js").Page}
 */
export function tokensPage({ refresh }) {
  const body = can("admin") ? region() : empty("lock", "Only the admin role can see API tokens");
  return {
    element: stack(
      heading(
        "Users",
        "The tokens with which people and programs use the dashboard and the HTTP API",
        can("admin") && button("Create token", () => createToken(refresh), { kind: "primary", symbol: "add" }),
      ),
      userTabs("tokens"),
      card({}, body),
    ),
    async refresh() {
      if (can("admin")) render(body, tokenTable((await get("tokens")).items, refresh));
    },
  };
}

/**
 * @param {Api.TokenRow[]} tokens
 * @param {() => unknown} done
 */
function tokenTable(tokens, done) {
  if (tokens.length === 0)
    return empty(
      "lock",
      "No API tokens yet",
      "Give each person and program a token of their own, so that you can revoke it separately.",
    );
  const revoke = (/** @type {string} */ name) =>
    confirmAction({
      action: "Revoke token",
      target: name,
      consequence: "The token stops working on all nodes, and the dashboard sessions that were started with it end.",
      run: () => remove(`tokens/${encodeURIComponent(name)}`).then(() => "The token was revoked."),
      done,
    });
  return table(
    "API tokens",
    tokens,
    [
      ["Name", (token) => code(token.name), "literal"],
      ["Role", (token) => chips([token.role])],
      ["Created", (token) => muted(dateTime(token.created_ms))],
      ["Expires", (token) => expiry(token.expires_ms)],
      [
        "Actions",
        ({ name }) => button("Revoke", () => revoke(name), { kind: "danger", name: `Revoke ${name}` }),
        "tools",
      ],
    ],
    (token) => token.name,
  );
}

/** @param {() => unknown} done */
function createToken(done) {
  openDialog({
    title: "Create an API token",
    body: [
      field("Name", input("name", { required: true, maxlength: 64 }), "The person or program that will use it."),
      field(
        "Role",
        select("role", [
          ["read", "read: see everything, including payloads"],
          ["operate", "operate: also disconnect, ban, publish and drain"],
          ["admin", "admin: also change users, roles and tokens"],
        ]),
      ),
      field(
        "Expires",
        select(
          "days",
          [
            ["1", "In 1 day"],
            ["30", "In 30 days"],
            ["90", "In 90 days"],
            ["365", "In 1 year"],
            ["", "Never"],
          ],
          "90",
        ),
      ),
    ],
    confirm: "Create token",
    async submit({ name, role, days }) {
      const { token } = await post("tokens", { name, role, expires_in_s: days ? Number(days) * DAY_S : null });
      done();
      showSecret(name, token);
    },
  });
}

/**
 * @param {string} name
 * @param {string} token
 */
function showSecret(name, token) {
  const secret = input("token", { value: token, readonly: true, class: "secret", onfocus: () => secret.select() });
  openDialog({
    title: `Token ${name} was created`,
    body: [h("p", {}, "Copy it now. It cannot be shown again."), field("Token", secret)],
    confirm: "Done",
    cancelable: false,
    submit() {},
  });
}
