// A table that scrolls inside its card when it is too wide.

import { h } from "../dom.js";

/** @import { Child } from "../dom.js" */
/** @typedef {"number" | "text" | "literal" | "fill" | "tools"} Kind */

const MAX_UNWRAPPED_LENGTH = 16;

/**
 * A column: its heading, the content of its cells, and their kind. Cells do not wrap unless their kind is `text`
 * (prose) or `literal` (a topic or an ID). A `fill` column takes the remaining width, and cuts off its content.
 * @template T
 * @typedef {[heading: string, cell: (row: T, index: number) => Child, kind?: Kind]} Column
 */

/**
 * @template T
 * @param {string} label
 * @param {T[]} rows
 * @param {(Column<T> | false)[]} columns
 * @param {(row: T) => string} [key] Identifies a row, so that focus and selection follow it when rows are added.
 */
export function table(label, rows, columns, key) {
  const shown = columns.filter((column) => column !== false);
  const header = shown.map(([heading, , kind]) =>
    h("th", { scope: "col", class: kind }, kind === "tools" ? h("span", { class: "hidden-label" }, heading) : heading),
  );
  const body = rows.map((row, index) =>
    h(
      "tr",
      { "data-key": key?.(row) },
      shown.map(([heading, cell, kind]) => {
        const element = h("td", { class: kind, "data-label": heading }, cell(row, index));
        if (kind === "literal" && element.textContent.length > MAX_UNWRAPPED_LENGTH) element.classList.add("long");
        return element;
      }),
    ),
  );
  return h(
    "div",
    { class: "scroll", tabindex: 0, role: "group", "aria-label": label, "data-key": "table" },
    h("table", { "aria-label": label }, h("thead", {}, h("tr", {}, header)), h("tbody", {}, body)),
  );
}
