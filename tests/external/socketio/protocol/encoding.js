// How packets of Engine.IO are written, in frames of a WebSocket and in bodies of HTTP. Knows no connection.
//
// A packet is a text that begins with its type ("4hello", "2probe"), or the bytes of a binary message.

import assert from "node:assert/strict";

const SEPARATOR = "\x1e";
const MESSAGE = 4;

const bytes = (packet) => packet instanceof Uint8Array;
const base64 = (packet) => Buffer.from(packet).toString("base64");

/** Engine.IO 4. */
const four = {
  toFrame: (packet) => packet,
  fromFrame: (data, binary) => (binary ? new Uint8Array(data) : data.toString()),
  toBody: (packets) => packets.map((packet) => (bytes(packet) ? `b${base64(packet)}` : packet)).join(SEPARATOR),
  fromBody: (body) =>
    body.toString().split(SEPARATOR).map((packet) => {
      return packet[0] === "b" ? new Uint8Array(Buffer.from(packet.slice(1), "base64")) : packet;
    }),
};

/** Engine.IO 3: a binary message has its type in front, and each packet of a body its length. */
const three = {
  toFrame: (packet) => (bytes(packet) ? Uint8Array.of(MESSAGE, ...packet) : packet),
  fromFrame: (data, binary) => (binary ? message(data) : data.toString()),
  toBody: (packets) =>
    packets
      .map((packet) => (bytes(packet) ? `b${MESSAGE}${base64(packet)}` : packet))
      .map((packet) => `${packet.length}:${packet}`) // in units of UTF-16, which is what JavaScript counts
      .join(""),
  fromBody: (body) => (body[0] <= 1 ? fromBinaryBody(body) : fromTextBody(body.toString())),
};

/** The other body of version 3, for binary messages. Each packet has 0 or 1, digits of its length, and 255 in front. */
export function toBinaryBody(packets) {
  const parts = packets.flatMap((packet) => {
    const content = bytes(packet) ? Buffer.from(three.toFrame(packet)) : Buffer.from(packet);
    const digits = [...String(content.length)].map(Number);
    return [Buffer.from([bytes(packet) ? 1 : 0, ...digits, 255]), content];
  });
  return Buffer.concat(parts);
}

function fromBinaryBody(body) {
  const packets = [];
  let rest = body;
  while (rest.length) {
    const end = rest.indexOf(255);
    assert.ok(end > 1, `a packet without a length: ${rest.toString("hex")}`);
    const length = Number([...rest.subarray(1, end)].join(""));
    const content = rest.subarray(end + 1, end + 1 + length);
    assert.equal(content.length, length, "a packet that is cut off");
    packets.push(rest[0] === 1 ? message(content) : content.toString());
    rest = rest.subarray(end + 1 + length);
  }
  return packets;
}

function fromTextBody(text) {
  const packets = [];
  let rest = text;
  while (rest) {
    const [, length] = /^(\d+):/.exec(rest) ?? assert.fail(`a packet without a length: ${rest}`);
    const start = length.length + 1;
    const packet = rest.slice(start, start + Number(length));
    assert.equal(packet.length, Number(length), "a packet that is cut off");
    packets.push(packet[0] === "b" ? fromBase64(packet) : packet);
    rest = rest.slice(start + Number(length));
  }
  return packets;
}

/** The content of a binary message of version 3. */
function message(data) {
  assert.equal(data[0], MESSAGE, "binary that is no message");
  return new Uint8Array(data.subarray(1));
}

function fromBase64(text) {
  assert.ok(text.startsWith(`b${MESSAGE}`), `binary that is no message: ${text}`);
  return new Uint8Array(Buffer.from(text.slice(2), "base64"));
}

export const encodings = { 3: three, 4: four };
