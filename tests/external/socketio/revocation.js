// A client that logged in with a password moves to the node of its WebSocket, and is disconnected there when the password changes.
//
//   node revocation.js --endpoints N1,N2 --ws N1,N2 --http URL --zwerm PROGRAM
//
// URL is the HTTP port of node 2. The last line is "N passed, N failed".

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { io } from "client-4.8";
import { parseEndpoints, within } from "../clients/js/check.mjs";
import { Report } from "./report.js";

const { values } = parseArgs({
  options: Object.fromEntries(["endpoints", "ws", "http", "zwerm"].map((name) => [name, { type: "string" }])),
});
const [first, [hostname, port]] = parseEndpoints(values.ws);
const report = new Report();

function setPassword(command, password) {
  execFileSync(values.zwerm, ["ctl", "user", command, "anna", "--http", values.http], { input: password });
}

async function untilMoved() {
  const deadline = Date.now() + 60_000;
  const metrics = async () => (await fetch(`${values.http}/metrics`)).text();
  while (!/^zwerm_socketio_connections_moved_total 1$/m.test(await metrics())) {
    assert.ok(Date.now() < deadline, "the connection has not moved");
    await sleep(50);
  }
}

setPassword("add", "old");
const socket = io(`http://${first.join(":")}`, {
  auth: { username: "anna", password: "old" },
  reconnection: false,
  transportOptions: { websocket: { hostname, port } },
});
const disconnected = once(socket, "disconnect");

await report.check("the client stays connected when it moves", async () => {
  await untilMoved();
  await within(socket.emitWithAck("$join", "lobby"), "the answer to $join");
});
await report.check("a new password disconnects it on the node that it moved to", async () => {
  setPassword("passwd", "new");
  const [reason] = await within(disconnected, "the disconnect");
  assert.equal(reason, "io server disconnect");
});
report.end();
