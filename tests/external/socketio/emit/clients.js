// The clients that play the steps: socket.io-client of several versions, in Node.js and in a page, and python-socketio.
//
// Each connects a player: what player.js has, wherever it runs. Start at clientNamed.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, readFile, rm } from "node:fs/promises";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { chromium } from "playwright-core";
import { Player } from "./player.js";

const FEATURES = {
  "2.5": [],
  "3.1": ["auth"],
  "4.5": ["auth", "timeout"],
  "4.8": ["auth", "timeout", "retries"],
  msgpack: ["auth", "timeout", "retries"],
  python: ["auth", "timeout"],
};

class InNode {
  constructor(version, urls) {
    Object.assign(this, { name: `socket.io-client ${version}`, version, urls, features: new Set(FEATURES[version]) });
  }

  async start() {
    const isPacked = this.version === "msgpack";
    this.io = (await import(isPacked ? "client-4.8" : `client-${this.version}`)).default;
    this.always = isPacked ? { parser: (await import("socket.io-msgpack-parser")).default } : {};
  }

  connect(node, transport, { namespace = "/", ...options } = {}) {
    return Player.connect(this.io, this.urls[node] + namespace, transport, { ...this.always, ...options });
  }

  async end() {}
}

/** Binary in JSON, for players in other processes. */
function encode(_name, value) {
  return value instanceof Uint8Array ? { base64: Buffer.from(value).toString("base64") } : value;
}

function decode(_name, value) {
  return typeof value?.base64 === "string" ? new Uint8Array(Buffer.from(value.base64, "base64")) : value;
}

class InPython {
  name = "python-socketio";
  features = new Set(FEATURES.python);
  asked = new Map();
  count = 0;

  constructor(program, urls) {
    Object.assign(this, { program, urls });
  }

  async start() {
    const script = fileURLToPath(new URL("player.py", import.meta.url));
    this.process = spawn(this.program, [script], { stdio: ["pipe", "pipe", "inherit"] });
    createInterface({ input: this.process.stdout }).on("line", (line) => {
      const { number, result, error } = JSON.parse(line, decode);
      const { resolve, reject } = this.asked.get(number);
      this.asked.delete(number);
      if (error === undefined) resolve(result);
      else reject(new Error(error));
    });
  }

  /** Has a player do something; its number 0 is that of nobody. */
  call(player, method, ...args) {
    const number = (this.count += 1);
    this.process.stdin.write(`${JSON.stringify({ number, player, method, args }, encode)}\n`);
    return new Promise((resolve, reject) => this.asked.set(number, { resolve, reject }));
  }

  async connect(node, transport, { namespace = "/", ...options } = {}) {
    const player = await this.call(0, "connect", this.urls[node], namespace, transport, options);
    return remote(player, (...call) => this.call(...call));
  }

  async end() {
    this.process.stdin.end();
    await once(this.process, "exit");
  }
}

const FLAGS = [
  "--headless", "--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
  "--disable-component-update", "--disable-sync",
];

const PAGE = `<!doctype html><meta charset="utf-8"><title>zwerm</title>
<script src="https://cdn.socket.io/4.8.1/socket.io.min.js"></script>
<script type="module">
  import { Player } from "/player.js";
  const players = [];
  window.connect = async (...how) => {
    const player = await Player.connect(io, ...how);
    return { player: players.push(player), id: player.id };
  };
  window.call = (player, method, ...args) => players[player - 1][method](...args);
</script>`;

/** The page comes from a server of its own, as pages do; where it looks for the client there is ours. */
class InChromium {
  name = "socket.io-client 4.8 in Chromium";
  features = new Set(FEATURES["4.8"]);

  constructor(program, urls) {
    Object.assign(this, { program, urls });
  }

  async start() {
    this.server = createServer(async ({ url }, response) => {
      const isScript = ["/player.js", "/queue.js"].includes(url);
      response.setHeader("Content-Type", isScript ? "text/javascript" : "text/html");
      response.end(isScript ? await readFile(new URL(`.${url}`, import.meta.url)) : PAGE);
    });
    this.server.listen(0, "127.0.0.1");
    await once(this.server, "listening");
    this.profile = await mkdtemp(join(tmpdir(), "zwerm-browser-"));
    this.browser = await chromium.launchPersistentContext(this.profile, { executablePath: this.program, args: FLAGS });
    const path = fileURLToPath(new URL("../node_modules/client-4.8/dist/socket.io.min.js", import.meta.url));
    await this.browser.route("https://cdn.socket.io/**", (route) => route.fulfill({ path }));
    this.page = await this.browser.newPage();
    await this.page.goto(`http://127.0.0.1:${this.server.address().port}/`);
    await this.page.waitForFunction(() => window.call);
  }

  async connect(node, transport, { namespace = "/", ...options } = {}) {
    const how = [this.urls[node] + namespace, transport, options];
    const player = await this.page.evaluate((how) => window.connect(...how), how);
    return remote(player, (...call) => this.page.evaluate((call) => window.call(...call), call));
  }

  async end() {
    await this.browser.close();
    this.server.close();
    await rm(this.profile, { recursive: true, force: true });
  }
}

/** By what main.js was told: a version, "msgpack" (4.8 with that parser), "python" or "chromium", with the program that runs it. */
export function clientNamed(name, program, urls) {
  if (name === "python") return new InPython(program, urls);
  if (name === "chromium") return new InChromium(program, urls);
  if (name in FEATURES) return new InNode(name, urls);
  throw new Error(`no client ${name}: there are ${Object.keys(FEATURES).join(", ")} and chromium`);
}

/** A player elsewhere, by its number there. */
function remote({ player, id }, call) {
  const methods = ["next", "emit", "ask", "askWithin", "close"];
  return { id, ...Object.fromEntries(methods.map((method) => [method, (...args) => call(player, method, ...args)])) };
}
