// A line chart over time, which uPlot draws on a canvas. The legend shows the latest values, or those at the cursor.

import { h, render, svg } from "../dom.js";
import { UNKNOWN, compact, day, dayPrefix, decimal, preciseTime, recentTime, time } from "../format.js";
import uPlot from "../vendor/uplot/uPlot.esm.js";

/** @import { Point, Span } from "../readings.js" */
/**
 * @typedef {object} Line
 * @property {string} label
 * @property {string} style A CSS class that sets the color and the dash pattern.
 * @property {boolean} [isRight] Whether it uses a second axis.
 * @property {boolean} [isSwitch] Whether it is 0 or 1, and keeps its value until the next point.
 * @property {Span[]} [gaps] Where it is interrupted.
 */
/**
 * @typedef {object} Content
 * @property {Line[]} lines
 * @property {Point[]} points In time order, with one value for each line.
 * @property {Span} period
 * @property {string} [placeholder] A text to show instead.
 */

const HEIGHT = 168;
const CHARACTER_WIDTH = 7;
/** A shorter drag is a click. */
const MIN_DRAG_PIXELS = 5;
/** The share of the points that Page Up and Page Down skip. */
const PAGE_SHARE = 0.05;

/**
 * Labels times on a 24-hour clock. Midnight is labeled with its date.
 * @param {number[]} times
 * @param {number} stepMs
 */
function timeLabels(times, stepMs) {
  const isMidnight = (/** @type {number} */ atMs) => preciseTime(atMs * 1000) === "00:00:00.000";
  const clock = (/** @type {number} */ atMs) =>
    stepMs < 1000 ? preciseTime(Math.round(atMs) * 1000) : time(atMs).slice(0, stepMs < 60_000 ? 8 : 5);
  const hasDate = times.some(isMidnight);
  return times.map((atMs, index) =>
    isMidnight(atMs) ? day(atMs) : (index === 0 && !hasDate ? dayPrefix(atMs) : "") + clock(atMs),
  );
}

/**
 * Connects the points of a line, except across its gaps. uPlot's own paths clip gaps away, and with them a peak that
 * is in the same column of pixels.
 * @param {uPlot} chart
 * @param {number} series
 * @param {Line} line
 */
function pathOf({ data, series: all, valToPos }, series, { gaps = [], isSwitch }) {
  const stroke = new Path2D();
  const resumptions = new Set(gaps.map(({ untilMs }) => untilMs));
  /** @type {number | null} */
  let lastY = null;
  data[0].forEach((atMs, index) => {
    const value = data[series][index];
    if (value == null) return;
    const [x, y] = [valToPos(atMs, "x", true), valToPos(value, all[series].scale ?? "y", true)];
    // The short first stroke makes a lone point visible.
    if (lastY === null || resumptions.has(atMs)) stroke.moveTo(x - devicePixelRatio, y);
    else if (isSwitch) stroke.lineTo(x, lastY);
    stroke.lineTo(x, y);
    lastY = y;
  });
  return { stroke, flags: 0 };
}

/**
 * @param {string} title
 * @param {AbortSignal} signal Aborted when the chart is no longer shown.
 * @param {object} options
 * @param {boolean} [options.amounts] Amounts are rounded, and their axis starts at zero.
 * @param {(period: Span) => void} [options.zoom] Receives the period that the user has selected.
 */
