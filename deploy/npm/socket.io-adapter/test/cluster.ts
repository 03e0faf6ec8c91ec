/** Runs zwerm nodes on loopback. */
import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { closeSync, mkdtempSync, openSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";

import { until } from "./until";

const BINARY = process.env.ZWERM_BIN ?? "zwerm";
const children = new Set<ChildProcess>();
process.on("exit", () => children.forEach((child) => child.kill("SIGKILL")));
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));

/** Makes sure that a child does not outlive this process. */
export function own(child: ChildProcess): ChildProcess {
  children.add(child);
  return child.on("exit", () => children.delete(child));
}

export async function kill(child: ChildProcess | undefined): Promise<void> {
  if (!child || !children.has(child)) return;
  child.kill("SIGKILL");
  await once(child, "exit");
}

export async function killAll(): Promise<void> {
  await Promise.all([...children].map(kill));
}

const reserved = new Set<number>();

/**
 * Returns a port below the ephemeral range, so that no outgoing connection takes it while a node restarts, and above those
 * that `fetch` refuses (https://fetch.spec.whatwg.org/#port-blocking).
 */
export async function freePort(): Promise<number> {
  for (;;) {
    const port = randomInt(10_100, 20_000);
    if (reserved.has(port)) continue;
    reserved.add(port);
    const server = createServer().listen(port, "127.0.0.1");
    if (!(await once(server, "listening").catch(() => undefined))) continue;
    await once(server.close(), "close");
    return port;
  }
}

export class ZwermNode {
  process: ChildProcess | undefined;
  readonly url: string;

  constructor(
    private readonly path: string,
    readonly ports: { mqtt: number; http: number; cluster: number },
  ) {
    this.url = `mqtt://127.0.0.1:${ports.mqtt}`;
  }

  /** Starts the node with the data that it has, and waits until it is ready. */
  async start(): Promise<void> {
    const log = openSync(`${this.path}.log`, "a");
    const child = own(spawn(BINARY, ["serve", "--config", `${this.path}.toml`], { stdio: ["ignore", log, log] }));
    closeSync(log);
    this.process = child;
    await until(`${this.url} is ready`, async () => {
      const status = child.exitCode ?? child.signalCode;
      if (status !== null) throw new Error(`zwerm exited with ${status}`);
      const response = await fetch(`http://127.0.0.1:${this.ports.http}/readyz`).catch(() => undefined);
      await response?.arrayBuffer();
      return response?.ok ?? false;
    }).catch((error: unknown) => {
      throw new Error(`${String(error)}:\n${readFileSync(`${this.path}.log`, "utf8")}`);
    });
  }

  /** Runs `zwerm ctl`, and returns its output. Throws if it fails. */
  ctl(args: string[], input = ""): string {
    const env = { ...process.env, ZWERM_HTTP: `http://127.0.0.1:${this.ports.http}` };
    return execFileSync(BINARY, ["ctl", ...args], { env, input, encoding: "utf8", stdio: "pipe" });
  }
}

export class Cluster {
  readonly directory = mkdtempSync(join(tmpdir(), "zwerm-adapter-"));
  readonly nodes: ZwermNode[] = [];

  /** Starts a new cluster. `toml` is appended to the configuration of each node. */
  async start(size: number, toml = ""): Promise<void> {
    for (let index = 0; index < size; index++) {
      const ports = { mqtt: await freePort(), http: await freePort(), cluster: await freePort() };
      this.nodes.push(new ZwermNode(join(this.directory, `node-${index}`), ports));
    }
    const peers = this.nodes.map(({ ports }) => `127.0.0.1:${ports.cluster}`);
    this.nodes.forEach(({ ports }, index) => {
      const path = join(this.directory, `node-${index}`);
      const configuration = `
        node = { name = "node-${index}", data_dir = "${path}" }
        http = { bind = "127.0.0.1:${ports.http}" }
        cluster = { listen = "127.0.0.1:${ports.cluster}", peers = ${JSON.stringify(peers)}, bootstrap_expect = ${size} }
        [[listener]]
        bind = "127.0.0.1:${ports.mqtt}"
        ${toml}`;
      writeFileSync(`${path}.toml`, configuration);
    });
    await Promise.all(this.nodes.map((node) => node.start()));
  }

  /** Returns the node with an address, or the first node. */
  node(url?: string): ZwermNode {
    const node = this.nodes.find((candidate) => url === undefined || candidate.url === url);
    if (!node) throw new Error(`no node has the address ${String(url)}`);
    return node;
  }

  /** Returns the addresses of all nodes, beginning with the one at an index. */
  urls(first: number): string[] {
    const urls = this.nodes.map((node) => node.url);
    return [...urls.slice(first % urls.length), ...urls.slice(0, first % urls.length)];
  }

  async stop(): Promise<void> {
    await Promise.all(this.nodes.map((node) => kill(node.process)));
    rmSync(this.directory, { recursive: true, force: true });
  }
}
