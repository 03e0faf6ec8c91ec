// The building blocks of a page: headings, cards, figures and empty states.

import { h } from "../dom.js";
import { UNKNOWN } from "../format.js";
import { href } from "../route.js";
import { icon } from "./icons.js";

/** @import { Child, Children } from "../dom.js" */

/**
 * @typedef {object} Context
 * @property {URLSearchParams} params The parameters in the address.
 * @property {AbortSignal} signal Aborted when the user leaves the page.
 * @property {() => Promise<void>} refresh Updates the page now, for example after a change.
 */

/**
 * @typedef {object} Page
 * @property {HTMLElement} element
 * @property {() => Promise<unknown>} [refresh] Reads and shows the current data. It is called every few seconds.
 * @property {(cluster: Api.ClusterReport) => void} [showCluster] Receives each new report about the cluster.
 */

/** @param {Children} children */
export const stack = (...children) => h("div", { class: "stack" }, children);

/** @param {Children} children */
export const columns = (...children) => h("div", { class: "columns" }, children);

/** @param {Children} children */
export const actions = (...children) => h("div", { class: "actions" }, children);

/**
 * @param {Child} title
 * @param {Child} [description]
 * @param {Children} tools
 */
export const heading = (title, description, ...tools) =>
  h(
    "div",
    { class: "heading" },
    h("div", {}, h("h1", {}, title), description && h("p", {}, description)),
    actions(tools),
  );

/**
 * @param {{ title?: string, hint?: Child, tools?: Child, key?: string, bounded?: boolean }} options With `bounded`, a
 *   long table scrolls inside the card.
 * @param {Children} children
 */
export const card = ({ title, hint, tools, key, bounded }, ...children) =>
  h(
    "section",
    { class: bounded ? "card bounded" : "card", "data-key": key },
    title &&
      h(
        "div",
        { class: "card-header" },
        h("div", {}, h("h2", {}, title), hint && h("p", {}, hint)),
        tools && actions(tools),
      ),
    children,
  );

/** @param {Children} children */
export const padded = (...children) => h("div", { class: "padded" }, children);

/** Creates a container for `render`, which says that it is loading until then. */
export const region = () => h("div", { class: "region" }, h("p", { class: "loading" }, "Loading…"));

/**
 * @param {import("./icons.js").IconName} symbol
 * @param {string} title
 * @param {Child} [text]
 * @param {Child} [action]
 */
export const empty = (symbol, title, text, action) =>
  h("div", { class: "empty" }, icon(symbol), h("strong", {}, title), text && h("p", {}, text), action);

/** @typedef {{ label: string, value: string, unit?: string, note: Child, alert?: boolean }} Figure */

/** @param {Figure[]} list */
export const figures = (list) =>
  h(
    "dl",
    { class: "figures" },
    list.map(({ label, value, unit, note, alert }) =>
      h(
        "div",
        { class: alert ? "figure alert" : "figure" },
        h("dt", {}, label, alert && icon("warn")),
        h("dd", { class: "value" }, value, unit && value !== UNKNOWN && h("small", {}, unit)),
        h("dd", { class: "note" }, note),
      ),
    ),
  );

/**
 * Lists named values, and omits those that are absent.
 * @param {[string, Child][]} pairs
 */
export const facts = (pairs) =>
  h(
    "dl",
    { class: "facts" },
    pairs.map(([name, value]) => value && h("div", {}, h("dt", {}, name), h("dd", {}, value))),
  );

/** @param {Child} text A topic, an ID or other literal text. */
export const code = (text) => h("code", {}, text);

/** @param {Child} text */
export const muted = (text) => h("span", { class: "muted" }, text);

/** @param {string[]} names */
export const chips = (names) =>
  h(
    "span",
    { class: "chips" },
    names.map((name) => h("code", { class: "chip" }, name)),
  );

/** @param {string | null | undefined} id */
export const clientLink = (id) => (id ? h("a", { class: "name", href: href("client", { id }) }, id) : UNKNOWN);

/**
 * Links to the publisher of a traced message, or names the node if it is one of its `$SYS` values.
 * @param {string | undefined} publisher
 * @param {string} node
 */
export const publisherLink = (publisher, node) => (publisher === "$SYS" ? muted(node) : clientLink(publisher));

/**
 * @param {string} current
 * @param {[page: string, label: string][]} pages
 */
export const tabs = (current, pages) =>
  h(
    "nav",
    { class: "tabs", "aria-label": "Tabs" },
    pages.map(([page, label]) => h("a", { href: href(page), "aria-current": page === current && "page" }, label)),
  );
