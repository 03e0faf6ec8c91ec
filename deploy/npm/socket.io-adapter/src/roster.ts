/** Remembers the other servers and their namespaces. It performs no I/O and reads no clock. */
import type { Announcement } from "./message";

interface Server {
  namespaces: Set<string>;
  /** Whether `namespaces` started from a whole list, and has missed no change since. */
  complete: boolean;
  /** The highest epoch in its announcements. */
  epoch: number;
  /** Whether its will has arrived, and nothing since. It keeps its namespaces in case it was only disconnected. */
  exited: boolean;
  silentMs: number;
}

/**
 * Servers are identified by their MQTT client ID. The roster also has the namespaces that this server lacks, because a
 * dynamic namespace is often created and queried in the same tick.
 */
export class Roster {
  private readonly servers = new Map<string, Server>();

  constructor(private readonly timeoutMs: number) {}

  /** Records that a frame has arrived, and whether messages before it were lost. */
  hear(id: string, afterLoss: boolean): void {
    const server = this.servers.get(id);
    if (!server) return;
    server.silentMs = 0;
    server.exited = false;
    server.complete &&= !afterLoss;
  }

  /** Records an announcement, and returns whether all namespaces of that server are known. */
  update(id: string, { epoch, namespaces }: Announcement): boolean {
    const server = this.entry(id);
    server.epoch = epoch;
    if (namespaces) server.namespaces = new Set(namespaces);
    return (server.complete ||= namespaces !== undefined);
  }

  add(id: string, namespace: string): void {
    this.entry(id).namespaces.add(namespace);
  }

  remove(id: string, namespace: string): void {
    this.servers.get(id)?.namespaces.delete(namespace);
  }

  /** Records a will, unless the server's next connection has overtaken it. */
  exit(id: string, epoch: number): void {
    const server = this.servers.get(id);
    if (server && epoch >= server.epoch) server.exited = true;
  }

  /** Lets time pass, and forgets the servers that were silent for too long. */
  age(milliseconds: number): void {
    for (const [id, server] of this.servers) {
      if (server.silentMs >= this.timeoutMs) this.servers.delete(id);
      server.silentMs += milliseconds;
    }
  }

  has(id: string, namespace: string): boolean {
    const server = this.servers.get(id);
    return server !== undefined && !server.exited && server.namespaces.has(namespace);
  }

  members(namespace: string): string[] {
    return [...this.servers.keys()].filter((id) => this.has(id, namespace));
  }

  private entry(id: string): Server {
    let server = this.servers.get(id);
    if (!server) {
      server = { namespaces: new Set(), complete: false, epoch: 0, exited: false, silentMs: 0 };
      this.servers.set(id, server);
    }
    return server;
  }
}
