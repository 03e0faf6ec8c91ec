// Nothing is lost when a node dies: clients on one node get numbered events while it is killed, go on at the others, and have
// each number once and in order. Who is gone for good is reported once.
//
//   node recovery.js --endpoints N1,N2,N3 --ws N1,N2,N3 --kill PID     host:port, of MQTT and of Socket.IO; PID: of node 1
//
// The last line is "N passed, N failed".

import assert from "node:assert/strict";
import { parseArgs } from "node:util";
import { io } from "client-4.8";
import mqtt from "mqtt";
import { parseEndpoints, within } from "../clients/js/check.mjs";
import { Report } from "./report.js";

const CLIENTS = 25;
const EVENTS = 400;
const KILLED_AT = EVENTS / 4;

const { values } = parseArgs({
  options: { endpoints: { type: "string" }, ws: { type: "string" }, kill: { type: "string" } },
});
const nodes = parseEndpoints(values.ws).map(([host, port]) => `http://${host}:${port}`);
const [, second, third] = parseEndpoints(values.endpoints);
const report = new Report();

function connect([host, port]) {
  return mqtt.connectAsync({ host, port, protocol: "mqtt", protocolVersion: 5 });
}

/** A client of node 1 that tries the others when that is gone, as behind a balancer. */
function startClient(number) {
  const socket = io(nodes[0], { forceNew: true, reconnectionDelay: 100, reconnectionDelayMax: 500 });
  const client = { socket, numbers: [], returns: [], id: undefined };
  const elsewhere = () => { socket.io.uri = nodes[1 + (number % 2)]; };
  socket.on("disconnect", elsewhere);
  socket.io.on("reconnect_error", elsewhere);
  socket.on("connect", () => {
    if (client.id) client.returns.push(socket.recovered && socket.id === client.id);
    client.id ??= socket.id;
  });
  client.joined = new Promise((resolve) => {
    socket.once("connect", () => socket.emit("$join", "lobby", resolve));
  });
  client.done = new Promise((resolve) => {
    socket.on("number", (value) => {
      client.numbers.push(value);
      if (value === EVENTS) resolve();
    });
  });
  return client;
}

const left = [];
const watcher = await connect(third);
watcher.on("message", (topic) => left.push(topic.split("/")[3]));
await watcher.subscribeAsync("$io/main/from/+/disconnect", { qos: 1 });
const clients = Array.from({ length: CLIENTS }, (_, number) => startClient(number));
await within(Promise.all(clients.map(({ joined }) => joined)), "that all are in the room");

const publisher = await connect(second);
const expected = Array.from({ length: EVENTS }, (_, index) => index + 1);
for (const value of expected) {
  await publisher.publishAsync("$io/main/to/lobby/number", String(value), { qos: 1 });
  if (value === KILLED_AT) process.kill(Number(values.kill), "SIGKILL");
}

for (const [number, client] of clients.entries()) {
  await report.check(`client ${number + 1} has each event once and in order`, async () => {
    await within(client.done, "its last event");
    assert.deepEqual(client.numbers, expected);
    assert.ok(client.returns.length > 0 && client.returns.every(Boolean), "it came back as itself");
  });
}
await report.check("who leaves is reported once, and nobody before", async () => {
  assert.deepEqual(left, []);
  clients.forEach(({ socket }) => socket.disconnect());
  const all = async () => {
    while (left.length < CLIENTS) await new Promise((resolve) => setTimeout(resolve, 50));
  };
  await within(all(), "that all goodbyes are told");
  assert.deepEqual([...left].sort(), clients.map(({ id }) => id).sort());
});
report.end();
