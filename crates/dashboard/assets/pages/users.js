// The Users page: the accounts with which clients log in.

import { get } from "../api.js";
import { can } from "../session.js";
import { filterBar } from "../widgets/filter-bar.js";
import { button, field, input, lines, textarea } from "../widgets/form.js";
import { actions, card, chips, code, empty, heading, muted, stack, tabs } from "../widgets/layout.js";
import { pagedList } from "../widgets/paged-list.js";
import { changePolicy } from "../widgets/policy-dialog.js";
import { badge } from "../widgets/status.js";
import { table } from "../widgets/table.js";
import { BUILT_IN } from "./roles.js";

const MAX_LISTED_ROLES = 20;

/** @param {"users" | "tokens"} current */
export const userTabs = (current) =>
  tabs(current, [
    ["users", "Client users"],
    ["tokens", "API tokens"],
  ]);

/**
 * @param {import("../widgets/layout.js").Context} context
 * @returns {import("../widgets/layout.js").Page}
 */
export function usersPage({ params, signal }) {
  const search = input("prefix", { type: "search", placeholder: "Starts with…", value: params.get("prefix") });
  const filters = filterBar(field("User name", search), signal, () => list.restart());
  const reload = () => list.reload();
  /** @type {ReturnType<typeof pagedList<Api.UserRow>>} */
  const list = pagedList({
    noun: "user",
    read: (after) => get("access/users", { ...filters.query(), after }),
    view: (users, version) => userTable(users, version, reload),
    whenEmpty: () =>
      search.value
        ? empty("search", "No user matches")
        : empty(
            "users",
            "No users yet",
            "Give each device or application its own user, and assign roles to limit its topics.",
          ),
  });
  return {
    element: stack(
      heading(
        "Users",
        "The accounts with which MQTT and Socket.IO clients log in",
        can("admin") && button("Add user", () => addUser(reload), { kind: "primary", symbol: "add" }),
      ),
      userTabs("users"),
      card({}, filters.element, list.element),
    ),
    refresh: list.refresh,
  };
}

/**
 * @param {Api.UserRow[]} users
 * @param {number | undefined} base
 * @param {() => unknown} done
 */
function userTable(users, base, done) {
  /** @param {Api.UserRow} user */
  function tools(user) {
    const { name, disabled } = user;
    /** @type {(verb: string, change: object) => HTMLElement} */
    const simple = (verb, change) =>
      button(
        verb,
        () =>
          changePolicy({
            title: `${verb} user?`,
            changes: () => [change],
            base,
            confirm: `${verb} user`,
            danger: verb !== "Enable",
            done,
          }),
        { name: `${verb} ${name}`, kind: verb === "Remove" ? "danger" : undefined },
      );
    return actions(
      button("Edit", () => editUser(user, base, done), { name: `Edit ${name}` }),
      simple(disabled ? "Enable" : "Disable", { change_user: { name, disabled: !disabled } }),
      simple("Remove", { remove_user: { name } }),
    );
  }
  return table(
    "Users",
    users,
    [
      ["Name", (user) => code(user.name), "literal"],
      ["Status", (user) => (user.disabled ? badge("idle", "Disabled") : badge("ok", "Enabled"))],
      ["Roles", (user) => (user.roles.length ? chips(user.roles) : muted("None"))],
      ["Client IDs", (user) => (user.client_ids.length ? chips(user.client_ids) : muted("Any"))],
      ["Password", (user) => (user.has_password ? "Set" : muted("None"))],
      [
        "Actions",
        (user) => (user.of_file ? muted("Managed by the policy file") : can("admin") && tools(user)),
        "tools",
      ],
    ],
    (user) => user.name,
  );
}

/**
 * Splits a list of roles, and fails if one of them does not exist.
 * @param {string} text
 */
async function roleList(text) {
  const names = lines(text.replaceAll(",", "\n"));
  /** @type {Api.Roles} */
  const { roles } = await get("access/roles");
  const unknown = names.find((name) => !roles.some((role) => role.name === name));
  if (unknown === undefined) return names;
  const choices = roles.map(({ name }) => name).filter((name) => !BUILT_IN.has(name));
  const isListed = choices.length > 0 && choices.length <= MAX_LISTED_ROLES;
  const remedy = isListed ? `Choose from ${choices.join(", ")}` : "Correct the name";
  throw new Error(`The role "${unknown}" does not exist. ${remedy}, or add it on the Roles page first.`);
}

/** @param {Api.UserRow} [user] */
function userFields(user) {
  const passwordHint = user
    ? "Leave it empty to keep the current password."
    : "Leave it empty for a user who has a certificate or a token.";
  return [
    // The field is disabled where the node would reject the password only after it has crossed the network.
    field(
      user ? "New password" : "Password",
      input("password", { type: "password", autocomplete: "new-password", disabled: !isSecureContext }),
      isSecureContext ? passwordHint : "Passwords can be set only over HTTPS, or with zwerm ctl.",
    ),
    field(
      "Roles",
      input("roles", { value: user?.roles.join(", ") }),
      "Separated by commas, in the order in which they are evaluated.",
    ),
    field(
      "Allowed client IDs",
      textarea("client_ids", user?.client_ids.join("\n") ?? ""),
      "One per line, with * as a wildcard. Leave it empty to allow any.",
    ),
  ];
}

/** @param {() => unknown} done */
function addUser(done) {
  changePolicy({
    title: "Add a user",
    fields: [field("Name", input("name", { required: true })), userFields()],
    changes: async ({ name, password, roles, client_ids: ids }) => [
      { add_user: { name, password: password || undefined, roles: await roleList(roles), client_ids: lines(ids) } },
    ],
    confirm: "Add user",
    done,
  });
}

/**
 * @param {Api.UserRow} user
 * @param {number | undefined} base
 * @param {() => unknown} done
 */
function editUser(user, base, done) {
  changePolicy({
    title: `Edit user ${user.name}`,
    fields: userFields(user),
    changes: async ({ password, roles, client_ids: ids }) => [
      {
        change_user: {
          name: user.name,
          password: password || undefined,
          roles: roles === user.roles.join(", ") ? undefined : await roleList(roles),
          client_ids: ids === user.client_ids.join("\n") ? undefined : lines(ids),
        },
      },
    ],
    base,
    confirm: "Save",
    done,
  });
}
