// Writes messages as CSV (RFC 4180) that is safe to open in a spreadsheet.

import { preciseDateTime } from "./format.js";
import { numbersIn } from "./readings.js";

/** @import { LiveMessage } from "./live-topics.js" */

/** Without it, Excel does not read the file as UTF-8. */
const BYTE_ORDER_MARK = "\uFEFF";
/** Depending on its locale, a spreadsheet splits at `;` or tabs, and then ignores the quotes around a cell. */
const POSSIBLE_CELL = /[^;\t\r\n]+/g;
/** It includes the full-width signs. Spreadsheets can skip the characters before the sign. */
const FORMULA = /^[\s\p{Cc}\p{Cf}"]*[-=+@＝＋－＠]/u;
const NUMBER = /^ *[-+]?(\d+(\.\d*)?|\.\d+)(e[-+]?\d+)?,? *$/i;

/**
 * Puts an apostrophe before anything that a spreadsheet could evaluate, and quotes the result if necessary.
 * @param {string | number | boolean | undefined} value
 */
function cell(value = "") {
  if (typeof value !== "string") return `${value}`;
  const text = value.replace(POSSIBLE_CELL, (part) => (FORMULA.test(part) && !NUMBER.test(part) ? `'${part}` : part));
  return /[",;\t\r\n]/.test(text) ? `"${text.replaceAll('"', '""')}"` : text;
}

/** @param {Parameters<typeof cell>[0][]} values */
const line = (values) => `${values.map((value) => cell(value)).join(",")}\r\n`;

/**
 * Formats the time that the page shows, with its offset from UTC.
 * @param {number} ms
 */
function timestamp(ms) {
  const minutes = -new Date(ms).getTimezoneOffset();
  const offset = [Math.abs(minutes) / 60, Math.abs(minutes) % 60].map((part) => `${Math.floor(part)}`.padStart(2, "0"));
  return `${preciseDateTime(Math.floor(ms)).replace(" ", "T")}${minutes < 0 ? "-" : "+"}${offset.join(":")}`;
}

export class MessageCsv {
  messages = 0;
  /** @type {Blob[]} The browser can move these to disk, unlike strings. */
  #parts;
  #paths;

  /** @param {string[]} paths The fields that get a column. */
  constructor(paths) {
    this.#paths = paths;
    const fields = paths.map((path) => (path ? `payload.${path}` : "value"));
    const header = ["time", "topic", ...fields, "publisher", "qos", "retain", "encoding", "truncated", "payload"];
    this.#parts = [new Blob([BYTE_ORDER_MARK, line(header)])];
  }

  /** @param {LiveMessage[]} messages */
  add(messages) {
    const lines = messages.map(({ atMs, topic, publisher, qos, retain, payload }) => {
      const numbers = numbersIn(payload);
      const fields = this.#paths.map((path) => numbers.get(path));
      const [encoding, content] = payload.text == null ? ["base64", payload.base64 ?? ""] : ["text", payload.text];
      return line([timestamp(atMs), topic, ...fields, publisher, qos, retain, encoding, payload.truncated, content]);
    });
    this.#parts.push(new Blob([lines.join("")]));
    this.messages += messages.length;
  }

  toBlob() {
    return new Blob(this.#parts, { type: "text/csv" });
  }
}
