/**
 * The public interface. A message travels through `adapter`, `router`, `outbox`, `link` and `connection` to zwerm, and
 * from there through `connection`, `link`, `inbox`, `router` and `adapter` on every other server. `presence`
 * finds those servers, and `requests` waits for their responses.
 */
import type { EventEmitter } from "node:events";
import type { Adapter, Room } from "socket.io-adapter";

import { type Namespace, ZwermAdapter } from "./adapter";
import { type AnyEvents, EmitterTarget } from "./emitter";
import { AdapterError } from "./error";
import { Link } from "./link";
import { type AdapterEvents, type AdapterStats, Monitor } from "./monitor";
import { type AdapterOptions, resolveOptions } from "./options";
import { Router } from "./router";

export type { EmitterTarget } from "./emitter";
export { AdapterError, type AdapterErrorCode } from "./error";
export type { AdapterEvents, AdapterStats } from "./monitor";
export type { AdapterOptions, TlsOptions } from "./options";

/** Observes and ends the connection to zwerm, which all namespaces share. */
export interface ConnectionControl {
  /** Without a listener for `error`, errors become process warnings. They are never thrown. */
  readonly events: EventEmitter<AdapterEvents>;
  /** Returns the current state and counters. */
  stats(): AdapterStats;
  /** Sends what is queued, removes the session and disconnects. `io.close()` does this too. */
  close(): Promise<void>;
}

/** The type of `io.of(name).adapter`. */
export interface NamespaceAdapter extends Adapter {
  /** Returns the rooms of all servers, including the room of each socket's ID. */
  allRooms(): Promise<Set<Room>>;
}

/** The argument for `io.adapter()`. */
export interface AdapterFactory extends ConnectionControl {
  (namespace: object): NamespaceAdapter;
}

/** The result of `createEmitter`. It selects all sockets of its namespace. */
export type Emitter<Events = AnyEvents> = EmitterTarget<Events> & ConnectionControl;

/**
 * Creates an adapter. It makes one connection for each server that is given it with `io.adapter()`.
 *
 * @param urls The addresses of zwerm nodes, which are tried in order, such as `mqtt://zwerm-1:1883`.
 * @throws TypeError if an address or an option is invalid.
 * @example
 * io.adapter(createAdapter(["mqtt://zwerm-1", "mqtt://zwerm-2", "mqtt://zwerm-3"]));
 */
export function createAdapter(urls: string | readonly string[], options: AdapterOptions = {}): AdapterFactory {
  const settings = resolveOptions(urls, options);
  const monitor = new Monitor();
  // This one exists in advance, so that `stats()` always has a client ID.
  const first = new Router(settings, monitor);
  const routers = new Map<object, Router>();

  // Socket.IO calls this with `new`, so it cannot be an arrow function.
  function factory(namespace: object): NamespaceAdapter {
    const nsp = namespace as Namespace;
    const router = routers.get(nsp.server) ?? (routers.size === 0 ? first : new Router(settings, monitor));
    routers.set(nsp.server, router);
    return new ZwermAdapter(nsp, router, settings);
  }

  function stats(): AdapterStats {
    const open = [...routers.values()].filter(({ isOpen }) => isOpen);
    const [total = first.link.stats(), ...others] = open.map(({ link }) => link.stats());
    for (const { url, queuedMessages, queuedBytes } of others) {
      if (url === undefined) total.url = undefined;
      total.queuedMessages += queuedMessages;
      total.queuedBytes += queuedBytes;
    }
    return total;
  }

  async function close(): Promise<void> {
    await Promise.all([...new Set([first, ...routers.values()])].map((router) => router.close()));
  }

  return Object.assign(factory, { events: monitor.events, stats, close });
}

/**
 * Connects a process that only sends events, such as a job worker. It receives nothing, and no request waits for it.
 * The first two arguments are those of `createAdapter`. `close()` rejects if any message may have been lost.
 *
 * @throws TypeError if an address or an option is invalid.
 * @example
 * const emitter = createEmitter("mqtt://zwerm-1");
 * emitter.to("orders").emit("shipped", 42);
 * await emitter.close();
 */
export function createEmitter<Events = AnyEvents>(
  urls: string | readonly string[],
  options: AdapterOptions = {},
  namespace = "/",
): Emitter<Events> {
  const monitor = new Monitor();
  const link = new Link(resolveOptions(urls, options), monitor);
  link.start();
  async function close(): Promise<void> {
    await link.close();
    // A short-lived process has no other way to learn that it should not report success.
    const { dropped } = monitor.counters;
    if (dropped > 0) throw new AdapterError("MESSAGE_NOT_SENT", `zwerm did not acknowledge ${dropped} of the emitter's messages`);
  }
  const target = new EmitterTarget<Events>((message) => link.send(message, null)).of(namespace);
  return Object.assign(target, { events: monitor.events, stats: () => link.stats(), close });
}
