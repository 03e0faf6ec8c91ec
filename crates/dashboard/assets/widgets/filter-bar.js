// The search fields above a list. They apply while the user types, and are kept in the address.

import { h } from "../dom.js";
import { rememberParams } from "../route.js";
import { valuesOf } from "./form.js";

const TYPING_PAUSE_MS = 250;

/**
 * @param {import("../dom.js").Child} fields
 * @param {AbortSignal} signal
 * @param {() => unknown} changed
 */
export function filterBar(fields, signal, changed) {
  let timer = 0;
  /** Returns the fields that are not empty. */
  const query = () => Object.fromEntries(Object.entries(valuesOf(element)).filter(([, value]) => value !== ""));
  /** @param {Event} event */
  function schedule(event) {
    event.preventDefault();
    clearTimeout(timer);
    timer = setTimeout(() => {
      if (signal.aborted) return;
      rememberParams(valuesOf(element));
      changed();
    }, TYPING_PAUSE_MS);
  }
  const element = h("form", { class: "filters", role: "search", oninput: schedule, onsubmit: schedule }, fields);
  /** Lists the fields that are not empty, in the words of the form. */
  const describe = () =>
    [...element.querySelectorAll("input"), ...element.querySelectorAll("select")]
      .filter((control) => control.value !== "")
      .map((control) => {
        const value = control instanceof HTMLSelectElement ? control.selectedOptions[0].text : control.value;
        return `${control.labels?.[0].textContent}: ${value}`;
      })
      .join(" · ");
  return { element, query, describe };
}
