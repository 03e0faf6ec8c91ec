// What a server of Socket.IO costs: memory of a client that is only there, processor time of an event with a callback and of
// an event to all. The load is the same for each server, and only the server's own process is counted.
//
//   cargo build --release -p zwerm-benches
//   node figures.js NAME=COMMAND...     for example
//   node figures.js 'socket.io=node reference.js --port PORT --ping-interval 25000 --ping-timeout 20000' \
//     'zwerm=./figures.sh PORT MQTT HTTP PEERS' 'socketioxide=oxide/target/release/oxide PORT'
//
// A command gets a free port in place of each of these words. One with MQTT is a broker: then an MQTT client answers the
// callbacks and speaks to all, a process that is not counted. Prints a table.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import mqtt from "mqtt";
import WebSocket from "ws";

const IDLE = 5_000;
/** Slow clients with callbacks, events of each under way, and of all together. */
const [ASKERS, UNDER_WAY, ASKED] = [100, 20, 200_000];
/** Who hears what is said to all, and how often. */
const [LISTENERS, SAID] = [1_000, 500];
/** Words of a command that stand for free ports. */
const PORTS = ["PORT", "MQTT", "HTTP", "PEERS"];
/** Events that a back end answers. */
const QUESTIONS = "$io/main/from/+/message-with-ack/#";
const NEWS = "x".repeat(100);
const TICKS = 100;

async function freePort() {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address();
  server.close();
  return port;
}

/** A client as it is on the wire, so that thousands fit into one process. */
class Client {
  received = () => {};
  #socket;

  static async connect(port, query = "") {
    const client = new Client();
    client.#socket = new WebSocket(`ws://127.0.0.1:${port}/socket.io/?EIO=4&transport=websocket${query}`, {
      perMessageDeflate: false,
    });
    await new Promise((resolve, reject) => {
      client.#socket.on("error", reject);
      client.#socket.on("message", (data) => {
        const packet = data.toString();
        if (packet === "2") client.send("3");
        else if (packet.startsWith("0")) client.send("40");
        else if (packet.startsWith("40")) resolve();
        else client.received(packet);
      });
    });
    return client;
  }

  send(packet) {
    this.#socket.send(packet);
  }

  close() {
    this.#socket.terminate();
  }
}

/** Connects a few at a time. */
async function crowd(count, port, query) {
  const clients = [];
  while (clients.length < count) {
    const some = Array.from({ length: Math.min(50, count - clients.length) }, () => Client.connect(port, query));
    clients.push(...(await Promise.all(some)));
  }
  return clients;
}

class Server {
  constructor(process, port, mqttPort, backend) {
    Object.assign(this, { process, port, mqttPort, backend });
  }

  static async start(command) {
    const ports = new Map();
    for (const name of PORTS) ports.set(name, await freePort());
    const [port, isBroker] = [ports.get("PORT"), command.includes("MQTT")];
    const words = command.split(" ").map((word) => ports.get(word) ?? word);
    const process = spawn(words[0], words.slice(1), { stdio: "ignore" });
    let first;
    while (!first) {
      if (process.exitCode !== null) throw new Error(`it ended with ${process.exitCode}: ${words.join(" ")}`);
      first = await Client.connect(port).catch(() => sleep(100));
    }
    first.close();
    const backend = isBroker && (await mqtt.connectAsync(`mqtt://127.0.0.1:${ports.get("MQTT")}`, { protocolVersion: 5 }));
    if (backend) {
      backend.on("message", (topic, payload) => backend.publish(topic.replace("/from/", "/to/"), payload));
    }
    return new Server(process, port, isBroker && ports.get("MQTT"), backend);
  }

  /** Seconds of the processor that it has taken. */
  cpu() {
    const fields = readFileSync(`/proc/${this.process.pid}/stat`, "latin1").split(") ")[1].split(" ");
    return (Number(fields[11]) + Number(fields[12])) / TICKS;
  }

