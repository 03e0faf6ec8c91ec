// Back ends learn at once that a page was closed, that a client is offline, and that it has returned. See scene.js for the arguments.

import assert from "node:assert/strict";
import { once } from "node:events";
import { within } from "../clients/js/check.mjs";
import { Report } from "./report.js";
import { connect, startBackEnd, urls } from "./scene.js";

const report = new Report();
const backEnd = await startBackEnd(1, "$io/main/from/#");
const BROWSER = { transports: ["websocket"], query: { recovery: 1 } };

/** Returns the name and payload of the next notice about a socket. */
async function notice(id) {
  const { topic, text } = await backEnd.next(new RegExp(`/from/${id}/`));
  return [topic.split("/").at(-1), JSON.parse(text)];
}

await report.check("a closed page is reported as disconnected", async () => {
  const { id, io } = await connect(urls[0], { ...BROWSER, reconnection: false });
  assert.equal((await notice(id))[0], "connect");
  io.engine.transport.ws.close(1001);
  assert.deepEqual(await notice(id), ["disconnect", { reason: "closed" }]);
});

const POLLING = { transports: ["polling"] };
const drops = [
  ["a broken connection", BROWSER, (engine) => engine.transport.ws.terminate(), "lost"],
  ["engine.close()", BROWSER, (engine) => engine.close(), "lost"],
  // The client sends a close packet in these cases, as it does after a ping timeout.
  ["engine.close() on long-polling", POLLING, (engine) => engine.close(), "closed"],
  ["a failed long-polling request", POLLING, (engine) => engine.transport.onError("xhr post error", 502), "closed"],
];
for (const [name, options, drop, reason] of drops) {
  await report.check(`after ${name}, a client is reported as offline and then as recovered`, async () => {
    const socket = await connect(urls[0], options);
    const { id } = socket;
    await notice(id);
    socket.io.uri = urls[2];
    drop(socket.io.engine);
    await within(once(socket, "connect"), "its return");
    assert.deepEqual(await notice(id), ["$offline", { reason }]);
    const [event, { recovered }] = await notice(id);
    assert.deepEqual([event, recovered, socket.recovered], ["connect", true, true]);
  });
}

await report.check("a client cannot claim to be offline", async () => {
  const socket = await connect(urls[0]);
  assert.ok((await socket.timeout(15_000).emitWithAck("$offline")).error);
});

await report.check("credentials are not published unless a back end admits clients", async () => {
  const { id } = await connect(urls[0], { extraHeaders: { Cookie: "a=1", Authorization: "Bearer b", Referer: "c" } });
  const [, { headers }] = await notice(id);
  assert.deepEqual([headers.cookie, headers.authorization, headers.referer], [undefined, undefined, "c"]);
});
report.end();
