// Runs one trace, and keeps its most recent records in time order.

import { Unreachable, hasStatus, messageOf, request } from "./api.js";

/** @import { Query } from "./route.js" */

/** Older records are discarded, and counted in `discarded`. */
export const MAX_RECORDS = 10_000;

export class TraceStream {
  /** @type {"starting" | "running" | "stopped" | "ended" | "failed"} */
  state = "starting";
  /** @type {Api.TraceRecord[]} */
  records = [];
  /** @type {string[]} The nodes that take part. */
  nodes = [];
  /** @type {Api.Missing[]} */
  missing = [];
  endsMs = 0;
  /** The records that the nodes omitted. */
  skipped = 0;
  discarded = 0;
  error = "";
  /** Whether the node rejected the conditions, so that it is useless to try again. */
  isInvalid = false;
  #abort = new AbortController();
  #consume;

  /** @param {(record: Api.TraceRecord) => void} [consume] Receives the records, which are then not kept here. */
  constructor(consume) {
    this.#consume = consume;
  }

  get active() {
    return this.state === "starting" || this.state === "running";
  }

  stop() {
    if (this.active) this.state = "stopped";
    this.#abort.abort();
  }

  /**
   * Reads the trace until it ends, and calls `changed` whenever something has arrived.
   * @param {Query} query
   * @param {() => void} changed
   */
  async run(query, changed) {
    try {
      const options = { query, accept: "application/x-ndjson", signal: this.#abort.signal };
      const response = await request("GET", "trace", options);
      const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
      let partialLine = "";
      while (this.active) {
        const chunk = await reader?.read().catch(() => undefined);
        if (!chunk || chunk.done) throw new Unreachable();
        const lines = (partialLine + chunk.value).split("\n");
        partialLine = lines.pop() ?? "";
        for (const line of lines) if (line) this.#accept(JSON.parse(line));
        this.#trim();
        changed();
      }
    } catch (error) {
      if (this.active) {
        this.state = "failed";
        this.error = messageOf(error);
        this.isInvalid = hasStatus(error, 400);
      }
    }
    this.stop();
    changed();
  }

  /** @param {Api.TraceItem} item */
  #accept(item) {
    switch (item.type) {
      case "started":
        this.state = "running";
        this.nodes = item.nodes;
        this.missing = item.missing;
        this.endsMs = item.ends_ms;
        break;
      case "record":
        if (this.#consume) return this.#consume(item);
        // The records of different nodes arrive slightly out of order.
        this.records.splice(this.records.findLastIndex((record) => record.at_us <= item.at_us) + 1, 0, item);
        break;
      case "skipped":
        this.skipped += item.count;
        break;
      case "lost":
        this.nodes = this.nodes.filter((name) => name !== item.name);
        this.missing.push(item);
        break;
      case "ended":
        this.state = "ended";
    }
  }

  #trim() {
    this.discarded += this.records.splice(0, Math.max(0, this.records.length - MAX_RECORDS)).length;
  }
}
