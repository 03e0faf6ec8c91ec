// The Trace page: follows messages through all nodes, by client, topic or address.

import { rememberParams } from "../route.js";
import { checkbox, field, form, input, row, select, submitButton } from "../widgets/form.js";
import { card, empty, heading, padded, stack } from "../widgets/layout.js";
import { latestTraceQuery, traceView } from "../widgets/trace-view.js";

/**
 * @param {import("../widgets/layout.js").Context} context
 * @returns {import("../widgets/layout.js").Page}
 */
export function tracePage({ params, signal }) {
  const placeholder = empty(
    "trace",
    "No trace is running",
    "Enter a client, a topic or an address. Each step of each matching message then appears here, from publishing to acknowledgment.",
  );
  // An address that names another subject prepares a new trace.
  const latest = latestTraceQuery();
  const resumed = [...params].every(([name, value]) => latest?.[name] === value) ? latest : undefined;
  const trace = traceView({ signal, placeholder, resume: Boolean(resumed) });

  /** @param {import("../widgets/form.js").Values} values */
  function start({ client, topic, address, seconds, payload, published }) {
    if (!client && !topic && !address) throw new Error("Enter a client ID, a topic filter or an address.");
    const subject = { client: client || null, topic: topic || null, address: address.trim() || null };
    rememberParams(subject);
    trace.start({ ...subject, seconds, payload: Boolean(payload), published_only: Boolean(published) });
  }

  const text = (/** @type {string} */ name, /** @type {string} */ placeholder) =>
    input(name, { placeholder, value: resumed?.[name] ?? params.get(name) });
  const settings = form(
    start,
    row(
      field("Client ID", text("client", "Any client")),
      field("Topic filter", text("topic", "Any topic")),
      field("IP address or network", text("address", "Any address")),
      field(
        "Duration",
        select(
          "seconds",
          [
            ["60", "1 minute"],
            ["300", "5 minutes"],
            ["900", "15 minutes"],
            ["3600", "1 hour"],
          ],
          `${resumed?.seconds ?? 300}`,
        ),
      ),
    ),
    row(
      submitButton("Start trace"),
      checkbox("payload", "Include payloads", resumed?.payload !== false),
      checkbox("published", "One row per message", Boolean(resumed?.published_only)),
    ),
  );
  return {
    element: stack(
      heading("Trace", "Follow messages through all nodes. A trace never delays a message."),
      card({}, padded(settings)),
      card({}, trace.element),
    ),
  };
}
