// The clients that read streams over MQTT, and how far behind they are.

import { h } from "../dom.js";
import { count, duration } from "../format.js";
import { href } from "../route.js";
import { card, clientLink, code, empty, muted } from "../widgets/layout.js";
import { table } from "../widgets/table.js";

/** The API lists this many readers of a stream. */
const MAX_LISTED = 100;
const HINT = "The lag counts the stream's messages of any topic that a reader has not passed";

/** @type {(connector: Api.ConnectorRow) => Api.StreamReader[]} */
export const activeReaders = ({ stream_readers: readers = [] }) => readers;

/** @type {import("../widgets/table.js").Column<Api.StreamReader>[]} */
const LAG_COLUMNS = [
  ["Lag", ({ lag_messages: lag }) => (lag > 0 ? h("strong", {}, count(lag)) : muted("0")), "number"],
  ["Behind", (reader) => (reader.lag_messages > 0 ? duration(reader.lag_ms ?? 0) : muted("Up to date")), "number"],
  ["Filter", ({ filter }) => code(filter), "literal"],
];

/**
 * The card on the page of a stream.
 * @param {Api.ConnectorRow} stream
 */
export function readerCard(stream) {
  const readers = activeReaders(stream);
  const hint = readers.length < MAX_LISTED ? HINT : `The ${MAX_LISTED} that are furthest behind. ${HINT}`;
  return (
    readers.length > 0 &&
    card(
      { key: "readers", bounded: true, title: "Readers", hint },
      table("Readers", readers, [
        ["Client", (reader) => clientLink(reader.client_id), "literal"],
        ...LAG_COLUMNS,
        ["Node", ({ node }) => node.name],
      ]),
    )
  );
}

/**
 * Returns the names of the streams that a client reads.
 * @param {Api.ClientDetail} client
 */
export const streamsReadBy = ({ subscriptions }) => [
  ...new Set(subscriptions.flatMap(({ filter }) => /^\$SYS\/stream\/([\w-]+)\//.exec(filter)?.[1] ?? [])),
];

/**
 * The card on the page of a client that reads streams.
 * @param {string} id
 * @param {Api.ConnectorRow[]} streams
 */
export function readingCard(id, streams) {
  const own = (/** @type {Api.ConnectorRow} */ stream) => activeReaders(stream).filter((it) => it.client_id === id);
  const link = (/** @type {string} */ name) => h("a", { class: "name", href: href("connector", { name }) }, name);
  const readers = streams.flatMap(own);
  const unlisted = streams.filter((stream) => own(stream).length === 0);
  return card(
    { title: "Streams", hint: HINT },
    readers.length > 0 &&
      table("Streams", readers, [["Stream", ({ stream }) => link(stream), "literal"], ...LAG_COLUMNS]),
    unlisted.map((stream) =>
      empty("info", "The lag is unknown", [
        "It reads ",
        link(stream.name),
        activeReaders(stream).length < MAX_LISTED
          ? ", but its node has not reported a position."
          : `, and is not among the ${MAX_LISTED} readers that are furthest behind.`,
      ]),
    ),
  );
}
