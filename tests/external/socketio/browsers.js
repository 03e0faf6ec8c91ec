// Web clients that come and go while nodes die. Each is in one room, tells what happens to it, and is back at another
// node when it loses its own. As behind a balancer, its WebSocket comes to any node, whichever it polled. Who started this
// judges: every line of standard output is an event as JSON.
//
//   node browsers.js --endpoints N1,N2,N3 --ws N1,N2,N3 --count N     host:port, of MQTT and of Socket.IO
//
// Standard input: a line ends the time in which browsers leave for good and others come; its end sends all of them away.

import { createInterface } from "node:readline";
import { parseArgs } from "node:util";
import { io } from "client-4.8";
import mqtt from "mqtt";
import { parseEndpoints } from "../clients/js/check.mjs";

const ROOM = "browsers";
/** Milliseconds after which a browser leaves for good, at least and at most. */
const STAYS = [10_000, 60_000];
/** How long the last farewells may take, in milliseconds. */
const LEAVING = 15_000;

const { values } = parseArgs({
  options: { endpoints: { type: "string" }, ws: { type: "string" }, count: { type: "string" } },
});
const nodes = parseEndpoints(values.ws);
const servers = parseEndpoints(values.endpoints).map(([host, port]) => ({ host, port, protocol: "mqtt" }));

const any = (list) => list[Math.floor(Math.random() * list.length)];
const tell = (event) => console.log(JSON.stringify(event));
const anyUrl = () => `http://${any(nodes).join(":")}`;
const anyWebSocket = () => {
  const [hostname, port] = any(nodes);
  return { websocket: { hostname, port } };
};

/** Ids of sockets that are gone for good, and how often that was told. */
const farewells = new Map();
const present = new Set();
let comeAndGo = true;
let isSettled;

/** Tells when nobody waits for anything, and when somebody does again. */
function settle() {
  const now = [...present].every(({ joined }) => joined) && [...farewells.values()].every((times) => times > 0);
  if (now !== isSettled) tell({ did: "settled", is_settled: now });
  isSettled = now;
}

class Browser {
  static #count = 0;
  #socket = io(anyUrl(), {
    forceNew: true,
    timeout: 3_000,
    reconnectionDelay: 100,
    reconnectionDelayMax: 1_000,
    transportOptions: anyWebSocket(),
  });
  #id;
  #isMember = false;
  /** Connected, and in the room. */
  joined = false;

  constructor() {
    this.name = `browser-${Browser.#count += 1}`;
    present.add(this);
    this.#socket.io.on("reconnect_attempt", () => {
      this.#socket.io.uri = anyUrl();
      this.#socket.io.opts.transportOptions = anyWebSocket();
    });
    this.#socket.on("connect", () => this.#connected());
    this.#socket.on("disconnect", () => {
      this.tell("ended");
      this.joined = false;
      settle();
    });
    this.#socket.on("connect_error", ({ message }) => {
      if (!this.#socket.active) tell({ did: "found", trouble: `${this.name} was sent away for good: ${message}` });
    });
    this.#socket.on("beat", (message) => this.tell("got", { message }));
    setTimeout(() => {
      if (!comeAndGo) return;
      this.leave();
      new Browser();
    }, STAYS[0] + Math.random() * (STAYS[1] - STAYS[0]));
  }

  tell(did, more) {
    tell({ browser: this.name, did, ...more });
  }

  #connected() {
    const { id, recovered } = this.#socket;
    if (this.#id && this.#id !== id) farewells.set(this.#id, farewells.get(this.#id) ?? 0);
    this.#id = id;
    this.tell("connected", { present: recovered });
    this.#isMember &&= recovered;
    if (this.#isMember) return this.#settled();
    this.tell("joins");
    this.#socket.emit("$join", ROOM, (answer) => {
      if (!answer.ok) return;
      this.tell("joined");
      this.#isMember = true;
      this.#settled();
    });
  }

  #settled() {
    this.joined = true;
    settle();
  }

  leave() {
    present.delete(this);
    if (this.#id) farewells.set(this.#id, farewells.get(this.#id) ?? 0);
    if (this.#socket.connected) this.tell("leaves");
    this.#socket.off("disconnect").disconnect();
    settle();
  }
}

const watcher = mqtt.connect({
  servers, protocolVersion: 5, clientId: "browsers-watcher", clean: false, keepalive: 5, reconnectPeriod: 200,
  connectTimeout: 3_000, properties: { sessionExpiryInterval: 3_600 },
});
watcher.on("error", () => {}); // it tries the next one
watcher.on("message", (topic, _payload, packet) => {
  const id = topic.split("/")[3];
  const before = farewells.get(id) ?? 0;
  // sent again over another connection it is the same message
  if (!packet.dup || before === 0) farewells.set(id, before + 1);
  settle();
});
await new Promise((resolve) => watcher.once("connect", resolve));
await watcher.subscribeAsync("$io/main/from/+/disconnect", { qos: 1 });
for (let count = Number(values.count); count > 0; count -= 1) new Browser();

for await (const _line of createInterface({ input: process.stdin })) comeAndGo = false;
for (const { name, joined } of present) {
  if (!joined) tell({ did: "found", trouble: `${name} is not in the room` });
}
present.forEach((browser) => browser.leave());
const until = Date.now() + LEAVING;
while (!isSettled && Date.now() < until) await new Promise((resolve) => setTimeout(resolve, 50));
for (const [id, times] of farewells) {
  if (times !== 1) tell({ did: "found", trouble: `the end of socket ${id} was told ${times} times` });
}
process.exit();
