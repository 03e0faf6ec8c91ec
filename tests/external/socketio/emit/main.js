// Plays the emit cheat sheet with stock clients against three nodes, each client on another one.
//
//   node main.js --client 4.8 --endpoints N1,N2,N3 --ws N1,N2,N3 [--transport polling] [--admission]
//
// --client is a version of socket.io-client (4.8, 4.5, 3.1, 2.5), msgpack (4.8 with that parser), or python or chromium with
// --program that runs it.
// Without --transport it does everything three times: polling, WebSocket, and polling that moves to WebSocket.
// Addresses are host:port, of MQTT and of Socket.IO. The nodes need `eio3 = true` for 2.5, and with --admission
// `connect = "backend"`. A word behind the options chooses steps. The last line is "N passed, N failed".

import { parseArgs } from "node:util";
import { parseEndpoints, within } from "../../clients/js/check.mjs";
import { Report } from "../report.js";
import { BackEnd } from "./backend.js";
import { clientNamed } from "./clients.js";
import { Stage } from "./stage.js";
import { admission, steps } from "./steps.js";

const TRANSPORTS = ["polling", "websocket", "upgrade"];

const names = ["client", "program", "endpoints", "ws", "transport"];
const { values, positionals } = parseArgs({
  options: { ...Object.fromEntries(names.map((name) => [name, { type: "string" }])), admission: { type: "boolean" } },
  allowPositionals: true,
});
process.on("unhandledRejection", () => {}); // what a failed step was still waiting for

const endpoints = parseEndpoints(values.endpoints);
const urls = values.ws.split(",").map((address) => `http://${address}`);
const client = clientNamed(values.client, values.program, urls);
const report = new Report();

/** All steps over one transport, with players of their own. */
async function play(transport) {
  const backEnd = await within(BackEnd.connect(endpoints.at(-1)), "a connection of the back end");
  const stage = new Stage(client, transport, backEnd);
  if (!values.admission) await stage.enter();
  for (const [place, [name, body]] of Object.entries(values.admission ? admission : steps).entries()) {
    if (!positionals.every((word) => name.includes(word))) continue;
    await report.check(`${transport}, step ${place + 1}: ${name}`, () => body(stage, stage.players, backEnd));
    await stage.clear();
  }
  await stage.end();
  await backEnd.end();
}

await client.start();
for (const transport of values.transport ? [values.transport] : TRANSPORTS) {
  await report.check(`${transport}: from connecting to goodbye`, () => play(transport));
}
await client.end();
report.end();
