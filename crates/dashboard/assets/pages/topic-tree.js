// The tree of live, retained and stored topics with their last values. Only the branches that are open are built.

import { messageOf } from "../api.js";
import { h, render } from "../dom.js";
import { ago, bytes, count } from "../format.js";
import { later, supersedes } from "../live-topics.js";
import { throttle } from "../throttle.js";
import { button } from "../widgets/form.js";
import { icon } from "../widgets/icons.js";
import { empty, muted, region } from "../widgets/layout.js";
import { payloadPreview } from "../widgets/payload.js";
import { notice } from "../widgets/status.js";
import { toast } from "../widgets/toast.js";
import { retainedLevels, retainedValues } from "./topic-retained.js";
import { MAX_MATCHES, StreamSearch, TopicSearch } from "./topic-search.js";
import { watch } from "./topic-watch.js";

/** @import { Child } from "../dom.js" */
/** @import { LiveMessage } from "../live-topics.js" */
/** @import { Parent } from "./topic-retained.js" */
/**
 * A live topic, a retained one from a search, or one that only a stream has.
 * @typedef {{ topic: string, retained?: Api.RetainedRow, isStored?: boolean }} Leaf
 */
/** @typedef {Api.TopicLevel & { leaves: Leaf[], live: number, stored: number }} Branch With what is below it. */

const ROWS_PER_PAGE = 100;
const MAX_ROWS = 1000;
/** Deeper branches open only with a click or a link. */
const MAX_OPENED_DEPTH = 16;
const MAX_REVEALED_DEPTH = 64;

const collator = new Intl.Collator("en", { numeric: true });
const report = (/** @type {unknown} */ error) => toast(messageOf(error), "bad");

/** @param {string} topic */
function ancestorsOf(topic) {
  const names = topic.split("/", MAX_REVEALED_DEPTH);
  return names.slice(1).map((_, index) => names.slice(0, index + 1).join("/"));
}

/**
 * Merges a level of retained messages with the leaves below the same parent.
 * @param {Parent} under
 * @param {Api.TopicLevel[]} levels
 * @param {Leaf[]} leaves
 */
function branchesOf(under, levels, leaves) {
  const prefix = under === null ? "" : `${under}/`;
  /** @type {Map<string, Branch>} */
  const branches = new Map(levels.map((level) => [level.name, { ...level, leaves: [], live: 0, stored: 0 }]));
  const blank = { message: null, descendants: 0, descendants_exact: true, live: 0, stored: 0 };
  for (const leaf of leaves) {
    const [name] = leaf.topic.slice(prefix.length).split("/", 1);
    /** @type {Branch} */
    const branch = branches.get(name) ?? { ...blank, name, topic: prefix + name, leaves: [] };
    branches.set(name, branch);
    if (leaf.topic === branch.topic) {
      branch.message ??= leaf.retained ?? null;
    } else {
      branch.leaves.push(leaf);
      branch[leaf.retained ? "descendants" : leaf.isStored ? "stored" : "live"] += 1;
    }
  }
  return [...branches.values()].sort((a, b) => collator.compare(a.name, b.name) || (a.name < b.name ? -1 : 1));
}

/** @param {Branch} branch */
const totals = ({ live, stored, descendants, descendants_exact: isExact }) =>
  [
    live > 0 && `${count(live)} live`,
    descendants > 0 && `${count(descendants)}${isExact ? "" : "+"} retained`,
    stored > 0 && `${count(stored)} stored`,
  ]
    .filter(Boolean)
    .join(" · ");

/**
 * @param {(topic: string, stream?: string) => Promise<unknown>} onSelect
 * @param {AbortSignal} signal
 */
