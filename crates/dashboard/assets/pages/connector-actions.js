// The buttons that edit, pause, resume, test and delete a connector, and replay and purge a stream.

import { messageOf, post, remove } from "../api.js";
import { h, render } from "../dom.js";
import { duration, plural } from "../format.js";
import { href } from "../route.js";
import { can } from "../session.js";
import { confirmBulk } from "../widgets/bulk-dialog.js";
import { confirmAction, openDialog } from "../widgets/dialog.js";
import { button, checkbox, field, input, textarea, toFieldError } from "../widgets/form.js";
import { notice } from "../widgets/status.js";
import { toast } from "../widgets/toast.js";
import { editConnector } from "./connector-editor.js";
import { replayStream } from "./connector-replay.js";
import { pathOf } from "./connector-state.js";

/** @param {unknown} error */
const report = (error) => toast(messageOf(error), "bad");

/**
 * @param {Api.ConnectorRow} connector
 * @param {() => unknown} done
 * @param {() => unknown} trimmed Called instead of `done` after an action that can remove messages of a stream.
 */
export function connectorActions(connector, done, trimmed) {
  if (!can("operate")) return null;
  const { name, lag_messages: lag, dead_letters: deadLetters = 0, stream } = connector;
  const noun = stream ? "stream" : "connector";
  const pause = () =>
    confirmAction({
      action: `Pause ${noun}`,
      target: name,
      consequence: stream
        ? "This only stops the removal of messages by age. It still stores new ones, can be read, and keeps to its limits on count and size."
        : "It delivers nothing until it is resumed, and keeps queuing messages up to the queue's limit.",
      run: () => post(`${pathOf(name)}/pause`).then(() => `The ${noun} was paused.`),
      done,
    });
  const resume = () =>
    post(`${pathOf(name)}/resume`)
      .then(() => toast("The connector was resumed."), report)
      .then(done);
  const deleteConnector = () =>
    confirmAction({
      action: `Delete ${noun}`,
      target: name,
      consequence: stream
        ? `This permanently deletes its definition and its history of ${plural(stream.usage.messages, "message")}, and disconnects its MQTT readers.`
        : `This permanently deletes its definition, ${plural(deadLetters, "dead letter")} and ${plural(lag, "queued message")}.`,
      run: () => remove(pathOf(name)).then(() => `The ${noun} was deleted.`),
      done: () => location.replace(href("connectors")),
    });
  const resumeStream = () =>
    confirmAction({
      action: "Resume stream",
      target: name,
      consequence: `This permanently deletes the messages that are older than ${duration(stream?.max_age_ms ?? 0)}.`,
      run: () => post(`${pathOf(name)}/resume`).then(() => "The stream was resumed."),
      done: trimmed,
    });
  const purge = () =>
    confirmBulk({
      verb: "Purge",
      past: "Purged",
      noun: "message",
      target: name,
      consequence: "The history is permanently deleted. The stream is kept, and stores new messages.",
      path: "clients/-/queue/purge",
      query: { id: `$connector/${name}` },
      done: trimmed,
    });
  return [
    can("admin") && button("Edit", () => editConnector(name, stream ? trimmed : done).catch(report)),
    stream ? button("Replay", () => replayStream(name).catch(report)) : button("Test", () => testConnector(connector)),
    connector.state === "paused"
      ? button("Resume", stream ? resumeStream : resume, { kind: "primary" })
      : button("Pause", pause),
    stream && button("Purge", purge, { kind: "danger" }),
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
      const test = await post(`${pathOf(name)}/test`, request).catch((error) => Promise.reject(toFieldError(error)));
      render(result, testResult(test));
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
