// Shows a payload as text, JSON or hexadecimal, or how it differs from another one.

import { h, render } from "../dom.js";
import { actions, muted } from "./layout.js";

/** @typedef {"Text" | "JSON" | "Hex"} Format */

const MAX_PREVIEW_CHARACTERS = 120;
/** A larger payload is cut off until the user asks for more, because the browser can take seconds to lay it out. */
const MAX_SHOWN_BYTES = 64 * 1024;
const BYTES_PER_LINE = 16;
const MAX_INDENT = 20;

/** @param {Api.Payload} payload */
export const bytesOf = ({ text, base64 }) =>
  text == null ? Uint8Array.from(atob(base64 ?? ""), (byte) => byte.charCodeAt(0)) : new TextEncoder().encode(text);

/** @param {Uint8Array} bytes */
const hex = (bytes) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join(" ");

/** @param {Uint8Array} bytes */
function hexDump(bytes) {
  return Array.from({ length: Math.ceil(bytes.length / BYTES_PER_LINE) }, (_, line) => {
    const offset = line * BYTES_PER_LINE;
    return `${offset.toString(16).padStart(4, "0")}  ${hex(bytes.subarray(offset, offset + BYTES_PER_LINE))}`;
  }).join("\n");
}

/**
 * Indents JSON, or its beginning. It works on the tokens, because parsing would round large numbers and drop duplicate
 * keys.
 * @param {string} json
 */
function indent(json) {
  let depth = 0;
  const newLine = () => `\n${"  ".repeat(Math.min(depth, MAX_INDENT))}`;
  return json.replace(/"(?:[^"\\]|\\.)*"?|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
    if (token === "{" || token === "[") depth += 1;
    if (token === "}" || token === "]") depth -= 1;
    if (token === "{" || token === "[" || token === ",") return token + newLine();
    if (token === "}" || token === "]") return newLine() + token;
    return token === ":" ? ": " : token.trim();
  });
}

/**
 * Returns the formats that can show a payload, the most readable one first.
 * @param {Api.Payload} payload
 * @returns {Format[]}
 */
export function formatsOf({ text, truncated }) {
  if (text == null) return ["Hex"];
  try {
    // A truncated payload cannot be parsed, so its beginning decides.
    if (!truncated || !/^\s*(\{\s*"|\[\s*[-\d"[{])/.test(text)) JSON.parse(text);
    return ["JSON", "Text", "Hex"];
  } catch {
    return ["Text", "Hex"];
  }
}

/**
 * @param {Api.Payload} payload
 * @param {Format} format
 */
function formatted(payload, format, limit = MAX_SHOWN_BYTES) {
  const content = format === "Hex" ? bytesOf(payload) : (payload.text ?? "");
  const part = content.slice(0, limit);
  const text = typeof part !== "string" ? hexDump(part) : format === "JSON" ? indent(part) : part;
  const hasMore = part.length < content.length;
  return { text, hasMore, isCut: payload.truncated || hasMore };
}

/**
 * Keeps the meaning of line feeds and tabs. `h` makes all other control characters visible.
 * @param {string} text
 */
const multiline = (text) =>
  text.split(/([\n\t])/).map((piece, index) => (index % 2 ? document.createTextNode(piece) : piece));

/** @type {(label: string, content: import("../dom.js").Child) => HTMLElement} */
const box = (label, content) =>
  h("pre", { class: "payload", tabindex: 0, role: "group", "aria-label": label }, content);

/**
 * Returns the only content of an element, which it replaces when the user asks for more.
 * @param {Api.Payload} payload
 * @param {Format} format
 * @param {string} [label] The name for screen readers.
 * @returns {import("../dom.js").Child}
 */
export function payloadView(payload, format, label = "Payload", limit = MAX_SHOWN_BYTES) {
  const { text, hasMore, isCut } = formatted(payload, format, limit);
  /** @param {Event} event */
  function showMore({ currentTarget }) {
    const parent = currentTarget instanceof Element && currentTarget.closest(".actions")?.parentElement;
    if (parent) render(parent, payloadView(payload, format, label, 4 * limit));
  }
  const more = hasMore && h("button", { type: "button", class: "link", onclick: showMore }, "Show more");
  return [box(label, multiline(text)), isCut && actions(muted("Only the beginning of the payload is shown."), more)];
}

/**
 * Marks the lines that differ. Lines are paired by their position, counted from the end for the common ending.
 * @param {Api.Payload} previous
 * @param {Api.Payload} current
 */
export function changesView(previous, current) {
  const both = [previous, current].map((payload) => formatted(payload, formatsOf(payload)[0]));
  const [before, after] = both.map(({ text }) => text.split("\n"));
  const ending = [];
  while (after.length > 0 && before.at(-1) === after.at(-1)) {
    before.pop();
    ending.push(after.pop());
  }
  /** @type {(tag: "span" | "del" | "ins", sign: string, text: string | undefined) => HTMLElement | false} */
  const line = (tag, sign, text) => text !== undefined && h(tag, {}, multiline(`${sign} ${text}\n`));
  const lines = Array.from({ length: Math.max(before.length, after.length) }, (_, index) =>
    before[index] === after[index]
      ? line("span", " ", after[index])
      : [line("del", "-", before[index]), line("ins", "+", after[index])],
  );
  return [
    box("Changes", [lines, ending.reverse().map((text) => line("span", " ", text))]),
    both.some(({ isCut }) => isCut) && muted("Only the beginnings of the payloads are compared."),
  ];
}

/**
 * Shows the beginning of a payload in one line.
 * @param {Api.Payload | null | undefined} payload
 */
export function payloadPreview(payload) {
  if (!payload) return null;
  const text =
    payload.text ?? hex(bytesOf({ ...payload, base64: payload.base64?.slice(0, 4 * MAX_PREVIEW_CHARACTERS) ?? null }));
  if (text === "") return muted("Empty");
  const isCut = payload.truncated || text.length > MAX_PREVIEW_CHARACTERS;
  return h(
    "code",
    { class: "one-line", title: text.slice(0, 1000) },
    payload.text == null && muted("hex "),
    text.slice(0, MAX_PREVIEW_CHARACTERS),
    isCut && "…",
  );
}
