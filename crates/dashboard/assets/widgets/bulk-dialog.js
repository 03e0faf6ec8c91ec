// Acts on many objects: counts them, asks for confirmation, and shows the progress. Closing the dialog stops it.

import { messageOf, post } from "../api.js";
import { h, render } from "../dom.js";
import { count, plural } from "../format.js";
import { openDialog } from "./dialog.js";
import { chips, muted } from "./layout.js";
import { missingNotice, notice } from "./status.js";
import { toast } from "./toast.js";

const MAX_EXAMPLES = 10;

/**
 * @param {object} options
 * @param {string} options.verb Such as `Delete`.
 * @param {string} options.past Such as `Deleted`.
 * @param {string} options.noun What one object is called.
 * @param {string} options.target Which objects are affected.
 * @param {string} options.consequence
 * @param {string} options.path A route that returns an `Api.BulkResult`.
 * @param {import("../route.js").Query} options.query
 * @param {() => unknown} options.done
 */
export function confirmBulk({ verb, past, noun, target, consequence, path, query, done }) {
  const status = h("div", { class: "result", role: "status" });
  /** @type {() => Promise<boolean>} What the button does next. It returns whether to close the dialog. */
  let step = preview;

  /**
   * Requests one page after the other, and adds up the results until the end or the first error.
   * @param {boolean} confirm
   * @param {(total: number) => string} progress
   */
  async function walk(confirm, progress) {
    /** @type {Omit<Api.BulkResult, "confirmed"> & { error?: string }} */
    const sum = { count: 0, examples: [], missing: [], next: null };
    try {
      do {
        render(status, notice("info", progress(sum.count)));
        /** @type {Api.BulkResult} */
        const page = await post(path, undefined, { ...query, confirm: confirm || null, after: sum.next });
        sum.count += page.count;
        sum.examples = [...new Set([...sum.examples, ...page.examples])].slice(0, MAX_EXAMPLES);
        sum.missing.push(...page.missing.filter(({ name }) => !sum.missing.some((known) => known.name === name)));
        sum.next = page.next;
      } while (sum.next !== null && status.isConnected);
    } catch (error) {
      sum.error = messageOf(error);
    }
    return sum;
  }

  /**
   * @param {string} label
   * @param {typeof step} next
   * @param {import("../dom.js").Children} content
   */
  function offer(label, next, ...content) {
    step = next;
    render(dialog.confirmButton, label);
    render(status, content);
    return false;
  }

  async function preview() {
    const { count: total, examples, missing, error } = await walk(false, (sum) => `Counting… ${count(sum)} so far`);
    if (error) return offer("Count again", preview, notice("bad", error));
    if (total === 0)
      return offer("Count again", preview, notice("info", `No ${noun} matches.`), missingNotice(missing));
    const isExcerpt = examples.length > 0 && examples.length < total;
    const summary = [h("strong", {}, plural(total, noun)), isExcerpt && muted(", for example:")];
    return offer(
      `${verb} ${plural(total, noun)}`,
      () => perform(total),
      h("div", { class: "preview" }, h("p", {}, summary), examples.length > 0 && chips(examples)),
      missingNotice(missing),
    );
  }

  /** @param {number} expected */
  async function perform(expected) {
    const {
      count: total,
      missing,
      next,
      error,
    } = await walk(true, (sum) => `${past} ${count(sum)} of ${count(expected)}…`);
    done();
    const outcome = `${past} ${error ? "at least " : ""}${plural(total, noun)}.`;
    if (!error && next === null && missing.length === 0) {
      toast(outcome);
      return true;
    }
    const partial = `${outcome} Others may remain.`;
    if (!status.isConnected) toast(partial, "warn");
    return offer("Count again", preview, notice(error ? "bad" : "warn", partial, error), missingNotice(missing));
  }

  const dialog = openDialog({
    title: `${verb} ${noun}s?`,
    body: [h("p", { class: "target" }, target), h("p", {}, consequence), status],
    confirm: verb,
    danger: true,
    submit: () => step(),
  });
  dialog.form.requestSubmit();
}
