/** A Socket.IO server in the test's own process, for tests that need its options, errors or counters. */
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import type { TestContext } from "node:test";

import { Server, type ServerOptions } from "socket.io";
import { io, type Socket } from "socket.io-client";

import { type AdapterError, type AdapterErrorCode, type AdapterFactory, type AdapterOptions, createAdapter } from "../src";
import { DEADLINE_MS, until } from "./until";

/** With these options, a test cannot pass because of a heartbeat or its absence. */
export const NO_HEARTBEATS = { heartbeatInterval: 600_000, heartbeatTimeout: 900_000 };

export class Member {
  readonly io: Server;
  readonly adapter: AdapterFactory;
  readonly errors: AdapterError[] = [];
  /** The arguments of the server-side events `note` from other servers. */
  readonly notes: unknown[] = [];
  private readonly http = createServer();
  private readonly clients: Socket[] = [];

  constructor(t: TestContext, urls: string | string[], options: AdapterOptions, server: Partial<ServerOptions> = {}) {
    this.adapter = createAdapter(urls, { failoverTimeout: DEADLINE_MS, closeTimeout: 500, ...options });
    this.adapter.events.on("error", (error) => this.errors.push(error));
    this.io = new Server(this.http, { adapter: this.adapter, ...server });
    this.io.on("note", (value: unknown) => this.notes.push(value));
    t.after(async () => {
      for (const client of this.clients) client.close();
      await this.io.close();
    });
  }

  /** Waits until this server and another know each other. */
  async meet(other: Member): Promise<void> {
    for (const { io } of [this, other]) {
      await until("the servers know each other", async () => (await io.of("/").adapter.serverCount()) > 1);
    }
  }

  /** Waits for an error, and returns its message. */
  async error(code: AdapterErrorCode): Promise<string> {
    const find = () => this.errors.find((error) => error.code === code);
    await until(`${code} is reported`, () => find() !== undefined);
    return String(find()?.message);
  }

  /** Connects a client that gives this answer to `poll`. */
  async connectResponder(answer: string): Promise<void> {
    (await this.connect()).client.on("ask", (reply: (answer: string) => void) => reply(answer));
  }

  /** Returns the sorted answers of all clients. */
  async poll(): Promise<unknown[]> {
    return ((await this.io.timeout(DEADLINE_MS).emitWithAck("ask")) as unknown[]).toSorted();
  }

  /** Connects a client, which records the arguments of its events. */
  async connect(namespace = "/"): Promise<{ client: Socket; events: unknown[][] }> {
    if (!this.http.listening) await once(this.http.listen(0, "127.0.0.1"), "listening");
    const url = `http://127.0.0.1:${(this.http.address() as AddressInfo).port}${namespace}`;
    const client = io(url, { transports: ["websocket"], forceNew: true, timeout: DEADLINE_MS });
    const events: unknown[][] = [];
    this.clients.push(client.onAny((...args: unknown[]) => events.push(args)));
    await until("the client is connected", () => client.connected);
    return { client, events };
  }
}
