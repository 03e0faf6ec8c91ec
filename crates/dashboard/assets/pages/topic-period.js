// The period of the selected topic, which is kept in the address: a length that ends now, or two fixed times.

import { h } from "../dom.js";
import { dateTime, now } from "../format.js";
import { currentRoute, rememberParams } from "../route.js";
import { PERIODS, isoTime } from "../stream-history.js";
import { field, form, input, row, segments } from "../widgets/form.js";
import { actions, muted } from "../widgets/layout.js";

/** @import { Span } from "../readings.js" */
/** @typedef {keyof typeof PERIODS | "Live"} Choice */
/** @typedef {ReturnType<typeof topicPeriod>} Period */

const CHOICES = /** @type {Choice[]} */ (["Live", ...Object.keys(PERIODS)]);
const CUSTOM = "Custom";
/** Messages have times in whole milliseconds. */
const MIN_SPAN_MS = 10;

/** @param {number} ms */
const fieldValue = (ms) => dateTime(ms).replace(" ", "T");

/** @param {() => void} changed */
export function topicPeriod(changed) {
  const { params } = currentRoute();
  let choice = CHOICES.find((candidate) => candidate === params.get("period")) ?? "1 h";
  const [fromMs, untilMs] = ["from", "until"].map((name) => Date.parse(params.get(name) ?? ""));
  /** @type {Span | null} It takes precedence over `choice`. */
  let span = fromMs >= 0 && fromMs < untilMs ? { fromMs, untilMs } : null;

  const timeInput = (/** @type {string} */ name) => input(name, { type: "datetime-local", step: 1, required: true });
  const inputs = { fromMs: timeInput("from"), untilMs: timeInput("until") };
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  const element = form(submit, [
    row(field("From", inputs.fromMs), field("Until", inputs.untilMs)),
    actions(muted(`In the time zone ${zone}`), h("button", { class: "button" }, "Show period")),
  ]);

  function submit() {
    /** A field that was not edited keeps its milliseconds, and its side of a change of daylight saving time. */
    const read = (/** @type {keyof Span} */ end) => {
      const typedMs = Date.parse(inputs[end].value);
      return span && typedMs === Date.parse(fieldValue(span[end])) ? span[end] : typedMs;
    };
    const typed = { fromMs: read("fromMs"), untilMs: read("untilMs") };
    if (!(typed.fromMs < typed.untilMs)) throw new Error("Until must be later than From.");
    if (typed.fromMs > now()) throw new Error(`From is in the future. The time of the cluster is ${dateTime(now())}.`);
    set({ fromMs: Math.max(0, typed.fromMs), untilMs: typed.untilMs });
  }

  function fillForm() {
    element.hidden = !span;
    if (!span) return;
    inputs.fromMs.value = fieldValue(span.fromMs);
    inputs.untilMs.value = fieldValue(span.untilMs);
  }

  /** @param {Span | null} chosen */
  function set(chosen) {
    span = chosen;
    rememberParams({ from: span ? isoTime(span.fromMs) : "", until: span ? isoTime(span.untilMs) : "" });
    fillForm();
    changed();
  }

  /** @param {Span} wanted It is limited to the past. */
  function zoom(wanted) {
    const endMs = Math.ceil(Math.min(wanted.untilMs, now()));
    set({ fromMs: Math.max(0, Math.floor(Math.min(wanted.fromMs, endMs - MIN_SPAN_MS))), untilMs: endMs });
  }

  fillForm();
  return {
    form: element,
    span: () => span,
    /** Returns the fixed times, or the seconds before now, or `null` for the live messages. */
    value: () => span ?? (choice === "Live" ? null : PERIODS[choice]),
    /** Returns the label of a period that ends now. */
    label: () => (span || choice === "Live" ? null : choice),
    zoom,
    reset: () => set(null),
    /** @param {Span} shown The times with which a custom period starts. */
    buttons: (shown) =>
      segments("Period", [...CHOICES, CUSTOM], span ? CUSTOM : choice, (chosen) => {
        if (chosen === CUSTOM) return span ?? zoom(shown);
        choice = /** @type {Choice} */ (chosen);
        rememberParams({ period: choice });
        set(null);
      }),
  };
}
