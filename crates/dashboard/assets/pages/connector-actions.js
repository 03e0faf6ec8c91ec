// The buttons that pause, resume, test and delete a connector.

import { messageOf, post, remove } from "../api.js";
import { h, render } from "../dom.js";
import { plural } from "../format.js";
import { href } from "../route.js";
import { can } from "../session.js";
import { confirmAction, openDialog } from "../widgets/dialog.js";
import { button, checkbox, field, input, textarea } from "../widgets/form.js";
import { notice } from "../widgets/status.js";
import { toast } from "../widgets/toast.js";

/** @param {string} name */
export const pathOf = (name) => `connectors/${encodeURIComponent(name)}`;

/**
 * @param {Api.ConnectorRow} connector
 * @param {() => unknown} done
 */
export function connectorActions(connector, done) {
  if (!can("operate")) return null;
  const { name, lag_messages: lag } = connector;
  const pause = () =>
    confirmAction({
      action: "Pause connector",
      target: name,
      consequence: "It delivers nothing until it is resumed, and keeps queuing messages up to the queue's limit.",
      run: () => post(`${pathOf(name)}/pause`).then(() => "The connector was paused."),
      done,
    });
  const resume = () =>
    post(`${pathOf(name)}/resume`)
      .then(
        () => toast("The connector was resumed."),
        (error) => toast(messageOf(error), "bad"),
      )
      .then(done);
  const deleteConnector = () =>
    confirmAction({
      action: "Delete connector",
      target: name,
      consequence: `This permanently deletes its definition, its dead letters and ${plural(lag, "queued message")}.`,
      run: () => remove(pathOf(name)).then(() => "The connector was deleted."),
      done: () => location.replace(href("connectors")),
    });
  return [
    button("Test", () => testConnector(connector)),
    connector.state === "paused" ? button("Resume", resume, { kind: "primary" }) : button("Pause", pause),
    can("admin") && button("Delete", deleteConnector, { kind: "danger" }),
  ];
}

/** @param {Api.ConnectorRow} connector */
function testConnector({ name, type }) {
  const result = h("div", { class: "result", role: "status" });
  openDialog({
    title: "Test connector",
    body: [
      h("p", { class: "target" }, name),
      h("p", {}, "The test can send a real message to the remote system, and can take 30 seconds."),
      field("Topic", input("topic"), "If empty, a topic that matches the connector's first filter."),
      field("Payload", textarea("payload", '{"test":true}')),
      type === "postgres" && can("admin") && checkbox("create_table", "Create the table if it does not exist"),
      result,
    ],
    confirm: "Run test",
    async submit({ topic, payload, create_table: createTable }) {
      render(result);
      const request = { topic: topic || null, payload, create_table: Boolean(createTable) };
      render(result, testResult(await post(`${pathOf(name)}/test`, request)));
      return false;
    },
  });
}

/** @param {Api.ConnectorTest} test */
const testResult = ({ node, steps, warnings, error }) => [
  error === null
    ? notice("ok", `The test passed on ${node.name}.`, [steps.join(" ")])
    : notice("bad", `The test failed on ${node.name}.`, [[...steps, error].join(" ")]),
  warnings.map((warning) => notice("warn", "Warning:", [warning])),
];
