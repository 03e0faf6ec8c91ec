// The dialog that replays a stream: it counts the messages, asks, and copies them step by step. The cluster stores no
// job, so this tab remembers where a replay has stopped. Start at `replayStream`.

import { ApiError, get, hasStatus, messageOf, post } from "../api.js";
import { h, render } from "../dom.js";
import { count, plural } from "../format.js";
import { onCallerChange } from "../session.js";
import { PERIODS, startOf } from "../stream-history.js";
import { openDialog } from "../widgets/dialog.js";
import { FieldError, button, field, input, row, select, toFieldError } from "../widgets/form.js";
import { actions, code } from "../widgets/layout.js";
import { notice } from "../widgets/status.js";
import { toast } from "../widgets/toast.js";
import { pathOf } from "./connector-state.js";

/** @import { Child } from "../dom.js" */
/** @import { Values } from "../widgets/form.js" */

/** How long to wait when the target has taken nothing. */
const WAIT_MS = 250;

/** The steps that count or copy the messages of one request, and their totals. */
class Replay {
  messages = 0;
  skipped = 0;
  expired = 0;
  inDoubt = 0;
  truncated = false;
  /** @type {Set<string>} */
  warnings = new Set();
  /** Whether a step has had no answer, so that nobody knows what it copied. */
  hasLostStep = false;
  /** The ID after which the first step began. */
  start = "";
  /** @type {Api.ReplayStep | null} */
  lastStep = null;
  isRunning = false;
  isStopping = false;

  /**
   * @param {string} stream
   * @param {Api.ReplayRequest} request It always describes what is left to do.
   * @param {Replay} [counted] The count that the user has confirmed.
   */
  constructor(stream, request, counted) {
    this.stream = stream;
    this.request = request;
    this.counted = counted;
    this.truncated = counted?.truncated ?? false;
  }

  get isComplete() {
    return this.lastStep?.remaining === 0;
  }

  /** Returns the replay that copies what this one has counted. It uses IDs, because an age would have moved on. */
  confirmed() {
    return new Replay(this.stream, { ...this.request, from: this.start, confirm: true }, this);
  }

  /**
   * Takes steps until the end. It never abandons one, because continuing would repeat its messages.
   * @param {() => unknown} progress
   */
  async run(progress) {
    [this.isRunning, this.isStopping] = [true, false];
    try {
      while (!this.isComplete && !this.isStopping) {
        progress();
        const step = await this.#step();
        // Unlike the destination of a connector, a client may have no ID by which to recognize a second copy.
        if (step.in_doubt > 0 && this.request.to_client && !this.isComplete)
          throw new Error("The client's shard did not confirm all copies. Check what has arrived before you continue.");
        if (step.waiting && step.messages === 0) await new Promise((resolve) => setTimeout(resolve, WAIT_MS));
      }
    } finally {
      this.isRunning = false;
    }
  }

  async #step() {
    /** @type {Api.ReplayStep} */
    const step = await post(`${pathOf(this.stream)}/replay`, this.request).catch((error) => {
      const isRejected = error instanceof ApiError && error.status < 500;
      if (this.request.confirm && !isRejected) this.hasLostStep = true;
      throw error;
    });
    this.messages += step.messages;
    this.skipped += step.skipped;
    this.expired += step.expired;
    this.inDoubt += step.in_doubt;
    this.truncated ||= step.truncated;
    for (const warning of step.warnings) this.warnings.add(warning);
    this.start ||= step.start;
    this.lastStep = step;
    this.request = { ...this.request, from: step.last, until: step.end };
    return step;
  }
}

/** @type {Map<string, { replay: Replay, values: Values }>} The replays whose end the user has not seen, by stream. */
const unfinished = new Map();
onCallerChange(() => unfinished.clear());

/**
 * Describes everything that a replay omits or may repeat.
 * @param {Replay} replay
 */
