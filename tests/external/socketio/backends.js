// Socket.IO clients whose logins and permissions come from an authentication backend.
//
//   node backends.js --endpoints WS --password PASSWORD [--undecided]
//
// The backend must reject the password "wrong", and allow the user "web" everything except the room and the topics
// named "secret". With --undecided, it must fail for those named "broken".

import assert from "node:assert/strict";
import { once } from "node:events";
import { parseArgs } from "node:util";
import { io } from "client-4.8";
import { check, exit, within } from "../clients/js/check.mjs";

const { values } = parseArgs({
  options: { endpoints: { type: "string" }, password: { type: "string" }, undecided: { type: "boolean" } },
});

/** @typedef {import("client-4.8").Socket} Socket */

/** @type {(namespace: string, password?: string) => Socket} */
const connect = (namespace, password = values.password) =>
  io(`http://${values.endpoints}${namespace}`, { auth: { username: "web", password }, reconnection: false, forceNew: true });

/** @type {(socket: Socket, event: string, ...args: unknown[]) => Promise<boolean>} */
const succeeds = async (socket, event, ...args) =>
  !(await within(socket.emitWithAck(event, ...args), `the response to ${event}`)).error;

const page = connect("/");
const device = connect("/mqtt");

await check("a wrong password is rejected", () => within(once(connect("/", "wrong"), "connect_error"), "the rejection"));
await check("an allowed room delivers events", async () => {
  assert.ok(await succeeds(page, "$join", "lobby"));
  const received = once(page, "hello");
  assert.ok(await succeeds(page, "$in", "lobby", "hello", 1));
  await within(received, "the event");
});
await check("an allowed topic delivers messages", async () => {
  assert.ok(await succeeds(device, "subscribe", "open/#"));
  const received = once(device, "message");
  assert.ok(await succeeds(device, "publish", "open/1", 1, { qos: 1 }));
  await within(received, "the message");
});
for (const name of values.undecided ? ["secret", "broken"] : ["secret"]) {
  await check(`every operation on "${name}" returns an error`, async () => {
    const results = await Promise.all([
      succeeds(page, "$join", name),
      succeeds(page, "$in", name, "hello", 1),
      succeeds(device, "subscribe", `${name}/#`),
      succeeds(device, "publish", `${name}/1`, 1, { qos: 1 }),
    ]);
    assert.deepEqual(results, [false, false, false, false]);
  });
}
exit();
