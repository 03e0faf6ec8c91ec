// The dialogs that change roles and their rules.

import { h } from "../dom.js";
import { checkbox, field, input, lines, row, select, textarea } from "../widgets/form.js";
import { changePolicy } from "../widgets/policy-dialog.js";

/** @import { Values } from "../widgets/form.js" */

/** The keys of a rule that restrict the clients to which it applies, with their labels. */
export const CONDITIONS = /** @type {const} */ ([
  ["from", "Networks"],
  ["listener", "Listeners"],
  ["user", "User names"],
  ["client_id", "Client IDs"],
]);

/** @param {string | string[] | undefined} value */
export const listOf = (value) => [value ?? []].flat();

/** @param {Api.Rule} rule */
const topicList = (rule) => listOf(rule.filter ?? rule.topics ?? rule.topic);

/** @param {Api.Rule} rule */
function ruleFields(rule) {
  return [
    row(
      field(
        "Effect",
        select(
          "effect",
          [
            ["allow", "Allow"],
            ["deny", "Deny"],
          ],
          rule.deny ? "deny" : "allow",
        ),
      ),
      field(
        "Operation",
        select(
          "action",
          [
            ["all", "Publish and subscribe"],
            ["publish", "Publish"],
            ["subscribe", "Subscribe"],
            ["retain", "Publish retained"],
          ],
          `${rule.allow ?? rule.deny}`,
        ),
      ),
    ),
    field(
      "Topics",
      textarea("topics", topicList(rule).join("\n"), { rows: 3 }),
      "One filter per line. %u is the user name and %c the client ID. Leave it empty for any topic.",
    ),
    h(
      "details",
      { open: Boolean(rule.filter) || CONDITIONS.some(([key]) => rule[key]) },
      h("summary", {}, "Conditions"),
      h(
        "div",
        { class: "conditions" },
        CONDITIONS.map(([key, label]) =>
          field(label, textarea(key, listOf(rule[key]).join("\n"), { placeholder: "Any; one per line" })),
        ),
      ),
      checkbox("exact", "Deny only a subscription to exactly this filter", Boolean(rule.filter)),
    ),
  ];
}

/**
 * @param {Values} values
 * @param {Api.Rule} old A list that was not edited is taken from here, with any spaces that it has.
 */
function ruleOf(values, old) {
  /** @type {(text: string, before: string[]) => string[]} */
  const edited = (text, before) => (text === before.join("\n") ? before : lines(text));
  /** @type {Api.Rule} */
  const rule = { [values.effect]: values.action };
  const topics = edited(values.topics, topicList(old));
  if (values.exact && topics.length !== 1) throw new Error("An exact match needs exactly one filter.");
  if (values.exact) rule.filter = topics[0];
  else if (topics.length > 0) rule.topics = topics;
  for (const [key] of CONDITIONS) {
    const list = edited(values[key], listOf(old[key]));
    if (list.length > 0) rule[key] = list;
  }
  return rule;
}

/** @param {() => unknown} done */
export function addRole(done) {
  changePolicy({
    title: "Add a role with its first rule",
    fields: [field("Name", input("name", { required: true })), ruleFields({})],
    changes: (values) => [{ add_rule: { role: values.name, rule: ruleOf(values, {}) } }],
    confirm: "Add role",
    done,
  });
}

/**
 * Returns the actions on one role. Indexes count from 0.
 * @param {Api.RoleRow} role
 * @param {number} base The policy version in which the role was read.
 * @param {() => unknown} done
 */
export function roleEditor({ name: role, rules }, base, done) {
  /**
   * The API adds rules only at either end, so all rules from `start` on are dropped and added again, atomically.
   * @param {number} start
   * @param {Api.Rule[]} wanted
   */
  const rewriteFrom = (start, wanted) => [
    ...rules.slice(start).map(() => ({ drop_rule: { role, number: start + 1 } })),
    ...wanted.slice(start).map((rule) => ({ add_rule: { role, rule } })),
  ];
  return {
    addRule: () =>
      changePolicy({
        title: `Add a rule to ${role}`,
        fields: [ruleFields({}), checkbox("first", "Evaluate it before the other rules")],
        changes: (values) => [{ add_rule: { role, rule: ruleOf(values, {}), first: Boolean(values.first) } }],
        confirm: "Add rule",
        done,
      }),
    /** @param {number} index */
    editRule: (index) =>
      changePolicy({
        title: `Edit rule ${index + 1} of ${role}`,
        fields: ruleFields(rules[index]),
        changes: (values) => rewriteFrom(index, rules.with(index, ruleOf(values, rules[index]))),
        base,
        confirm: "Save",
        done,
      }),
    /** @param {number} index The first of two adjacent rules. */
    swapRules: (index) =>
      changePolicy({
        title: `Swap rules ${index + 1} and ${index + 2} of ${role}?`,
        changes: () => rewriteFrom(index, rules.toSpliced(index, 2, rules[index + 1], rules[index])),
        base,
        confirm: "Swap rules",
        done,
      }),
    /** @param {number} index */
    removeRule: (index) =>
      changePolicy({
        title: `Remove rule ${index + 1} of ${role}?`,
        changes: () => [{ drop_rule: { role, number: index + 1 } }],
        base,
        confirm: "Remove rule",
        danger: true,
        done,
      }),
    removeRole: () =>
      changePolicy({
        title: `Remove role ${role}?`,
        changes: () => [{ remove_role: { name: role } }],
        base,
        confirm: "Remove role",
        danger: true,
        done,
      }),
  };
}
