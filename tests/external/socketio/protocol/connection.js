// Connections of Engine.IO, made by hand so that a case can do what no client does: polling, and WebSocket frames.
//
// `server` is what main.js was told: url, version (3 or 4) and timings. What is sent and taken are packets, see
// encoding.js. Everything that is waited for has a deadline.

import assert from "node:assert/strict";
import WebSocket from "ws";
import { DEADLINE, within } from "../../clients/js/check.mjs";
import { encodings, toBinaryBody } from "./encoding.js";

const PING = "2";
const PONG = "3";

/** The server's address with a query; `undefined` leaves a parameter out. */
export function address(server, query) {
  const url = new URL(server.url);
  for (const [name, value] of Object.entries({ EIO: server.version, ...query })) {
    if (value !== undefined) url.searchParams.set(name, value);
  }
  return url;
}

/** One request; the answer with its body read. */
export async function request(url, options = {}) {
  const response = await fetch(url, { signal: AbortSignal.timeout(DEADLINE), ...options });
  return { status: response.status, headers: response.headers, body: Buffer.from(await response.arrayBuffer()) };
}

/** A connection that polls. It asks and sends only when told, and does not mind two requests at once. */
export class Polling {
  constructor(server, handshake) {
    this.server = server;
    this.handshake = handshake;
    this.url = address(server, { transport: "polling", sid: handshake.sid });
    this.encoding = encodings[server.version];
    this.early = [];
  }

  static async open(server, query = {}) {
    const { status, body } = await request(address(server, { transport: "polling", ...query }));
    assert.equal(status, 200, body.toString());
    const [open, ...early] = encodings[server.version].fromBody(body);
    assert.equal(open[0], "0", `no handshake: ${open}`);
    const polling = new Polling(server, JSON.parse(open.slice(1)));
    polling.early = early; // version 3 of Socket.IO's clients is told there that it is connected
    return polling;
  }

  /** Waits for packets; without any when the server refuses. */
  async get() {
    const { status, body } = await request(this.url);
    return { status, body, packets: status === 200 ? this.encoding.fromBody(body) : [] };
  }

  post(packets) {
    return request(this.url, { method: "POST", body: this.encoding.toBody(packets) });
  }

  async send(...packets) {
    const { status, body } = await this.post(packets);
    assert.deepEqual([status, body.toString()], [200, "ok"]);
  }

  /** The same in the binary form of version 3. */
  async sendBinary(...packets) {
    const headers = { "Content-Type": "application/octet-stream" };
    const { status, body } = await request(this.url, { method: "POST", headers, body: toBinaryBody(packets) });
    assert.deepEqual([status, body.toString()], [200, "ok"]);
  }

  /** The next packets, in as many requests as it takes. The server's pings are answered. */
  async take(count) {
    const taken = this.early.splice(0);
    while (taken.length < count) {
      const { status, body, packets } = await this.get();
      assert.equal(status, 200, `after ${JSON.stringify(taken)}: ${body}`);
      if (packets.includes(PING)) await this.send(PONG);
      taken.push(...packets.filter((packet) => packet !== PING));
    }
    assert.equal(taken.length, count, `more than expected: ${JSON.stringify(taken)}`);
    return taken;
  }
}

/** A connection of WebSocket frames. It answers pings unless it is `silent`. */
export class Frames {
  silent = false;

  constructor(server, query) {
    this.server = server;
    const url = address(server, { transport: "websocket", ...query });
    url.protocol = url.protocol.replace("http", "ws");
    this.received = [];
    this.waiting = [];
    this.encoding = encodings[server.version];
    this.socket = new WebSocket(url, { perMessageDeflate: false });
    this.socket.on("error", () => {}); // a refusal is seen by `closed`
    this.closed = new Promise((resolve) => this.socket.on("close", resolve));
    this.socket.on("message", (data, binary) => {
      const packet = this.encoding.fromFrame(data, binary);
      if (packet === PING && !this.silent) this.send(PONG);
      else if (this.waiting.length) this.waiting.shift()(packet);
      else this.received.push(packet);
    });
  }

  /** A connection of its own, or what a polling one with this `sid` may move to. */
  static async open(server, query = {}) {
    const frames = new Frames(server, query);
    const opened = new Promise((resolve) => frames.socket.on("open", () => resolve(true)));
    assert.equal(await within(Promise.race([opened, frames.closed]), "a WebSocket"), true, "refused");
    if (!query.sid) {
      const [open] = await frames.take(1);
      assert.equal(open[0], "0", `no handshake: ${open}`);
      frames.handshake = JSON.parse(open.slice(1));
    }
    return frames;
  }

  send(...packets) {
    for (const packet of packets) this.socket.send(this.encoding.toFrame(packet));
  }

  async take(count) {
    const taken = [];
    while (taken.length < count) {
      const ended = this.closed.then(() => assert.fail(`closed after ${JSON.stringify(taken)}`));
      const next = this.received.length
        ? this.received.shift()
        : new Promise((resolve) => this.waiting.push(resolve));
      taken.push(await within(Promise.race([next, ended]), `a packet after ${JSON.stringify(taken)}`));
    }
    return taken;
  }

  /** Waits until the server has ended it, and says what came before. */
  async ended() {
    await within(this.closed, "the end of the connection");
    return this.received;
  }

  close() {
    this.socket.terminate();
  }
}
