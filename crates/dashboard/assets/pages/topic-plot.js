// Plots the history of a topic whose payload is a number or a state such as `ON`, or JSON with those in it. The
// extremes and the gaps are also written out, for those who cannot see the plot or drag in it.

import { h, render } from "../dom.js";
import { count, duration, plural, recentTime, sum } from "../format.js";
import { MAX_FIELDS, findGaps, valueOf } from "../readings.js";
import { currentRoute, rememberParams } from "../route.js";
import { lineChart } from "../widgets/chart.js";
import { button } from "../widgets/form.js";
import { actions } from "../widgets/layout.js";

/** @import { Point, Span } from "../readings.js" */
/** @import { Period } from "./topic-period.js" */
/** @import { View } from "./topic-history.js" */

/** There is one style for each. */
const MAX_LINES = 4;
const MAX_LISTED_GAPS = 3;
/** A field whose values are this many times larger or smaller than those of the first gets the second axis. */
const AXIS_RATIO = 4;
/** A click on an extreme shows this share of the period around it. */
const CLOSE_UP_SHARE = 0.02;

/**
 * Returns whether each field uses the right axis. The first field has the left one, the field that differs most
 * from it the right one, and the others take the nearer.
 * @param {number[]} magnitudes
 */
function chooseAxes(magnitudes) {
  /** @type {(one: number, other: number) => number} */
  const ratio = (one, other) => (one === other ? 1 : Math.max(one / other, other / one));
  const [left] = magnitudes;
  const [right] = magnitudes.toSorted((a, b) => ratio(b, left) - ratio(a, left));
  return magnitudes.map((own) => ratio(own, left) > AXIS_RATIO && ratio(own, right) < ratio(own, left));
}

/** @returns {string[]} */
function fieldsInAddress() {
  try {
    const paths = JSON.parse(currentRoute().params.get("fields") ?? "[]");
    return Array.isArray(paths) ? paths : [];
  } catch {
    return [];
  }
}

/** @param {Span} span */
const lengthOf = ({ fromMs, untilMs }) => untilMs - fromMs;

/**
 * Collects what the chart and the notes say about one field.
 * @param {View} view
 * @param {string} path
 */
function summarize({ readings, intervals, covered }, path) {
  const field = readings.paths.indexOf(path);
  const parts = intervals.flatMap(({ fields }) => fields[field] ?? []);
  const points = parts.flatMap(({ first, min, max, last }) => [first, min, max, last]);
  /** @type {(sign: number) => Point} */
  const extreme = (sign) =>
    points.reduce((best, point) => (sign * valueOf(point, field) > sign * valueOf(best, field) ? point : best));
  const [min, max] = [extreme(-1), extreme(1)];
  return {
    label: path || "Value",
    field,
    points,
    min,
    max,
    magnitude: Math.max(-valueOf(min, field), valueOf(max, field)),
    isSwitch: points.every((point) => [0, 1].includes(valueOf(point, field))),
    gaps: findGaps(parts, readings.intervalMs, covered),
  };
}

/**
 * @param {Period} period
 * @param {AbortSignal} signal
 * @param {() => void} fieldsChosen
 */
