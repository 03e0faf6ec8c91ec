// Buttons, labeled fields, and forms that show their own progress and errors.

import { ApiError, messageOf } from "../api.js";
import { h, render } from "../dom.js";
import { icon } from "./icons.js";
import { notice, prose } from "./status.js";

/** @import { Attributes, Child, Children } from "../dom.js" */
/** @import { IconName } from "./icons.js" */
/** @typedef {Record<string, string>} Values The values of a form by field name. A checkbox that is off is absent. */

let lastId = 0;

/** An error that a form shows beside the field that causes it. */
export class FieldError extends Error {
  /**
   * @param {string} field The name of the control.
   * @param {string} message
   */
  constructor(field, message) {
    super(message);
    this.field = field;
  }
}

/**
 * Turns an error of the node that begins with the path of a setting, such as `out[0].filter: …`, into a `FieldError`.
 * Other errors are returned as they are.
 * @param {unknown} error
 * @param {(key: string) => string} [fieldOf] Returns the name of the control that has a setting.
 */
export function toFieldError(error, fieldOf = (key) => key) {
  const reason = error instanceof ApiError && error.status === 400 ? error.reason : "";
  const [, key, rest, problem] = /^([\w-]+)(\S*): (.+)$/s.exec(reason) ?? [];
  if (!key) return error;
  const name = fieldOf(key);
  // The label names a setting that has its own field.
  const isNamed = name === key && !/[a-z]/.test(rest);
  const place = isNamed && rest ? `Entry ${parseInt(rest.slice(1)) + 1}` : `\`${key}${rest}\``;
  return new FieldError(name, isNamed && !rest ? problem[0].toUpperCase() + problem.slice(1) : `${place}: ${problem}`);
}

/**
 * Shows an error below its field, and moves the focus there.
 * @param {HTMLFormElement} element
 * @param {unknown} error
 * @returns {(() => void) | null} A function that removes the error, or `null` if it belongs to no field.
 */
function markField(element, error) {
  const control = error instanceof FieldError && element.querySelector(`.field > [name="${error.field}"]:enabled`);
  if (!(control instanceof HTMLElement)) return null;
  const note = h("p", { class: "field-error", id: `${control.id}-error`, role: "alert" }, prose(messageOf(error)));
  control.after(note);
  control.setAttribute("aria-invalid", "true");
  control.setAttribute("aria-errormessage", note.id);
  control.focus();
  note.scrollIntoView({ block: "nearest" });
  return () => {
    note.remove();
    control.removeAttribute("aria-invalid");
    control.removeAttribute("aria-errormessage");
  };
}

/**
 * @param {string} label
 * @param {() => unknown} onclick
 * @param {{ kind?: "primary" | "danger", symbol?: IconName, name?: string }} [options] `name` replaces the label for
 *   screen readers.
 */
export const button = (label, onclick, { kind, symbol, name } = {}) =>
  h(
    "button",
    { type: "button", class: `button ${kind ?? ""}`, "aria-label": name, onclick },
    symbol && icon(symbol),
    label,
  );

/**
 * @param {IconName} symbol
 * @param {string} label
 * @param {() => unknown} onclick
 * @param {boolean} [disabled]
 */
export const iconButton = (symbol, label, onclick, disabled) =>
  h(
    "button",
    { type: "button", class: "icon-button", "aria-label": label, title: label, disabled, onclick },
    icon(symbol),
  );

/**
 * A group of buttons of which one is chosen.
 * @template {string} T
 * @param {string} label
 * @param {T[]} choices
 * @param {T} current
 * @param {(choice: T) => unknown} choose
 * @param {(choice: T) => string} [nameOf]
 */
export const segments = (label, choices, current, choose, nameOf = (choice) => choice) =>
  h(
    "div",
    { class: "segments", role: "group", "aria-label": label },
    choices.map((choice) =>
      h(
        "button",
        { type: "button", "aria-pressed": `${choice === current}`, onclick: () => choose(choice) },
        nameOf(choice),
      ),
    ),
  );

/** @param {string} label */
export const submitButton = (label) => h("button", { class: "button primary" }, label);

/**
 * @param {string} label
 * @param {HTMLElement} control
 * @param {Child} [hint]
 */
export function field(label, control, hint) {
  control.id = `field-${++lastId}`;
  if (hint) control.setAttribute("aria-describedby", `${control.id}-hint`);
  return h(
    "div",
    { class: control instanceof HTMLSelectElement ? "field" : "field wide" },
    h("label", { for: control.id }, label),
    control,
    hint && h("small", { id: `${control.id}-hint` }, hint),
  );
}

/**
 * @param {string} name
 * @param {Attributes} [attributes]
 */
export const input = (name, attributes) =>
  h("input", { name, type: "text", autocomplete: "off", autocapitalize: "off", spellcheck: "false", ...attributes });

/**
 * @param {string} name
 * @param {string} text
 * @param {Attributes} [attributes]
 */
export function textarea(name, text, attributes) {
  const element = h("textarea", { name, rows: 2, autocapitalize: "off", spellcheck: "false", ...attributes });
  element.value = text;
  return element;
}

/**
 * @param {string} name
 * @param {[value: string, label: string][]} options
 * @param {string | null} [selected]
 */
export const select = (name, options, selected) =>
  h(
    "select",
    { name },
    options.map(([value, label]) => h("option", { value, selected: value === selected }, label)),
  );

/**
 * @param {string} name
 * @param {string} label
 * @param {boolean} [checked]
 */
export const checkbox = (name, label, checked) =>
  h("label", { class: "checkbox" }, h("input", { type: "checkbox", name, checked }), label);

/** @param {Children} children */
export const row = (...children) => h("div", { class: "form-row" }, children);

/**
 * Splits the value of a text area into its non-empty lines.
 * @param {string} text
 */
export const lines = (text) =>
  text
    .split("\n")
    .map((line) => line.trim())
    .filter(Boolean);

/**
 * @param {HTMLFormElement} element
 * @returns {Values}
 */
export const valuesOf = (element) =>
  Object.fromEntries([...new FormData(element)].map(([name, value]) => [name, `${value}`]));

/**
 * Creates a form that ignores further submissions while one is in progress, and shows the error if it fails.
 * @param {(values: Values) => unknown} submit
 * @param {Child} fields
 * @param {Child} [footer] What follows the error.
 */
export function form(submit, fields, footer) {
  const problem = h("div", { role: "alert" });
  const element = h("form", { onsubmit }, fields, problem, footer);
  /** @type {ReturnType<typeof markField>} */
  let unmark = null;
  /** @param {SubmitEvent} event */
  async function onsubmit(event) {
    event.preventDefault();
    if (element.ariaBusy === "true") return;
    element.ariaBusy = "true";
    render(problem);
    unmark?.();
    try {
      await submit(valuesOf(element));
    } catch (error) {
      unmark = markField(element, error);
      if (!unmark) {
        render(problem, notice("bad", messageOf(error)));
        problem.scrollIntoView({ block: "nearest" });
      }
    }
    element.ariaBusy = "false";
  }
  return element;
}
