// A line chart over time, drawn as SVG. The legend shows the latest values, or those under the pointer.

import { h, render, svg } from "../dom.js";
import { compact, day, dayPrefix, decimal, recentTime, time } from "../format.js";

/** @typedef {{ atMs: number, values: number[] }} Point One value per line. */

const HEIGHT = 168;
const MARGIN = { top: 10, right: 10, bottom: 24, left: 42 };
const MINUTE_MS = 60_000;
const HOUR_MS = 60 * MINUTE_MS;
const MAX_SPAN_MS = 15 * MINUTE_MS;
const MIN_LABEL_DISTANCE = 64;
const CHARACTER_WIDTH = 7;
const TIME_STEPS_S = [2, 5, 10, 15, 30, 60, 120, 180, 300, 600, 900, 1800, 3600, 7200, 10_800, 21_600, 43_200];

/**
 * Returns round values that enclose a range.
 * @param {number} min
 * @param {number} max
 * @param {number} minStep
 */
function valueTicks(min, max, minStep) {
  const rough = Math.max((max - min) / 4, minStep);
  const magnitude = 10 ** Math.floor(Math.log10(rough));
  const step = magnitude * ([1, 2, 5].find((factor) => factor * magnitude >= rough) ?? 10);
  const first = Math.floor(min / step);
  const length = Math.max(Math.ceil(max / step) - first, 1) + 1;
  return Array.from({ length }, (_, index) => Number(((first + index) * step).toPrecision(15)));
}

/** @param {number[]} values */
function readingTicks(values) {
  const [min, max] = [Math.min(...values), Math.max(...values)];
  const margin = min === max ? 1 : 0;
  // Finer steps would be lost in the precision of the numbers.
  return valueTicks(min - margin, max + margin, Math.max(Math.abs(max) * 1e-12, 1e-100));
}

/**
 * Returns round local times with labels that do not overlap. Midnight is labeled with its date.
 * @param {number} startMs
 * @param {number} endMs
 * @param {number} width
 */
function timeTicks(startMs, endMs, width) {
  const needed = ((endMs - startMs) / 1000 / Math.max(width, 1)) * (MIN_LABEL_DISTANCE + (dayPrefix(endMs) ? 16 : 0));
  const step = 1000 * (TIME_STEPS_S.find((seconds) => seconds >= needed) ?? 86_400 * Math.ceil(needed / 86_400));
  const zoneMs = (/** @type {number} */ atMs) => new Date(atMs).getTimezoneOffset() * MINUTE_MS;
  const first = Math.ceil((startMs - zoneMs(startMs)) / step) * step + zoneMs(startMs);
  const times = Array.from({ length: Math.floor((endMs - first) / step) + 1 }, (_, index) => first + index * step)
    // Long steps stay round when daylight saving time begins or ends.
    .map((atMs) => (step > HOUR_MS ? atMs + zoneMs(atMs) - zoneMs(startMs) : atMs));
  const isMidnight = (/** @type {number} */ atMs) => time(atMs) === "00:00:00";
  const hasDate = times.some(isMidnight);
  return times.map((atMs, index) => {
    const date = index === 0 && !hasDate ? dayPrefix(atMs) : "";
    return { atMs, label: isMidnight(atMs) ? day(atMs) : date + time(atMs).slice(0, step < MINUTE_MS ? 8 : 5) };
  });
}

/**
 * @param {string} title
 * @param {{ label: string, style: string }[]} lines `style` is a CSS class that sets the color and the dash pattern.
 * @param {{ readings?: boolean }} [options] Readings are not rounded, and both axes fit them. Otherwise, the chart
 *   shows 15 minutes of amounts from zero.
 */
