// Fifty clients that only poll, behind a balancer that knows no sessions: each request of a client goes to another node
// than the one before. Nothing may fail, and every event arrives once and in order, both ways.
//
//   node balanced.js --endpoints N1,N2,N3 --ws N1,N2,N3      host:port, of MQTT and of Socket.IO
//
// The balancer is a proxy in this program. The last line is "N passed, N failed".

import assert from "node:assert/strict";
import { once } from "node:events";
import { Agent, createServer, request } from "node:http";
import { parseArgs } from "node:util";
import { io } from "client-4.8";
import mqtt from "mqtt";
import { parseEndpoints, within } from "../clients/js/check.mjs";
import { Report } from "./report.js";

const CLIENTS = 50;
const EVENTS = 100; // of each client
const AT_ONCE = 10; // the last of them has a callback, which is waited for

const { values } = parseArgs({ options: { endpoints: { type: "string" }, ws: { type: "string" } } });
const nodes = parseEndpoints(values.ws);
const report = new Report();

/** The proxy. `refused` collects what was not answered with 200. */
async function startBalancer(refused) {
  const agent = new Agent({ keepAlive: true });
  const turns = new Map(); // by session; the first requests, which have none, take turns among them
  const server = createServer((incoming, outgoing) => {
    const sid = new URL(incoming.url, "http://balancer").searchParams.get("sid");
    const turn = turns.get(sid) ?? turns.get(null) ?? 0;
    turns.set(sid, turn + 1);
    const place = turn % nodes.length;
    const [host, port] = nodes[place];
    const { method, url: path, headers } = incoming;
    const forwarded = request({ host, port, method, path, headers, agent }, (answer) => {
      if (answer.statusCode !== 200) refused.push(`${method} ${path} at node ${place + 1}: ${answer.statusCode}`);
      outgoing.writeHead(answer.statusCode, answer.headers);
      answer.pipe(outgoing);
    });
    forwarded.on("error", (error) => {
      if (outgoing.destroyed) return; // the client has left, and let its GET go
      refused.push(`${method} ${path}: ${error.message}`);
      outgoing.destroy();
    });
    outgoing.on("close", () => forwarded.destroy());
    incoming.pipe(forwarded);
  });
  server.listen(0, "127.0.0.1");
  await once(server, "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

/** Answers each `up` with a `down` of the same number, and calls the callback where there is one. */
async function startBackEnd() {
  const [host, port] = parseEndpoints(values.endpoints)[0];
  const client = await mqtt.connectAsync({ host, port, protocol: "mqtt", protocolVersion: 5 });
  client.on("message", (topic, payload) => {
    const [root, namespace, , socket, , number] = topic.split("/");
    const to = `${root}/${namespace}/to/${socket}`;
    client.publish(`${to}/down`, payload, { qos: 1 });
    if (number) client.publish(`${to}/up/${number}`, payload, { qos: 1 });
  });
  await client.subscribeAsync("$io/main/from/+/up/#", { qos: 1 });
}

async function exchange(url) {
  const socket = io(url, { transports: ["polling"], forceNew: true, reconnection: false });
  const numbers = [];
  const ended = new Promise((_resolve, reject) => {
    for (const event of ["disconnect", "connect_error"]) {
      socket.on(event, (why) => reject(new Error(`${event} after ${numbers.length} events: ${why.message ?? why}`)));
    }
  });
  const all = new Promise((resolve) => {
    socket.on("down", (number) => {
      numbers.push(number);
      if (numbers.length === EVENTS) resolve();
    });
  });
  const orEnded = (promise, what) => within(Promise.race([promise, ended]), what);
  await orEnded(new Promise((resolve) => socket.on("connect", resolve)), "a connection");
  for (let number = 0; number < EVENTS; number += AT_ONCE) {
    for (let next = number; next < number + AT_ONCE - 1; next += 1) socket.emit("up", next);
    const last = number + AT_ONCE - 1;
    assert.equal(await orEnded(new Promise((resolve) => socket.emit("up", last, resolve)), `callback ${last}`), last);
  }
  await orEnded(all, "the last event");
  // One too many would come before the answer to another question.
  await orEnded(new Promise((resolve) => socket.emit("up", EVENTS, resolve)), "the last callback");
  assert.deepEqual(numbers.slice(0, EVENTS), Array.from({ length: EVENTS }, (_, number) => number));
  assert.ok(numbers.slice(EVENTS).every((number) => number === EVENTS), `something twice: ${numbers}`);
  ended.catch(() => {}); // now it may
  socket.disconnect();
}

const refused = [];
const url = await startBalancer(refused);
await startBackEnd();
await Promise.all(
  Array.from({ length: CLIENTS }, (_, number) => report.check(`client ${number + 1}`, () => exchange(url))),
);
await report.check("no request has failed", async () => assert.deepEqual(refused, []));
report.end();
