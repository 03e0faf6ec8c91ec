// The button that creates a stream for a topic.

import { can } from "../session.js";
import { button } from "../widgets/form.js";
import { createConnector } from "./connector-editor.js";

/**
 * Returns a button that offers to create a stream, or `null` if the user may not, or no stream can keep the topic.
 * @param {string} topic A topic or a topic filter.
 * @param {(name: string) => unknown} [done] Called with the name of the new stream.
 */
export function keepHistoryButton(topic, done = () => {}) {
  if (!can("admin") || topic.split("/")[0] === "$SYS") return null;
  const name = topic
    .replace(/[^A-Za-z0-9_]+/g, "-")
    .slice(0, 64)
    .replace(/^-|-$/g, "");
  return button("Keep history", () =>
    createConnector({ type: "stream", name: name || "history", from: [topic] }, done),
  );
}