export function lineChart(title, signal, { amounts, zoom }) {
  const legend = h("div", { class: "legend" });
  const placeholder = h("p", { class: "loading", hidden: true });
  const zoomKeys = zoom ? ", and plus or minus to zoom" : "";
  const plot = h(
    "div",
    {
      class: zoom ? "plot zoomable" : "plot",
      tabindex: 0,
      role: "img",
      "aria-label": `${title}. Use the arrow keys to read earlier values in the legend${zoomKeys}.`,
      onkeydown: handleKey,
      onpointerdown: handleTouch,
      onpointermove: handleTouch,
      onpointerup: handleTouch,
      onpointercancel: handleTouch,
      onblur() {
        legend.ariaLive = null;
        chart?.setCursor({ left: -10, top: -10 });
      },
    },
    placeholder,
  );
  /** @type {Content} */
  let content = { lines: [], points: [], period: { fromMs: 0, untilMs: 0 } };
  /** @type {uPlot | null} */
  let chart = null;
  /** Describes what `chart` was built for. */
  let layout = "";
  /** @type {number | null} The time of the point that the user is reading. */
  let cursorMs = null;

  /** Where a finger has begun to drag. */
  let touchedAt = 0;

  /**
   * Selects a period with a finger, because uPlot follows only the mouse.
   * @param {PointerEvent} event
   */
  function handleTouch({ type, pointerType, isPrimary, clientX }) {
    if (pointerType !== "touch" || !isPrimary || !zoom || !chart) return;
    const area = chart.over.getBoundingClientRect();
    const at = Math.max(0, Math.min(area.width, clientX - area.left));
    if (type === "pointerdown") touchedAt = at;
    const width = type === "pointercancel" ? 0 : Math.abs(at - touchedAt);
    chart.setSelect({ left: Math.min(at, touchedAt), top: 0, width, height: area.height }, type === "pointerup");
  }

  /** @param {KeyboardEvent} event */
  function handleKey(event) {
    const { points, period } = content;
    if (event.ctrlKey || event.metaKey || event.altKey) return;
    const factor = { "+": 0.25, "=": 0.25, "-": 4 }[event.key];
    if (factor && zoom) {
      const middleMs = cursorMs ?? (period.fromMs + period.untilMs) / 2;
      const halfMs = (factor * (period.untilMs - period.fromMs)) / 2;
      return zoom({ fromMs: middleMs - halfMs, untilMs: middleMs + halfMs });
    }
    const [all, page] = [points.length, Math.ceil(PAGE_SHARE * points.length)];
    const step = { ArrowLeft: -1, ArrowRight: 1, PageUp: -page, PageDown: page, Home: -all, End: all }[event.key];
    if (!step || !chart) return;
    event.preventDefault();
    const index = points.findLastIndex(({ atMs }) => atMs <= (cursorMs ?? Infinity));
    const { atMs } = points[Math.max(0, Math.min(all - 1, index + step))];
    legend.ariaLive = "polite";
    chart.setCursor({ left: chart.valToPos(atMs, "x"), top: 0 }, false);
    cursorMs = atMs;
    drawLegend();
  }

  function drawLegend() {
    const cursor = content.points.find(({ atMs }) => atMs === cursorMs);
    const entries = content.lines.map(({ label, style, isRight }, index) => {
      const value = (cursor ?? content.points.findLast(({ values }) => values[index] !== undefined))?.values[index];
      return h(
        "span",
        {},
        svg("svg", { class: style, width: 20, height: 8, "aria-hidden": "true" }, svg("path", { d: "M1 4h18" })),
        label,
        isRight && " (right axis)",
        h("strong", {}, amounts ? decimal(value) : `${value ?? UNKNOWN}`),
      );
    });
    render(legend, entries, h("span", { class: "moment" }, cursor && recentTime(cursor.atMs)));
  }

  /** @param {uPlot} target */
  function shadeGaps({ ctx, bbox, valToPos }) {
    ctx.save();
    ctx.fillStyle = getComputedStyle(plot).textDecorationColor;
    for (const { fromMs, untilMs } of content.lines.flatMap(({ gaps = [] }) => gaps)) {
      const left = Math.max(bbox.left, valToPos(fromMs, "x", true));
      ctx.fillRect(left, bbox.top, valToPos(untilMs, "x", true) - left, bbox.height);
    }
    ctx.restore();
  }

  /** @param {uPlot} target */
  function zoomToSelection(target) {
    const { left, width } = target.select;
    target.setSelect({ left: 0, top: 0, width: 0, height: 0 }, false);
    if (width < MIN_DRAG_PIXELS) return;
    zoom?.({ fromMs: target.posToVal(left, "x"), untilMs: target.posToVal(left + width, "x") });
  }

  /** @returns {uPlot.Options} */
  function options() {
    const { color, borderTopColor: gridColor, fontFamily } = getComputedStyle(plot);
    const styles = [...legend.querySelectorAll("svg")].map((sample) => getComputedStyle(sample));
    const axis = { stroke: color, font: `11px ${fontFamily}`, ticks: { show: false }, gap: 6 };
    const onlySwitches = (/** @type {string} */ scale) =>
      content.lines.every(({ isRight, isSwitch }) => isSwitch || Boolean(isRight) !== (scale === "right"));
    /** @type {(scale: string) => uPlot.Axis} */
    const valueAxis = (scale) => ({
      ...axis,
      scale,
      side: scale === "right" ? 1 : 3,
      grid: { show: scale === "y", stroke: gridColor, width: 1 },
      space: 26,
      filter: (_, ticks) => ticks.map((tick) => ((amounts || onlySwitches(scale)) && tick % 1 ? null : tick)),
      values: (_, ticks) => ticks.map((tick) => (tick == null ? "" : amounts ? compact(tick) : `${tick}`)),
      size: (_, labels) => CHARACTER_WIDTH * (2 + Math.max(3, ...(labels ?? []).map(({ length }) => length))),
    });
    /** @type {uPlot.Scale} */
    const valueScale = {
      range(_, min, max, scale) {
        if (onlySwitches(scale)) return [-0.1, 1.1];
        return amounts ? [0, uPlot.rangeNum(0, Math.max(max, 1), 0.1, true)[1]] : uPlot.rangeNum(min, max, 0.1, true);
      },
    };
    const hasRight = content.lines.some(({ isRight }) => isRight);
    return {
      width: plot.clientWidth,
      height: HEIGHT,
      ms: 1,
      padding: [10, hasRight ? 0 : 22, 0, 0],
      legend: { show: false },
      cursor: { y: false, drag: { x: Boolean(zoom), setScale: false }, bind: { dblclick: () => null } },
      scales: { x: { range: () => [content.period.fromMs, content.period.untilMs] }, y: valueScale, right: valueScale },
      axes: [
        {
          ...axis,
          size: 24,
          space: (_, __, fromMs, untilMs) => (untilMs - fromMs < 10_000 ? 90 : 64) + (dayPrefix(fromMs) ? 16 : 0),
          grid: { show: false },
          values: (_, times, __, ___, stepMs) => timeLabels(times, stepMs),
        },
        valueAxis("y"),
        ...(hasRight ? [valueAxis("right")] : []),
      ],
      series: [
        {},
        ...content.lines.map(({ isRight }, index) => ({
          scale: isRight ? "right" : "y",
          stroke: styles[index].color,
          dash: styles[index].strokeDasharray.match(/\d+/g)?.map((length) => devicePixelRatio * Number(length)),
          width: 2,
          cap: /** @type {const} */ ("round"),
          points: { show: false },
          paths: (/** @type {uPlot} */ target) => pathOf(target, index + 1, content.lines[index]),
        })),
      ],
      hooks: {
        drawClear: [shadeGaps],
        setSelect: [zoomToSelection],
        setCursor: [
          ({ cursor: { idx } }) => {
            cursorMs = content.points[idx ?? -1]?.atMs ?? null;
            drawLegend();
          },
        ],
      },
    };
  }

  function draw() {
    const { lines, points } = content;
    drawLegend();
    placeholder.hidden = !content.placeholder;
    render(placeholder, content.placeholder);
    const isVisible = plot.clientWidth > 0 && points.length > 0 && !content.placeholder && !signal.aborted;
    const looks = lines.map(({ style, isRight }) => [style, isRight]);
    const wanted = isVisible ? JSON.stringify([looks, plot.clientWidth, getComputedStyle(plot).color]) : "";
    const columns = lines.map((_, index) => points.map(({ values }) => values[index]));
    /** @type {uPlot.AlignedData} */
    const data = [points.map(({ atMs }) => atMs), ...columns];
    if (wanted === layout) return chart?.setData(data);
    layout = wanted;
    chart?.destroy();
    chart = isVisible ? new uPlot(options(), data, plot) : null;
  }

  // A canvas follows neither the width nor the theme by itself.
  const [resizing, theming] = [new ResizeObserver(draw), new MutationObserver(draw)];
  resizing.observe(plot);
  theming.observe(document.documentElement, { attributeFilter: ["data-theme"] });
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", draw, { signal });
  signal.addEventListener("abort", () => {
    resizing.disconnect();
    theming.disconnect();
    chart?.destroy();
    chart = null;
  });
  return {
    element: h(
      "section",
      { class: "card chart" },
      h("div", { class: "card-header" }, h("h2", {}, title), legend),
      plot,
    ),
    /** @param {Content} latest */
    update(latest) {
      content = latest;
      draw();
    },
  };
}