export function topicPlot(period, signal, fieldsChosen) {
  const chart = lineChart("Plot", signal, { zoom: period.zoom });
  const notes = h("div", { class: "plot-notes" });
  chart.element.append(notes);
  chart.element.hidden = true;
  let preferred = fieldsInAddress();

  /**
   * @param {string[]} paths
   * @param {string[]} plotted
   */
  function fieldButtons(paths, plotted) {
    /** @param {string} path */
    function toggle(path) {
      const others = plotted.filter((other) => other !== path);
      preferred = others.length < plotted.length ? others : [...plotted, path].slice(-MAX_LINES);
      if (preferred.length === 0) preferred = plotted;
      rememberParams({ fields: JSON.stringify(preferred) });
      fieldsChosen();
    }
    const toggles = paths.map((path) =>
      h(
        "button",
        { type: "button", "aria-pressed": `${plotted.includes(path)}`, onclick: () => toggle(path) },
        path || "Payload",
      ),
    );
    const group = { class: "segments", role: "group", "aria-label": "Plotted fields", "data-key": "fields" };
    return h("div", group, toggles);
  }

  /** @type {(text: string, span: Span, marginMs: number) => HTMLElement} */
  const zoomLink = (text, { fromMs, untilMs }, marginMs) =>
    h(
      "button",
      {
        type: "button",
        class: "link",
        title: "Zoom in",
        onclick: () => period.zoom({ fromMs: fromMs - marginMs, untilMs: untilMs + marginMs }),
      },
      text,
    );

  /**
   * @param {ReturnType<typeof summarize>} line
   * @param {Span} shown
   */
  function describe({ label, field, min, max, gaps }, shown) {
    const marginMs = (CLOSE_UP_SHARE * lengthOf(shown)) / 2;
    /** @param {Point} point */
    const extreme = (point) => [
      `${valueOf(point, field)} at `,
      zoomLink(recentTime(point.atMs), { fromMs: point.atMs, untilMs: point.atMs }, marginMs),
    ];
    const longest = gaps.toSorted((a, b) => lengthOf(b) - lengthOf(a)).slice(0, MAX_LISTED_GAPS);
    const listed = gaps
      .filter((gap) => longest.includes(gap))
      .map((gap, index) => [
        index === 0 ? " No data for " : ", ",
        `${duration(lengthOf(gap))} from `,
        zoomLink(recentTime(gap.fromMs), gap, lengthOf(gap) / 4),
      ]);
    const unlisted = gaps.length > listed.length && `, and in ${plural(gaps.length - listed.length, "more gap")}`;
    const range =
      min === max ? `: always ${valueOf(min, field)}.` : [": lowest ", extreme(min), ", highest ", extreme(max), "."];
    return h("li", {}, h("strong", {}, label), range, gaps.length > 0 && [listed, unlisted, "."]);
  }

  /** @param {View} view */
  function caveats({ readings, intervals }) {
    const truncated = sum(intervals.map((interval) => interval.truncated));
    const { intervalMs, hasMoreFields } = readings;
    const width = intervalMs < 1000 ? `${intervalMs} ms` : duration(intervalMs);
    return [
      intervals.some(({ messages }) => messages > 2) && `The plot has the minimum and maximum per ${width}. `,
      "Drag to zoom in.",
      truncated > 0 && ` It omits ${plural(truncated, "message")} whose payload is truncated.`,
      hasMoreFields && ` Only the first ${count(MAX_FIELDS)} fields are offered.`,
    ];
  }

  /**
   * Draws the plot, and returns the paths of the plotted fields.
   * @param {View} view
   */
  function show(view) {
    const { readings, intervals, shown, isLoading } = view;
    const paths = readings.paths.filter((_, field) => intervals.some(({ fields }) => fields[field]));
    const chosen = [...new Set(preferred)].filter((path) => paths.includes(path)).slice(0, MAX_LINES);
    const plotted = chosen.length > 0 ? chosen : paths.slice(0, 1);
    const summaries = plotted.map((path) => summarize(view, path));
    const sides = chooseAxes(summaries.map(({ magnitude }) => magnitude));
    const lines = summaries.map((line, index) => ({ ...line, style: `series-${index + 1}`, isRight: sides[index] }));
    const points = [...new Set(lines.flatMap((line) => line.points))]
      .sort((a, b) => a.atMs - b.atMs)
      .map(({ atMs, values }) => ({ atMs, values: lines.map(({ field }) => values[field]) }));
    // A plot stays while the user moves through time, so that the focus and the way back stay too.
    if (paths.length > 0) chart.element.hidden = false;
    const placeholder = paths.length > 0 ? "" : isLoading ? "Reading the stream…" : "No numbers in this period.";
    chart.update({ lines, points, period: shown, placeholder });
    const zoomOut = () =>
      period.zoom({ fromMs: shown.fromMs - lengthOf(shown), untilMs: shown.untilMs + lengthOf(shown) });
    render(
      notes,
      actions(
        paths.some(Boolean) && fieldButtons(paths, plotted),
        period.span() && actions(button("Zoom out", zoomOut), button("Reset zoom", period.reset)),
      ),
      h(
        "ul",
        {},
        lines.map((line) => describe(line, shown)),
      ),
      paths.length > 0 && h("p", {}, caveats(view)),
    );
    return plotted;
  }

  return { element: chart.element, show };
}