  kib() {
    return Number(/VmRSS:\s+(\d+)/.exec(readFileSync(`/proc/${this.process.pid}/status`, "latin1"))[1]);
  }

  /** KiB for each client that does nothing. */
  async idle(query) {
    await sleep(1_000);
    const before = this.kib();
    const clients = await crowd(IDLE, this.port, query);
    await sleep(3_000);
    const each = (this.kib() - before) / IDLE;
    clients.forEach((client) => client.close());
    await sleep(3_000);
    return each;
  }

  /** Microseconds for each event that is answered, with clients that leave the server no rest. */
  async flooded() {
    const program = fileURLToPath(new URL("../../../target/release/zwerm-benches", import.meta.url));
    const words = ["events", "--pid", this.process.pid, "--ws", `127.0.0.1:${this.port}`];
    if (this.mqttPort) words.push("--mqtt", `127.0.0.1:${this.mqttPort}`);
    const { stdout } = await promisify(execFile)(program, words.map(String));
    return Number(stdout);
  }

  /** The same with clients that are slower than the server: each event comes by itself. */
  async asked() {
    if (this.backend) await this.backend.subscribeAsync(QUESTIONS, { qos: 1 });
    const clients = await crowd(ASKERS, this.port);
    await sleep(500);
    const before = this.cpu();
    let [sent, answered] = [0, 0];
    await new Promise((resolve) => {
      for (const client of clients) {
        const ask = () => sent < ASKED && client.send(`42${++sent}["message-with-ack",{"title":"milk"}]`);
        client.received = () => (++answered === ASKED ? resolve() : ask());
        for (let count = 0; count < UNDER_WAY; count++) ask();
      }
    });
    const each = ((this.cpu() - before) / ASKED) * 1e6;
    clients.forEach((client) => client.close());
    return each;
  }

  /** Microseconds for each event to all. */
  async said() {
    const clients = await crowd(LISTENERS, this.port);
    await sleep(500);
    const before = this.cpu();
    let heard = 0;
    await new Promise((resolve) => {
      for (const client of clients) client.received = () => ++heard === LISTENERS * SAID && resolve();
      for (let count = 0; count < SAID; count++) {
        if (this.backend) this.backend.publish("$io/main/all/news", NEWS, { qos: 1 });
        else clients[0].send(`42["tell-all","news","${NEWS}"]`);
      }
    });
    const each = ((this.cpu() - before) / SAID) * 1e6;
    clients.forEach((client) => client.close());
    return each;
  }

  async stop() {
    if (this.backend) await this.backend.endAsync(true);
    this.process.kill();
    await once(this.process, "exit");
  }
}

// memory last: thousands of durable sessions leave the disk busy
const rows = [
  ["an event with a callback, the server has all hands full, CPU us", (server) => server.flooded()],
  ["the same, and events come one by one, CPU us", (server) => server.asked()],
  [`an event to ${LISTENERS}, CPU us`, (server) => server.said()],
  ["a client that does nothing, KiB", (server) => server.idle("")],
  ["the same, and it may come back within two minutes, KiB", (server) => server.idle("&recovery=1")],
];
const servers = process.argv.slice(2).map((word) => word.split(/=(.*)/s));
if (servers.length === 0 || servers.some(([, command]) => !command)) {
  console.error("figures: name servers as NAME=COMMAND; the first lines of this file have examples");
  process.exit(2);
}
const table = rows.map(([name]) => [name]);
for (const [, command] of servers) {
  for (const [place, [, measure]] of rows.entries()) {
    const server = await Server.start(command);
    const figure = (await measure(server)).toFixed(1);
    console.error(`${command}: ${rows[place][0]}: ${figure}`);
    table[place].push(figure);
    await server.stop();
  }
}
const lines = [["", ...servers.map(([name]) => name)], servers.concat([0]).map(() => "---"), ...table];
lines.forEach((cells) => console.log(`| ${cells.join(" | ")} |`));
