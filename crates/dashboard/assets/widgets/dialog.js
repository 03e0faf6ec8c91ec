// Modal dialogs, and the confirmation of an action.

import { h } from "../dom.js";
import { button, form } from "./form.js";
import { actions } from "./layout.js";
import { toast } from "./toast.js";

/** @import { Child } from "../dom.js" */
/** @import { Values } from "./form.js" */

/**
 * Opens a dialog with a form. It closes when `submit` succeeds, unless that returns `false`.
 * @param {object} options
 * @param {string} options.title
 * @param {Child} options.body
 * @param {string} options.confirm The label of the submit button.
 * @param {boolean} [options.danger] Whether the action is destructive. The focus then starts on Cancel.
 * @param {boolean} [options.cancelable]
 * @param {(values: Values) => unknown} options.submit
 */
export function openDialog({ title, body, confirm, danger, cancelable = true, submit }) {
  const confirmButton = h("button", { class: danger ? "button primary danger" : "button primary" }, confirm);
  // The same button often shows a preview and then confirms it, which a double click or a held key must not skip.
  confirmButton.addEventListener("click", (event) => event.detail > 1 && event.preventDefault());
  const cancelButton = button("Cancel", () => dialog.close());
  cancelButton.autofocus = Boolean(danger);
  const element = form(
    async (values) => {
      if ((await submit(values)) !== false) dialog.close();
    },
    body,
    actions(cancelable && cancelButton, confirmButton),
  );
  element.addEventListener("keydown", (event) => event.key === "Enter" && event.repeat && event.preventDefault());
  /** @type {HTMLDialogElement} */
  const dialog = h("dialog", { "aria-label": title, onclose: () => dialog.remove() }, h("h2", {}, title), element);
  document.body.append(dialog);
  dialog.showModal();
  return { dialog, form: element, confirmButton, cancelButton };
}

/**
 * Asks before a destructive action, and names its target.
 * @param {object} options
 * @param {string} options.action The name of the action, such as `Delete session`.
 * @param {string} options.target
 * @param {Child} options.consequence
 * @param {() => Promise<string>} options.run Performs the action, and returns a sentence about the result.
 * @param {() => unknown} options.done
 */
export function confirmAction({ action, target, consequence, run, done }) {
  openDialog({
    title: `${action}?`,
    body: [h("p", { class: "target" }, target), h("p", {}, consequence)],
    confirm: action,
    danger: true,
    async submit() {
      toast(await run());
      done();
    },
  });
}
