// The Topics page: a tree of live and retained topics, the details of the selected one, and a form to publish.

import { post } from "../api.js";
import { h, render } from "../dom.js";
import { rememberParams } from "../route.js";
import { can } from "../session.js";
import { throttle } from "../throttle.js";
import { filterBar } from "../widgets/filter-bar.js";
import { button, checkbox, field, form, input, row, select, submitButton, textarea } from "../widgets/form.js";
import { card, empty, heading, padded, stack } from "../widgets/layout.js";
import { toast } from "../widgets/toast.js";
import { topicDetail } from "./topic-detail.js";
import { deleteByFilter } from "./topic-message.js";
import { topicTree } from "./topic-tree.js";
import { watch } from "./topic-watch.js";

const NO_MATCHING_SUBSCRIBERS = 0x10;

/**
 * @param {import("../widgets/layout.js").Context} context
 * @returns {import("../widgets/layout.js").Page}
 */
export function topicsPage({ params, signal, refresh }) {
  const [status, pane] = [h("div", { class: "watch" }), h("div", { class: "topic" })];
  // The link in the navigation has no parameters, and continues the latest watch.
  const initialFilter = params.get("filter") || (params.size === 0 ? watch.filter : "#");
  if (initialFilter !== "#") rememberParams({ filter: initialFilter });
  const filter = input("filter", { required: true, value: initialFilter });
  const search = input("search", {
    type: "search",
    placeholder: "Part of a topic, or a filter",
    value: params.get("search"),
  });
  const publisher = publishCard(reload);
  /** @type {ReturnType<typeof topicDetail> | null} */
  let detail = null;
  let leaveTopic = new AbortController();

  /** @param {string | null} topic */
  function show(topic) {
    publisher.suggest(topic ?? "");
    watch.live.selected = topic;
    leaveTopic.abort();
    leaveTopic = new AbortController();
    const stop = AbortSignal.any([signal, leaveTopic.signal]);
    tree.showStored(undefined);
    detail = topic ? topicDetail(topic, stop, { watchOnly, reload, foundStored: tree.showStored }) : null;
    const hint = "Select one to see its value, history and subscribers.";
    pane.replaceChildren(detail?.element ?? card({}, empty("message", "No topic is selected", hint)));
    detail?.draw();
  }

  /** @param {string} chosen */
  function watchOnly(chosen) {
    filter.value = chosen;
    rememberParams({ filter: chosen });
    watch.reset(chosen);
    watch.attend();
    draw();
  }

  function reload() {
    tree.setSearch(search.value);
    return refresh();
  }

  function draw() {
    render(status, watch.view());
    tree.draw();
    detail?.draw();
  }

  if (filter.value !== watch.filter) watch.reset(filter.value);
  watch.changed = throttle(draw, signal);
  watch.live.selected = params.get("topic");
  const tree = topicTree(async (topic, stream = "") => {
    rememberParams({ topic, stream });
    show(topic);
    await detail?.refresh();
  }, signal);
  show(params.get("topic"));
  tree.setSearch(search.value);
  draw();

  const clear = () => deleteByFilter(watch.live.selected === null ? "" : `${watch.live.selected}/#`, reload);
  const watchForm = form(
    () => watchOnly(filter.value),
    row(field("Live topic filter", filter), h("button", { class: "button" }, "Watch")),
  );
  const controls = h(
    "div",
    { class: "topic-controls" },
    filterBar(field("Search", search), signal, reload).element,
    watchForm,
  );
  return {
    element: stack(
      heading(
        "Topics",
        "Retained messages, and the live messages that a subscriber would receive",
        can("operate") && button("Delete retained…", clear, { kind: "danger" }),
      ),
      h(
        "div",
        { class: "explorer" },
        card({}, controls, status, tree.element),
        stack(pane, can("operate") && publisher.element),
      ),
    ),
    refresh() {
      watch.attend();
      return Promise.all([tree.refresh(), detail?.refresh()]);
    },
    showCluster: ({ nodes }) => watch.include(nodes),
  };
}

/** @param {() => unknown} published */
function publishCard(published) {
  /** @param {import("../widgets/form.js").Values} values */
  async function publish({ topic, payload, qos, retain }) {
    /** @type {Api.Published} */
    const {
      results: [result],
    } = await post("publish", { topic, payload, qos: Number(qos), retain: Boolean(retain) });
    if (!result.accepted) throw new Error(`The message was rejected: ${result.reason}`);
    toast(result.reason_code === NO_MATCHING_SUBSCRIBERS ? "Published. No subscription matched." : "Published.");
    published();
  }
  const topic = input("topic", { required: true });
  const element = card(
    { title: "Publish a message" },
    padded(
      form(
        publish,
        [
          row(
            field("Topic", topic),
            field(
              "QoS",
              select(
                "qos",
                [
                  ["0", "0: at most once"],
                  ["1", "1: at least once"],
                  ["2", "2: exactly once"],
                ],
                "1",
              ),
            ),
          ),
          field("Payload", textarea("payload", "", { rows: 3 })),
        ],
        row(submitButton("Publish"), checkbox("retain", "Retain")),
      ),
    ),
  );
  return {
    element,
    /** @param {string} selected It is filled in unless the user has typed a topic. */
    suggest(selected) {
      topic.defaultValue = selected;
    },
  };
}
