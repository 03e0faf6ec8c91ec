// The dialogs that create and edit a connector or a stream. An edit is reviewed before it is saved.

import { find, get, put } from "../api.js";
import { h, render } from "../dom.js";
import { openDialog } from "../widgets/dialog.js";
import { FieldError, field, input, row, select, toFieldError } from "../widgets/form.js";
import { code, muted } from "../widgets/layout.js";
import { notice } from "../widgets/status.js";
import { toast } from "../widgets/toast.js";
import { TYPES, definitionFields, isSame, parseConnector } from "./connector-fields.js";
import { lossesOf } from "./connector-losses.js";
import { hideSecrets, restoreSecrets } from "./connector-secrets.js";
import { pathOf } from "./connector-state.js";

/** @import { Definition } from "./connector-secrets.js" */

/** @param {string} type */
const nounOf = (type) => (type === "stream" ? "stream" : "connector");

/**
 * Stores a definition, and reports the result. Warnings stay until they are dismissed.
 * @param {Definition} definition
 * @param {(key: string) => string} fieldOf
 * @param {() => unknown} done
 */
async function store(definition, fieldOf, done) {
  /** @type {Api.ConnectorChange} */
  const { outcome, warnings } = await put(pathOf(definition.name), definition).catch((error) => {
    throw toFieldError(error, fieldOf);
  });
  const result = `The ${nounOf(definition.type)} was ${outcome === "created" ? "created" : "saved"}`;
  if (warnings.length === 0) {
    toast(`${result}.`);
    done();
    return;
  }
  const body = warnings.map((warning) => notice("warn", "Warning:", warning));
  const { dialog } = openDialog({ title: result, body, confirm: "Close", cancelable: false, submit() {} });
  const address = location.hash;
  // Leaving the page closes the dialog too.
  dialog.addEventListener("close", () => location.hash === address && done());
}

/**
 * @param {Definition} initial The first values of the form. Without a type, the user chooses one.
 * @param {(name: string) => unknown} done
 */
export function createConnector(initial, done) {
  const noun = nounOf(initial.type);
  /** @type {[string, string][]} */
  const types = Object.entries(TYPES).map(([type, { label }]) => [type, label]);
  const type = select("type", types, initial.type);
  /** @type {Map<string, ReturnType<typeof definitionFields>>} Each type keeps its input while another is shown. */
  const byType = new Map();
  const container = h("div");
  function showFields() {
    const fields = byType.get(type.value) ?? definitionFields({ ...initial, type: type.value });
    byType.set(type.value, fields);
    container.replaceChildren(fields.element);
    return fields;
  }
  let fields = showFields();
  type.addEventListener("change", () => (fields = showFields()));
  openDialog({
    title: `Create ${noun}`,
    body: [row(!initial.type && field("Type", type), field("Name", input("name", { value: initial.name }))), container],
    confirm: "Create",
    async submit(values) {
      const name = values.name.trim();
      if (!/^[\w-]{1,64}$/.test(name))
        throw new FieldError("name", "Expected 1 to 64 ASCII letters, digits, hyphens and underscores.");
      const definition = { ...fields.read(), name, type: type.value };
      // The same request would replace an existing connector.
      /** @type {Api.PageConnectorRow} */
      const { items } = await get("connectors");
      if (items.some((other) => other.name === name))
        throw new FieldError("name", "A connector or stream already has this name.");
      await store(definition, fields.fieldOf, () => done(name));
    },
  });
}

/**
 * @param {string} name
 * @returns {Promise<Api.ConnectorRow & { definition: Definition }>}
 */
async function readConnector(name) {
  const connector = await find(pathOf(name), {}, parseConnector);
  if (!connector) throw new Error("Somebody else has deleted it.");
  return connector;
}

/** @type {(before: Definition, after: Definition) => string[]} */
const changedKeys = (before, after) =>
  Object.keys({ ...before, ...after }).filter((key) => !isSame(before[key], after[key]));

/**
 * @param {Definition} before
 * @param {Definition} after
 * @param {import("./connector-losses.js").Losses} losses
 */
function describeChange(before, after, losses) {
  const [old, next] = [hideSecrets(before), hideSecrets(after)];
  const shown = (/** @type {unknown} */ value) =>
    value === undefined ? muted("not set") : code(JSON.stringify(value));
  const change = (/** @type {string} */ key) =>
    h("div", {}, h("strong", {}, `${key}: `), shown(old[key]), " → ", shown(next[key]));
  const warnings = Object.values(losses).map((loss) => notice("warn", "Warning:", [loss]));
  return [
    h("div", { class: "preview" }, changedKeys(before, after).map(change)),
    warnings.length > 0 ? warnings : notice("ok", "This removes none of the messages that it has now."),
  ];
}

/**
 * @param {string} name
 * @param {() => unknown} done
 */
export async function editConnector(name, done) {
  const { type, definition: stored } = await readConnector(name);
  const fields = definitionFields(hideSecrets(stored));
  const preview = h("div", { class: "result", role: "status" });
  /** @type {{ definition: Definition, causes: string[] } | null} What the preview shows. */
  let reviewed = null;

  /**
   * @param {typeof reviewed} next
   * @param {import("../dom.js").Child} [content]
   */
  function offer(next, content) {
    reviewed = next;
    render(preview, content);
    render(confirmButton, next ? "Save" : "Review");
    confirmButton.classList.toggle("danger", Boolean(next?.causes.length));
    if (content) confirmButton.scrollIntoView({ block: "nearest" });
    return false;
  }

  async function submit() {
    const definition = restoreSecrets({ ...fields.read(), name, type }, stored, fields.fieldOf);
    // The API has no conditional update, so this is checked again immediately before saving.
    const current = await readConnector(name);
    const conflicts = changedKeys(stored, current.definition);
    if (conflicts.length > 0)
      throw new Error(
        `Somebody else has changed \`${conflicts.join("`, `")}\` meanwhile, so nothing was saved. Cancel, and edit it again.`,
      );
    if (changedKeys(stored, definition).length === 0) return offer(null, notice("info", "This would change nothing."));
    const losses = await lossesOf(current, definition).catch((error) => {
      throw error instanceof FieldError ? new FieldError(fields.fieldOf(error.field), error.message) : error;
    });
    if (!dialog.open) return false;
    const causes = Object.keys(losses);
    // Messages that have arrived since the review can be a loss that it did not show.
    if (!isSame(reviewed?.definition, definition) || causes.some((cause) => !reviewed?.causes.includes(cause)))
      return offer({ definition, causes }, describeChange(stored, definition, losses));
    await store(definition, fields.fieldOf, done);
    return true;
  }

  const { dialog, form, confirmButton } = openDialog({
    title: `Edit ${nounOf(type)}`,
    body: [h("p", { class: "target" }, name), fields.element, preview],
    confirm: "Review",
    submit: () =>
      submit().catch((error) => {
        offer(null);
        throw error;
      }),
  });
  form.addEventListener("input", () => offer(null));
}
