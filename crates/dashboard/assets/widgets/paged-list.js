// A list that is read with a cursor, and extended with a "Load more" button.

import { messageOf } from "../api.js";
import { h, render } from "../dom.js";
import { plural } from "../format.js";
import { button } from "./form.js";
import { empty, region } from "./layout.js";
import { toast } from "./toast.js";

/** @import { Child } from "../dom.js" */
/**
 * @template T
 * @typedef {{ items: T[], next?: string | null, version?: number }} Page
 */

/** A longer list is not refreshed automatically, because each page costs a request. */
const MAX_REFRESHED_PAGES = 5;
/** A selective filter can give empty pages. This many are skipped before the user has to ask for more. */
const MAX_EMPTY_PAGES = 10;

/**
 * @template T
 * @param {object} options
 * @param {string} options.noun What one item is called.
 * @param {(after: string | null) => Promise<Page<T>>} options.read
 * @param {(items: T[], version: number | undefined) => Child} options.view
 * @param {() => Child} options.whenEmpty
 * @param {boolean} [options.updates] Whether its owner refreshes it regularly.
 */
export function pagedList({ noun, read, view, whenEmpty, updates = true }) {
  const element = region();
  /** @type {Page<T>[]} */
  let pages = [];
  /** Identifies the latest read, so that a slower, earlier one cannot overwrite its result. */
  let generation = 0;
  let reading = false;

  /**
   * Appends at least `wanted` pages to `kept`, unless the list ends.
   * @param {Page<T>[]} kept
   * @param {number} wanted
   */
  async function load(kept, wanted) {
    const own = ++generation;
    /** @type {Page<T>[]} */
    const added = [];
    const searching = () => added.length < MAX_EMPTY_PAGES && added.every((page) => page.items.length === 0);
    let after = kept.at(-1)?.next ?? null;
    reading = true;
    try {
      do {
        const page = await read(after);
        if (own !== generation) return;
        added.push(page);
        after = page.next ?? null;
      } while (after !== null && (added.length < wanted || searching()));
    } finally {
      if (own === generation) reading = false;
    }
    pages = [...kept, ...added];
    draw();
  }

  const report = (/** @type {unknown} */ error) => toast(messageOf(error), "bad");
  const reload = () => load([], pages.length).catch(report);

  function draw() {
    const items = pages.flatMap((page) => page.items);
    const hasMore = pages.at(-1)?.next != null;
    const paused = updates && pages.length > MAX_REFRESHED_PAGES;
    const none = () =>
      hasMore ? empty("search", "No match so far", "Load more to continue the search.") : whenEmpty();
    render(
      element,
      items.length > 0 ? view(items, pages[0].version) : none(),
      (items.length > 0 || hasMore || paused) &&
        h(
          "div",
          { class: "card-footer" },
          h("span", {}, plural(items.length, noun), hasMore && " so far", paused && ". Automatic updates are paused."),
          paused && button("Update", reload),
          hasMore && button("Load more", () => load(pages, 1).catch(report)),
        ),
    );
  }

  return {
    element,
    /** Reads the visible pages again, unless there are many. */
    async refresh() {
      if (!reading && pages.length <= MAX_REFRESHED_PAGES) await load([], pages.length);
    },
    /** Reads the visible pages again after a change. */
    reload,
    /** Starts from the first page after the filter has changed. */
    restart() {
      pages = pages.slice(0, 1);
      return reload();
    },
  };
}