export function topicTree(onSelect, signal) {
  const element = region();
  element.classList.add("tree");
  const retained = retainedLevels(draw, (under) => revealed.get(under));
  const drawSoon = throttle(draw, signal);
  const values = retainedValues(drawSoon, signal);
  /** @type {Set<string>} */
  const open = new Set();
  /** @type {Map<Parent, string>} Each step of the path to a linked topic. Its rows are exempt from the limits. */
  let revealed = new Map();
  /** Whether the tree has yet to scroll to the selected topic. */
  let mustScroll = false;
  /** @type {Map<string, boolean>} The branches that the user has opened or closed during a search. */
  const openInSearch = new Map();
  /** @type {Map<Parent, number>} */
  const rowLimits = new Map();
  /** @type {TopicSearch | null} */
  let search = null;
  /** @type {StreamSearch | null} */
  let streamSearch = null;
  let leaveSearch = new AbortController();
  /** @type {LiveMessage | undefined} The newest message of the selected topic in its stream. */
  let selectedStored;
  /** @type {Branch[]} The rows of the current drawing. */
  let drawn = [];

  const isOpen = (/** @type {string} */ topic) =>
    search ? (openInSearch.get(topic) ?? topic.split("/").length < MAX_OPENED_DEPTH) : open.has(topic);
  const storedOf = (/** @type {string} */ topic) =>
    selectedStored?.topic === topic ? selectedStored : streamSearch?.found.get(topic);
  const latestOf = (/** @type {string} */ topic) => later(watch.live.latest(topic), storedOf(topic));
  const showsRetained = (/** @type {Api.RetainedRow} */ message) => supersedes(message, latestOf(message.topic));

  /** Opens the branches above the selected topic. */
  function reveal() {
    const topic = watch.live.selected;
    if (!topic || /[+#]/.test(topic)) return;
    const ancestors = ancestorsOf(topic);
    for (const ancestor of ancestors) open.add(ancestor);
    revealed = new Map([...ancestors, topic].map((child, depth) => [ancestors[depth - 1] ?? null, child]));
    retained.levels.clear();
    mustScroll = true;
  }

  /** Scrolls only the tree, and not the page, once the rows above the selected one are there. */
  function scrollToSelected() {
    const selected = element.querySelector("[aria-current]");
    if (!selected || ![...revealed.keys()].every((under) => retained.levels.has(under))) return;
    mustScroll = false;
    const offset = selected.getBoundingClientRect().top - element.getBoundingClientRect().top;
    element.scrollTop += offset - element.clientHeight / 2;
  }

  /** @param {string} topic */
  function toggle(topic) {
    if (search) {
      openInSearch.set(topic, !isOpen(topic));
    } else if (open.has(topic)) {
      for (const other of open) if (other === topic || other.startsWith(`${topic}/`)) open.delete(other);
    } else {
      open.add(topic);
      retained.load(topic).catch(report);
    }
    draw();
  }

  /** @param {Branch} branch */
  function lastValue({ topic, message }) {
    if (!message || !showsRetained(message)) return payloadPreview(latestOf(topic)?.payload);
    return payloadPreview(values.get(topic)) ?? h("small", {}, `(${bytes(message.size)})`);
  }

  /** @param {Branch} branch */
  function row(branch) {
    drawn.push(branch);
    const { name, topic, message } = branch;
    const below = totals(branch);
    const storedMs = !watch.live.topics.has(topic) && storedOf(topic)?.atMs;
    const source = message && showsRetained(message) ? "retained" : storedMs ? `stored ${ago(storedMs)}` : "";
    const isSelected = topic === watch.live.selected;
    function choose() {
      mustScroll = false;
      onSelect(topic, streamSearch?.formerStream(topic)).catch(report);
      if (below && (isSelected || !isOpen(topic))) toggle(topic);
      else draw();
    }
    const expander = { "aria-expanded": `${isOpen(topic)}`, "aria-label": `Topics below ${topic}` };
    return h(
      "li",
      { "data-key": topic },
      h(
        "div",
        { class: "branch" },
        below && h("button", { type: "button", ...expander, onclick: () => toggle(topic) }, icon("right")),
        h(
          "button",
          {
            type: "button",
            class: "level",
            "data-key": "level",
            "aria-current": isSelected && "true",
            onclick: choose,
          },
          h("span", { class: "name" }, name || muted("(empty level)")),
          lastValue(branch),
          h("span", { class: "count" }, below || source || (message && "retained")),
        ),
      ),
      below && isOpen(topic) && list(topic, branch.leaves),
    );
  }

  /**
   * @param {Parent} under
   * @param {Leaf[]} leaves
   * @returns {Child}
   */
  function list(under, leaves) {
    const level = search ? undefined : retained.levels.get(under);
    const branches = branchesOf(under, level?.items ?? [], leaves);
    const limit = rowLimits.get(under) ?? ROWS_PER_PAGE;
    function extend() {
      rowLimits.set(under, limit + ROWS_PER_PAGE);
      if (level?.next) retained.load(under, level).catch(report);
      draw();
    }
    return h(
      "ul",
      {},
      branches.map(
        (branch, index) =>
          ((index < limit && drawn.length < MAX_ROWS) || branch.topic === revealed.get(under)) && row(branch),
      ),
      !search && !level && h("li", {}, muted("Loading…")),
      (branches.length > limit || level?.next) && drawn.length < MAX_ROWS && h("li", {}, button("Load more", extend)),
    );
  }

  function draw() {
    const live = [...watch.live.topics.keys()].filter((topic) => search?.matches(topic) ?? true);
    const found = search?.retained.map((message) => ({ topic: message.topic, retained: message })) ?? [];
    const isRetained = new Set(found.map(({ topic }) => topic));
    const inStreams = new Set(streamSearch?.found.keys());
    if (selectedStored) inStreams.add(selectedStored.topic);
    const stored = [...inStreams]
      .filter((topic) => !watch.live.topics.has(topic) && !isRetained.has(topic) && (search?.matches(topic) ?? true))
      .map((topic) => ({ topic, isStored: true }));
    drawn = [];
    const rows = list(null, [...live.map((topic) => ({ topic })), ...found, ...stored]);
    const isLoaded = search ? ![search.state, streamSearch?.state].includes("searching") : retained.levels.has(null);
    const hint = "A topic appears here when a message is published or retained. Search also finds those in streams.";
    const nothing = search
      ? empty("search", "No topic matches")
      : empty("topics", "No topics yet", hint);
    render(
      element,
      search?.state === "limited" &&
        notice("info", `The search stopped at ${count(MAX_MATCHES)} retained topics.`, "Narrow it to see others."),
      streamSearch?.state === "limited" &&
        notice("info", `The search stopped at ${count(MAX_MATCHES)} stored topics.`, "Narrow it to see others."),
      [...(streamSearch?.errors ?? [])].map(([name, error]) =>
        notice("warn", `The stream ${name} was not searched.`, [error]),
      ),
      drawn.length === 0 && isLoaded ? nothing : h("div", { "data-key": "rows" }, rows),
      search && !isLoaded && muted("Loading…"),
      drawn.length >= MAX_ROWS &&
        notice("info", `Only ${count(MAX_ROWS)} rows are shown.`, "Close a branch, or narrow the search."),
    );
    if (mustScroll && !search) scrollToSelected();
    values.want(drawn.flatMap(({ message }) => (message && showsRetained(message) ? [message] : [])));
  }

  async function refresh() {
    values.renewAllowance();
    const current = search;
    const isWanted = () => search === current && !signal.aborted;
    await Promise.all([current ? current.refresh(isWanted, draw) : retained.refresh(open), streamSearch?.refresh()]);
    draw();
  }

  reveal();
  return {
    element,
    draw,
    refresh,
    /** @param {LiveMessage | undefined} message The newest stored message of the selected topic. */
    showStored(message) {
      if (message !== selectedStored) drawSoon();
      selectedStored = message;
    },
    /** @param {string} text The new search, which the next refresh performs. An empty one shows all topics. */
    setSearch(text) {
      if (search && !text) reveal();
      search = text ? new TopicSearch(text) : null;
      leaveSearch.abort();
      leaveSearch = new AbortController();
      streamSearch = text ? new StreamSearch(text, AbortSignal.any([signal, leaveSearch.signal]), drawSoon) : null;
      openInSearch.clear();
    },
  };
}