const caveats = ({ truncated, skipped, expired, inDoubt, hasLostStep, warnings }) =>
  [
    truncated && "The stream does not reach back to the start time. Older messages were removed, and may be missing.",
    skipped > 0 && `The stream removed ${plural(skipped, "message")} of any topic before the replay got there.`,
    expired > 0 &&
      `${plural(expired, "matching message")} ${expired === 1 ? "has" : "have"} expired, and cannot be copied.`,
    inDoubt > 0 &&
      `Up to ${plural(inDoubt, "message")} can arrive twice, because the target's shard did not confirm the first attempt.`,
    hasLostStep &&
      "A step had no result. It may have copied messages that are not counted here, and that can arrive twice.",
    ...warnings,
  ].map((text) => text && notice("warn", "Warning:", text));

/** @param {Replay} replay */
const copied = ({ messages, counted }) => `Copied ${count(messages)} of ${plural(counted?.messages ?? 0, "message")}`;

/** @param {Replay} replay */
const continuation = ({ request: { from, until } }) =>
  h("p", { class: "muted" }, "What is left begins after the ID ", code(from), " and ends with ", code(until), ".");

/**
 * Creates a choice, with a further field for some of its options.
 * @param {string} label
 * @param {HTMLSelectElement} choice
 * @param {Record<string, [label: string, control: HTMLInputElement]>} details By option.
 */
function choiceWithDetails(label, choice, details) {
  const fields = Object.entries(details).map(([option, [name, control]]) => {
    const element = field(name, control);
    const update = () => (element.hidden = control.disabled = choice.value !== option);
    choice.addEventListener("change", update);
    update();
    return element;
  });
  return row(field(label, choice), fields);
}

/**
 * @param {Api.ConnectorRow[]} connectors
 * @param {Values} values
 */
function replayFields(connectors, values) {
  /** @type {(name: string, attributes?: import("../dom.js").Attributes) => HTMLInputElement} */
  const required = (name, attributes) => input(name, { required: true, value: values[name], ...attributes });
  /** @type {(name: string, label: string, options: [string, string][], idLabel: string) => HTMLElement} */
  const position = (name, label, options, idLabel) =>
    choiceWithDetails(label, select(name, [...options, ["time", "A time…"], ["id", "A message…"]], values[name]), {
      time: [`${label} time`, required(`${name}_time`, { type: "datetime-local", step: 1 })],
      id: [idLabel, required(`${name}_id`)],
    });
  /** @type {[string, string][]} */
  const starts = Object.entries(PERIODS).map(([label, seconds]) => [
    startOf(seconds),
    seconds < Infinity ? `${label} ago` : "The oldest",
  ]);
  /** @type {[string, string][]} */
  const targets = connectors.filter(({ stream }) => !stream).map(({ name }) => [name, `Connector ${name}`]);
  return h(
    "fieldset",
    { class: "field-group" },
    choiceWithDetails("Copy to", select("to_connector", [["", "A client…"], ...targets], values.to_connector), {
      "": ["Client ID", required("to_client", { placeholder: "Of a persistent session" })],
    }),
    position("from", "From", starts, "After the ID"),
    position("until", "Until", [["", "The newest"]], "Up to the ID"),
    field(
      "Topic filter",
      input("topic", { placeholder: "All topics", value: values.topic }),
      "Only messages that match the target's subscriptions are copied.",
    ),
  );
}

/**
 * @param {Values} values
 * @returns {Api.ReplayRequest}
 */
function requestOf(values) {
  function position(/** @type {string} */ name) {
    if (values[name] === "time") return new Date(values[`${name}_time`]).toISOString();
    return values[name] === "id" ? values[`${name}_id`].trim() : values[name];
  }
  return {
    from: position("from"),
    until: position("until") || null,
    topic: values.topic || null,
    to_client: values.to_client ?? null,
    to_connector: values.to_connector || null,
    confirm: false,
  };
}

