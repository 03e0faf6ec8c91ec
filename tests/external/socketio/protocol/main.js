// Holds a server to the protocols: Engine.IO 4 with Socket.IO 5, or with --eio 3 those of clients of 2.x.
//
//   node main.js --url http://127.0.0.1:8083/socket.io/ --mqtt 127.0.0.1:1883    zwerm, with the back end of backend.js
//   node main.js --url http://127.0.0.1:3000/socket.io/          another server of Socket.IO that does what that does
//   node main.js --url http://127.0.0.1:3000/engine.io/ --raw    one of Engine.IO that returns each message
//
// The server's timings must be those that the arguments (or ZWERM_PING_INTERVAL and so on) say, in milliseconds. On a
// busy machine give it a longer ping timeout: who is late with a pong is disconnected, and rightly. A word behind the
// options chooses cases by a part of the name. The last line is "N passed, N failed".

import { parseArgs } from "node:util";
import { parseEndpoints } from "../../clients/js/check.mjs";
import { Report } from "../report.js";
import { startBackEnd } from "./backend.js";
import { echoes } from "./echo.js";
import { engineCases } from "./engine.js";
import { eventCases } from "./events.js";

const AT_ONCE = 4;

const numbers = {
  "ping-interval": 300, "ping-timeout": 200, "connect-timeout": 1000, "max-payload": 1_000_000, eio: 4,
};
const options = Object.fromEntries(Object.keys(numbers).map((name) => [name, { type: "string" }]));
const { values, positionals } = parseArgs({
  options: { ...options, url: { type: "string" }, mqtt: { type: "string" }, raw: { type: "boolean", default: false } },
  allowPositionals: true,
});

function number(name) {
  return Number(values[name] ?? process.env[`ZWERM_${name.toUpperCase().replaceAll("-", "_")}`] ?? numbers[name]);
}

const server = {
  url: values.url ?? process.env.ZWERM_URL ?? "http://127.0.0.1:3000/socket.io/",
  version: number("eio"),
  echo: values.raw ? echoes.raw : echoes.events,
  pingInterval: number("ping-interval"),
  pingTimeout: number("ping-timeout"),
  connectTimeout: number("connect-timeout"),
  maxPayload: number("max-payload"),
};

// Those of events first, for one of them waits long.
const cases = Object.entries({ ...(values.raw ? {} : eventCases(server.version)), ...engineCases(server.version) });
const chosen = cases.filter(([name]) => positionals.every((word) => name.includes(word)));
if (values.mqtt) await startBackEnd(parseEndpoints(values.mqtt)[0]);
const report = new Report();
const next = chosen.values();
const workers = Array.from({ length: AT_ONCE }, async () => {
  for (const [name, body] of next) await report.check(name, () => body(server));
});
await Promise.all(workers);
report.end();