export function lineChart(title, lines, { readings } = {}) {
  const [minSpanMs, maxSpanMs] = readings ? [MINUTE_MS / 6, Infinity] : [MINUTE_MS, MAX_SPAN_MS];
  const tickLabel = readings ? String : compact;
  let left = MARGIN.left;
  const legend = h("div", { class: "legend" });
  /** @type {HTMLDivElement} */
  const plot = h("div", {
    class: "plot",
    tabindex: 0,
    role: "img",
    "aria-label": `${title}. Use the arrow keys to read earlier values in the legend.`,
    onpointermove: (/** @type {PointerEvent} */ event) => pointAt(event.clientX - plot.getBoundingClientRect().left),
    onpointerleave: () => setCursor(null),
    onblur: () => setCursor(null),
    onkeydown: moveCursor,
  });
  /** @type {Point[]} */
  let points = [];
  /** @type {number | null} The time of the point that the user is reading. */
  let cursorMs = null;

  const right = () => plot.clientWidth - MARGIN.right;
  const endMs = () => points.at(-1)?.atMs ?? 0;
  // A cluster that has just started fills the chart with the history that it has.
  const spanMs = () => Math.min(maxSpanMs, Math.max(minSpanMs, endMs() - (points[0]?.atMs ?? 0)));
  const x = (/** @type {number} */ atMs) => right() - ((endMs() - atMs) / spanMs()) * (right() - left);

  /** @param {number | null} atMs */
  function setCursor(atMs) {
    if (atMs === cursorMs) return;
    cursorMs = atMs;
    draw();
  }

  /** @param {number} offset */
  function pointAt(offset) {
    const distances = points.map((point) => Math.abs(x(point.atMs) - offset));
    setCursor(points[distances.indexOf(Math.min(...distances))]?.atMs ?? null);
  }

  /** @param {KeyboardEvent} event */
  function moveCursor(event) {
    const direction = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (!direction) return;
    event.preventDefault();
    const index = points.findIndex((point) => point.atMs === (cursorMs ?? endMs()));
    setCursor(points[index + direction]?.atMs ?? cursorMs);
  }

  function draw() {
    const cursor = points.find((point) => point.atMs === cursorMs);
    const shown = cursor ?? points.at(-1);
    render(
      legend,
      lines.map(({ label, style }, index) =>
        h(
          "span",
          {},
          svg(
            "svg",
            { class: style, width: 20, height: 8, "aria-hidden": "true" },
            svg("path", { class: "line", d: "M1 4h18" }),
          ),
          label,
          h("strong", {}, readings && shown ? `${shown.values[index]}` : decimal(shown?.values[index])),
        ),
      ),
      h("span", { class: "moment" }, cursor && recentTime(cursor.atMs)),
    );
    if (plot.clientWidth === 0) return;
    render(plot, points.length < 2 ? h("p", { class: "loading" }, "Collecting the first samples…") : picture(cursor));
  }

  /** @param {Point | undefined} cursor */
  function picture(cursor) {
    const all = points.flatMap((point) => point.values);
    // A switch keeps its state until the next reading.
    const isSwitch = readings && all.every((value) => value === 0 || value === 1);
    const ticks = readings && !isSwitch ? readingTicks(all) : valueTicks(0, Math.max(...all), 1);
    const range = Math.max(...ticks) - ticks[0];
    left = Math.max(MARGIN.left, ...ticks.map((value) => (tickLabel(value).length + 2) * CHARACTER_WIDTH));
    const bottom = HEIGHT - MARGIN.bottom;
    const y = (/** @type {number} */ value) => bottom - ((value - ticks[0]) / range) * (bottom - MARGIN.top);
    const times = timeTicks(endMs() - spanMs(), endMs(), right() - left).filter(({ atMs }) => x(atMs) < right() - 16);
    const series = lines.map(({ style }, index) => {
      const [first, ...rest] = points.map(({ atMs, values }) => [x(atMs).toFixed(1), y(values[index]).toFixed(1)]);
      const path = `M${first}${rest.map((to) => (isSwitch ? `H${to[0]}V${to[1]}` : `L${to}`)).join("")}`;
      return svg(
        "g",
        { class: style },
        svg("path", { class: "area", d: `${path}V${bottom}H${x(points[0].atMs)}z` }),
        svg("path", { class: "line", d: path }),
        cursor && svg("circle", { cx: x(cursor.atMs), cy: y(cursor.values[index]), r: 3.5 }),
      );
    });
    return svg(
      "svg",
      { width: plot.clientWidth, height: HEIGHT },
      svg(
        "g",
        {},
        ticks.map((value) => [
          svg("path", { class: "grid", d: `M${left} ${Math.round(y(value)) + 0.5}H${right()}` }),
          svg("text", { x: left - 8, y: y(value) + 4, "text-anchor": "end" }, tickLabel(value)),
        ]),
      ),
      svg(
        "g",
        {},
        times.map(({ atMs, label }) => svg("text", { x: x(atMs), y: HEIGHT - 5, "text-anchor": "middle" }, label)),
      ),
      series,
      cursor && svg("path", { class: "cursor", d: `M${x(cursor.atMs)} ${MARGIN.top}V${bottom}` }),
    );
  }

  new ResizeObserver(draw).observe(plot);
  return {
    element: h(
      "section",
      { class: "card chart" },
      h("div", { class: "card-header" }, h("h2", {}, title), legend),
      plot,
    ),
    /** @param {Point[]} latest In time order. */
    update(latest) {
      points = latest.filter((point) => point.atMs >= (latest.at(-1)?.atMs ?? 0) - maxSpanMs);
      draw();
    },
  };
}
