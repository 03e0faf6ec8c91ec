// The form that tests a publish or subscribe against the ACL, and shows the deciding rule.

import { post } from "../api.js";
import { h, render } from "../dom.js";
import { field, form, input, row, select, submitButton } from "../widgets/form.js";
import { card, padded } from "../widgets/layout.js";
import { notice } from "../widgets/status.js";

const VERDICTS = /** @type {const} */ ({
  allowed: ["ok", "Allowed:"],
  filtered: ["warn", "Partly allowed:"],
  refused: ["bad", "Denied:"],
  depends: ["info", "It depends:"],
});

export function testCard() {
  const result = h("div", { class: "result", role: "status" });

  /** @param {import("../widgets/form.js").Values} values */
  async function test({ user, action, topic, client_id: clientId, from, listener }) {
    render(result);
    /** @type {Api.AclTestResponse} */
    const { verdict, reason, notes } = await post("access/test", {
      user: user || undefined,
      action: action === "retain" ? "publish" : action,
      retain: action === "retain",
      topic,
      client_id: clientId || undefined,
      from: from.trim() || undefined,
      listener: listener || undefined,
    });
    render(
      result,
      notice(VERDICTS[verdict][0], VERDICTS[verdict][1], reason),
      notes.map((note) => h("p", { class: "muted" }, note)),
    );
  }

  return card(
    { title: "Test the rules", hint: "See which rule, ACL row or service decides, without connecting a client" },
    padded(
      form(test, [
        row(
          field("User", input("user", { placeholder: "Anonymous" })),
          field(
            "Operation",
            select("action", [
              ["publish", "Publish"],
              ["retain", "Publish retained"],
              ["subscribe", "Subscribe"],
            ]),
          ),
          field("Topic", input("topic", { required: true, placeholder: "As the client sends it" })),
          submitButton("Test"),
        ),
        h(
          "details",
          {},
          h("summary", {}, "More about the client"),
          row(
            field("Client ID", input("client_id")),
            field("IP address", input("from")),
            field("Listener", input("listener")),
          ),
        ),
      ]),
      result,
    ),
  );
}
