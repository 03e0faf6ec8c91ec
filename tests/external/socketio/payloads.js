// zwerm accepts what stock clients send and the stock server accepts, and keeps the order of object keys. See scene.js for the
// arguments.

import assert from "node:assert/strict";
import parser from "socket.io-msgpack-parser";
import { within } from "../clients/js/check.mjs";
import { Report } from "./report.js";
import { askOverHttp, connect, startBackEnd, startStockServer, urls } from "./scene.js";

const BYTES = Buffer.from(Array.from({ length: 100 }, (_, index) => 255 - index));
const UNSORTED = { zebra: 1, apple: { y: 2, x: 3 } };
const CUT_EMOJI = "cut 😀".slice(0, -1);

const report = new Report();
const backEnd = await startBackEnd(0, "$io/main/from/+/connect", "$io/main/from/+/file");
const echo = await startBackEnd(0, "$io/main/from/+/echo/+");
echo.client.on("message", (_, payload, { properties: { responseTopic, contentType } }) =>
  echo.publish(responseTopic, payload, { properties: { contentType } }),
);
const stock = await startStockServer();
stock.server.on("connection", (socket) => socket.on("echo", (...args) => args.pop()(...args)));

function nested(depth, value) {
  return depth ? [nested(depth - 1, value)] : value;
}

/** Returns what comes back, as text, so that the order of keys counts. */
async function echoed(url, args, options) {
  const socket = await connect(url, { reconnection: false, ...options });
  const answer = new Promise((resolve, reject) => {
    socket.on("disconnect", (reason) => reject(new Error(reason)));
    socket.emit("echo", ...args, (...back) => resolve(JSON.stringify(back)));
  });
  return within(answer, "the echo").finally(() => socket.disconnect());
}

/** Sends packets by long-polling, as they are. Returns the status of the request. */
async function post(base, body) {
  let url = `${base}/socket.io/?EIO=4&transport=polling`;
  url += `&sid=${JSON.parse((await (await fetch(url)).text()).slice(1)).sid}`;
  await fetch(url, { method: "POST", body: "40" });
  await (await fetch(url)).text();
  return (await fetch(url, { method: "POST", body })).status;
}

const cases = {
  "object keys next to binary data": [UNSORTED, BYTES, { z: BYTES, a: null }],
  "deep nesting next to binary data": [nested(95, 1), BYTES],
  "a lone surrogate": [CUT_EMOJI, UNSORTED],
};
for (const [name, args] of Object.entries(cases)) {
  await report.check(`${name} comes back as from the stock server`, async () => {
    assert.equal(await echoed(urls[0], args), await echoed(stock.url, args));
  });
}

await report.check("a lone surrogate next to binary data becomes U+FFFD", async () => {
  const args = [{ [CUT_EMOJI]: CUT_EMOJI }, BYTES];
  const expected = (await echoed(stock.url, args)).replaceAll("\\ud83d", "\ufffd");
  assert.equal(await echoed(urls[0], args), expected);
});

await report.check("the MessagePack parser keeps keys in order and takes deep nesting", async () => {
  const args = [UNSORTED, nested(300, 1)];
  assert.equal(await echoed(urls[0], args, { parser }), JSON.stringify(args));
});

await report.check("a back end gets binary data next to nesting of any depth", async () => {
  const socket = await connect(urls[0]);
  socket.emit("file", nested(500, 1), Buffer.of(7));
  const { payload } = await backEnd.next(`$io/main/from/${socket.id}/file`);
  assert.deepEqual(payload, Buffer.of(0x92, ...Array(500).fill(0x91), 1, 0xc4, 1, 7));
});

await report.check("base64 may be broken into lines, as the Java client does", async () => {
  const body = `451-["file",{"_placeholder":true,"num":0}]\x1eb${BYTES.toString("base64").replace(/.{1,76}/g, "$&\n")}`;
  const received = new Promise((resolve) => stock.server.once("connection", (socket) => socket.on("file", resolve)));
  assert.deepEqual([await post(stock.url, body), await within(received, "the stock server's event")], [200, BYTES]);
  assert.equal(await post(urls[0], body), 200);
  assert.deepEqual((await backEnd.next(/\/file$/)).payload, BYTES);
});

await report.check("auth keeps its order and loses its secrets, whatever else is in it", async () => {
  const visible = { ...UNSORTED, name: CUT_EMOJI, deep: nested(200, 1) };
  const socket = await connect(urls[0], { auth: { pid: "unknown", ...visible } });
  const { text } = await backEnd.next(`$io/main/from/${socket.id}/connect`);
  assert.equal(JSON.stringify(JSON.parse(text).auth), JSON.stringify(visible));
});

await report.check("the answers to a question stay as the client wrote them", async () => {
  const socket = await connect(urls[0]);
  const args = [UNSORTED, CUT_EMOJI];
  socket.on("question", (answer) => answer(...args));
  const request = { emit: "question", to: [socket.id], timeout: 15_000 };
  for (const { answers } of [await backEnd.do(request), JSON.parse(await askOverHttp(request))]) {
    assert.equal(JSON.stringify(answers[0].args), JSON.stringify(args));
  }
});
report.end();