/** @param {string} stream */
export async function replayStream(stream) {
  /** @type {Api.PageConnectorRow} */
  const { items } = await get("connectors");
  const earlier = unfinished.get(stream);
  if (earlier?.replay.isRunning) throw new Error("The last replay is finishing its step. Try again in a moment.");
  const fields = replayFields(items, earlier?.values ?? {});
  const status = h("div", { class: "result", role: "status" });
  /** @type {(values: Values) => unknown} What the main button does next. */
  let next = countMessages;
  /** @type {Replay | null} */
  let running = null;

  /**
   * @param {string} label
   * @param {typeof next} action
   * @param {Child[]} content
   */
  function offer(label, action, ...content) {
    next = action;
    render(confirmButton, label);
    render(status, content);
    confirmButton.scrollIntoView({ block: "nearest" });
    return false;
  }

  function startOver() {
    unfinished.delete(stream);
    fields.disabled = false;
    startOverButton.hidden = true;
    offer("Count", countMessages);
  }

  /**
   * @param {Replay} replay
   * @param {() => string} summary
   */
  function follow(replay, summary) {
    function draw() {
      const { lastStep, isStopping, counted, messages } = replay;
      const waiting = lastStep?.waiting && `It is waiting, because ${lastStep.waiting}.`;
      render(
        status,
        notice("info", summary(), [isStopping ? "It stops after the current step." : waiting]),
        counted && h("progress", { "aria-label": "Copied messages", max: counted.messages, value: messages }),
        actions(button("Stop", () => ((replay.isStopping = true), draw()))),
      );
    }
    running = replay;
    fields.disabled = startOverButton.hidden = true;
    return replay.run(draw);
  }

  /** @param {Values} values */
  async function countMessages(values) {
    const counted = new Replay(stream, requestOf(values));
    try {
      await follow(counted, () => `Counting… ${count(counted.messages)} so far`);
    } catch (error) {
      if (hasStatus(error, 409))
        throw new FieldError(values.to_connector ? "to_connector" : "to_client", messageOf(error));
      throw toFieldError(error, (key) => (`${key}_${values[key]}` in values ? `${key}_${values[key]}` : key));
    } finally {
      fields.disabled = false;
      render(status);
    }
    if (!counted.isComplete) return false;
    if (counted.messages === 0)
      return offer("Count", countMessages, notice("info", "There is no message to copy."), caveats(counted));
    const total = plural(counted.messages, "message");
    return offer(
      `Replay ${total}`,
      () => copy(counted.confirmed(), values),
      notice(
        "info",
        `This copies ${total}.`,
        "The target processes them as new ones, so a device would execute old commands again.",
      ),
      caveats(counted),
    );
  }

  /**
   * @param {Replay} replay
   * @param {Values} values
   */
  async function copy(replay, values) {
    unfinished.set(stream, { replay, values });
    const failure = await follow(replay, () => `${copied(replay)}…`).then(() => "", messageOf);
    if (dialog.open) return report(replay, values, failure);
    toast(`${copied(replay)}. Open Replay again ${replay.isComplete ? "for the result" : "to continue"}.`, "info");
    return false;
  }

  /**
   * @param {Replay} replay
   * @param {Values} values
   * @param {string} [failure]
   * @returns {boolean}
   */
  function report(replay, values, failure) {
    fields.disabled = true;
    if (!replay.isComplete) {
      startOverButton.hidden = false;
      return offer(
        "Continue",
        () => copy(replay, values),
        notice(failure ? "bad" : "info", `The replay has stopped. ${copied(replay)}.`, failure),
        caveats(replay),
        continuation(replay),
      );
    }
    unfinished.delete(stream);
    const warnings = caveats(replay).filter(Boolean);
    const isWhole = warnings.length === 0 && replay.messages === replay.counted?.messages;
    const detail = !isWhole && warnings.length === 0 && "The matching messages have changed since they were counted.";
    cancelButton.hidden = true;
    return offer("Close", () => true, notice(isWhole ? "ok" : "info", `${copied(replay)}.`, detail), warnings);
  }

  const { dialog, form, confirmButton, cancelButton } = openDialog({
    title: "Replay stream",
    body: [h("p", { class: "target" }, stream), fields, status],
    confirm: "Count",
    submit: (values) => next(values),
  });
  const startOverButton = button("Start over", startOver);
  startOverButton.hidden = true;
  cancelButton.before(startOverButton);
  render(cancelButton, "Close");
  form.addEventListener("input", startOver);
  dialog.addEventListener("close", () => running && (running.isStopping = true));
  if (earlier) report(earlier.replay, earlier.values);
}
