// Plots the history of a topic whose payload is a number or a state such as `ON`, or JSON with those in it.

import { h, render } from "../dom.js";
import { lineChart } from "../widgets/chart.js";
import { segments } from "../widgets/form.js";

/** @import { LiveMessage } from "../live-topics.js" */

const MAX_FIELDS = 40;
const MAX_PATH_LENGTH = 100;
/** The range of larger numbers could overflow. */
const MAX_MAGNITUDE = 1e100;

/**
 * Returns the numbers in a payload by their path, such as `motor.rpm`. `ON` and `true` count as 1, and `OFF` and
 * `false` as 0.
 * @param {Api.Payload} payload
 */
function numbersIn({ text, truncated }) {
  /** @type {Map<string, number>} */
  const numbers = new Map();
  /** @type {(value: unknown, path: string) => void} */
  function visit(value, path) {
    if (value === null || numbers.size >= MAX_FIELDS || path.length > MAX_PATH_LENGTH) return;
    if (typeof value === "object") {
      for (const [key, child] of Object.entries(value)) visit(child, `${path}.${key}`);
    } else if (/^(on|off|true|false)$/i.test(`${value}`)) {
      numbers.set(path.slice(1), Number(/on|true/i.test(`${value}`)));
    } else if (/^[-+.\de]+$/i.test(`${value}`) && Math.abs(Number(value)) < MAX_MAGNITUDE) {
      numbers.set(path.slice(1), Number(value));
    }
  }
  if (text == null || truncated) return numbers;
  try {
    visit(JSON.parse(text), "");
  } catch {
    // Devices also send numbers that JSON does not allow, such as `+05.0`, and states without quotes.
    visit(text.trim(), "");
  }
  return numbers;
}

/** @param {() => void} fieldChosen */
export function topicPlot(fieldChosen) {
  const chart = lineChart("Plot", [{ label: "Value", style: "series-1" }], { readings: true });
  const fields = h("div", { class: "fields" });
  chart.element.append(fields);
  chart.element.hidden = true;
  /** @type {Map<LiveMessage, Map<string, number>>} */
  let parsed = new Map();
  /** @type {string | null} */
  let preferred = null;

  /**
   * Draws the plot, and returns a table column with the plotted field, if the payload has fields.
   * @param {LiveMessage[]} messages
   * @returns {import("../widgets/table.js").Column<LiveMessage> | false}
   */
  function show(messages) {
    parsed = new Map(messages.map((message) => [message, parsed.get(message) ?? numbersIn(message.payload)]));
    const paths = [...new Set([...parsed.values()].flatMap((numbers) => [...numbers.keys()]))].slice(0, MAX_FIELDS);
    const path = paths.find((candidate) => candidate === preferred) ?? paths[0];
    const choose = (/** @type {string} */ choice) => {
      preferred = choice;
      fieldChosen();
    };
    chart.element.hidden = paths.length === 0;
    render(fields, paths.some(Boolean) && segments("Plotted field", paths, path, choose, (name) => name || "Payload"));
    chart.update(
      [...parsed].flatMap(([{ atMs }, numbers]) => {
        const value = numbers.get(path);
        return value === undefined ? [] : [{ atMs, values: [value] }];
      }),
    );
    return Boolean(path) && [path, (message) => `${parsed.get(message)?.get(path) ?? ""}`, "number"];
  }

  return { element: chart.element, show };
}
