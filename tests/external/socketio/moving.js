// A connection goes to the node where its WebSocket came, and nobody notices: clients that begin with polling at node 1 and
// whose WebSockets come to node 2, as behind a balancer, exchange numbered events until all have gone there, and after node 1
// is killed.
//
//   node moving.js --endpoints N1,N2,N3 --ws N1,N2,N3 --http URL --kill PID
//
// host:port, of MQTT and of Socket.IO; URL: of node 2's HTTP port; PID: of node 1. The last line is "N passed, N failed".

import assert from "node:assert/strict";
import { parseArgs } from "node:util";
import { setTimeout as sleep } from "node:timers/promises";
import { io } from "client-4.8";
import parser from "socket.io-msgpack-parser";
import mqtt from "mqtt";
import { parseEndpoints, within } from "../clients/js/check.mjs";
import { Report } from "./report.js";

const CLIENTS = 20;
const AFTERWARDS = 20; // events of each kind
/** So many of a client's events come to one callback until all have moved: who waits for an answer stays where it is. */
const SELDOM = 50;

const { values } = parseArgs({
  options: Object.fromEntries(["endpoints", "ws", "http", "kill"].map((name) => [name, { type: "string" }])),
});
const [first, second] = parseEndpoints(values.ws);
const [, , third] = parseEndpoints(values.endpoints);
const report = new Report();

/** Says `up` with a number again and again, now and then with a callback, and hears `down`. */
class Client {
  downs = [];
  answers = [];
  asked = [];
  said = 0;
  endings = [];

  constructor(number) {
    const [hostname, port] = second;
    this.socket = io(`http://${first.join(":")}`, {
      forceNew: true,
      reconnection: false,
      transportOptions: { websocket: { hostname, port } },
      ...(number % 4 === 0 && { parser }),
    });
    this.socket.on("down", (value) => this.downs.push(value));
    this.socket.on("disconnect", (why) => this.endings.push(why));
    this.joined = new Promise((resolve, reject) => {
      this.socket.once("connect", () => this.socket.emit("$join", "lobby", resolve));
      this.socket.once("connect_error", reject);
    });
  }

  say(seldom) {
    this.said += 1;
    if (this.said % seldom) return this.socket.emit("up", this.said);
    this.asked.push(this.said);
    this.socket.emit("up", this.said, (answer) => this.answers.push(answer));
  }
}

const [host, port] = third;
const backEnd = await mqtt.connectAsync({ host, port, protocol: "mqtt", protocolVersion: 5 });
const ups = new Map(); // numbers by socket
const notices = []; // what is told of sockets
backEnd.on("message", (topic, payload) => {
  const [, , , socket, event, number] = topic.split("/");
  if (event !== "up") return notices.push(event);
  ups.set(socket, [...(ups.get(socket) ?? []), Number(payload)]);
  if (number) backEnd.publish(`$io/main/to/${socket}/up/${number}`, payload, { qos: 1 });
});
await backEnd.subscribeAsync("$io/main/from/#", { qos: 1 });

async function moved() {
  const metrics = await (await fetch(`${values.http}/metrics`)).text();
  return Number(/^zwerm_socketio_connections_moved_total (\d+)/m.exec(metrics)[1]);
}

const clients = Array.from({ length: CLIENTS }, (_, number) => new Client(number));
await within(Promise.all(clients.map(({ joined }) => joined)), "that all are in the room");
const names = clients.map(({ socket }) => socket.id);

let downs = 0;
async function exchange(seldom) {
  downs += 1;
  clients.forEach((client) => client.say(seldom));
  await backEnd.publishAsync("$io/main/to/lobby/down", String(downs), { qos: 1 });
  await sleep(20);
}

await report.check("all connections go where their WebSockets came", async () => {
  const until = Date.now() + 120_000;
  while ((await moved()) < CLIENTS) {
    assert.ok(Date.now() < until, `${await moved()} of ${CLIENTS} have`);
    await exchange(SELDOM);
  }
});
if (values.kill) process.kill(Number(values.kill), "SIGKILL");
for (let count = 0; count < AFTERWARDS; count++) await exchange(2);

const upTo = (last) => Array.from({ length: last }, (_, index) => index + 1);
for (const [place, client] of clients.entries()) {
  await report.check(`client ${place + 1} and its back end have each event once and in order`, async () => {
    const isDone = () =>
      client.downs.length >= downs &&
      client.answers.length >= client.asked.length &&
      (ups.get(names[place]) ?? []).length >= client.said;
    const done = async () => {
      while (!isDone()) await sleep(50);
    };
    await within(done(), "the last event").catch(() => {}); // what is missing is shown below
    assert.deepEqual(client.downs, upTo(downs));
    assert.deepEqual(ups.get(names[place]), upTo(client.said));
    assert.deepEqual(client.answers, client.asked);
    assert.deepEqual(client.endings, []);
  });
}
await report.check("a back end hears that each came once, and of nobody that left", () => {
  const expected = ["connect", "$joined"].flatMap((event) => Array(CLIENTS).fill(event));
  assert.deepEqual(notices.sort(), expected.sort());
});
clients.forEach(({ socket }) => socket.disconnect());
await backEnd.endAsync();
report.end();
