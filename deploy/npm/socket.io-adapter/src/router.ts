/**
 * Connects the adapters of a server's namespaces to its one link. The namespace is a field of each message and not a
 * part of the topic, so any name works, a new namespace needs no subscription, and all namespaces share one order.
 */
import { setTimeout as sleep } from "node:timers/promises";

import { type ClusterMessage, MessageType } from "socket.io-adapter";

import { AdapterError } from "./error";
import { decodeFrame } from "./frame";
import { Inbox } from "./inbox";
import { Link } from "./link";
import { decodeMessage, type Envelope } from "./message";
import type { Monitor } from "./monitor";
import type { Settings } from "./options";
import { Presence } from "./presence";
import { decodeWill } from "./will";

const CLOSE_POLL_MS = 10;

/** The adapter of one namespace. */
export interface Endpoint {
  receive(message: ClusterMessage): void;
  close(): Promise<void>;
}

export class Router {
  readonly link: Link;
  readonly presence: Presence;
  private readonly endpoints = new Map<string, Endpoint>();
  private readonly inbox = new Inbox();
  private closed: Promise<void> | undefined;

  constructor(
    private readonly settings: Settings,
    private readonly monitor: Monitor,
  ) {
    this.link = new Link(settings, monitor, {
      onFrame: (sender, payload) => this.receiveFrame(sender, payload),
      onResumed: () => this.presence.resume(),
      onInterrupted: () => this.presence.interrupt(),
    });
    this.presence = new Presence(settings, this.link, this.endpoints);
  }

  get isOpen(): boolean {
    return this.closed === undefined;
  }

  /** Registers the adapter of a namespace. */
  attach(namespace: string, endpoint: Endpoint): void {
    this.presence.start();
    const replaced = this.endpoints.get(namespace);
    this.endpoints.set(namespace, endpoint);
    void replaced?.close();
  }

  /** Unregisters an adapter, and closes the link after the last one. */
  async detach(namespace: string, endpoint: Endpoint): Promise<void> {
    if (this.endpoints.get(namespace) === endpoint) this.endpoints.delete(namespace);
    if (this.endpoints.size === 0) await (this.closed ??= this.closeLink());
  }

  async close(): Promise<void> {
    await Promise.all([...this.endpoints.values()].map((endpoint) => endpoint.close()));
    await (this.closed ??= this.closeLink());
  }

  /** Runs code of the application. If it throws, other messages and requests must still be handled. */
  guard(namespace: string, work: () => void): void {
    try {
      work();
    } catch (error) {
      const text = `failed to handle a message from another server in namespace ${JSON.stringify(namespace)}`;
      this.monitor.report(new AdapterError("HANDLER_FAILED", text, error));
    }
  }

  /** `io.close()` has just run the `disconnect` handlers, which often make a request and then emit its result. */
  private async closeLink(): Promise<void> {
    const deadline = performance.now() + this.settings.closeTimeout;
    do await sleep(CLOSE_POLL_MS);
    while (!this.presence.requests.isIdle && performance.now() < deadline);
    this.presence.stop();
    await this.link.close();
  }

  private receiveFrame(sender: string, payload: Buffer): void {
    const frame = this.decode(sender, payload, decodeFrame);
    if (!frame) return;
    const epoch = decodeWill(frame);
    if (epoch !== undefined) {
      this.presence.receiveWill(sender, epoch);
      return;
    }
    const { messages, duplicates, lost } = this.inbox.accept(sender, frame);
    const { counters } = this.monitor;
    counters.received += messages.length;
    counters.duplicates += duplicates;
    counters.lost += lost;
    if (lost > 0) {
      const text = `${lost} messages from ${sender} were lost: look for a full queue on that server or in zwerm`;
      this.monitor.report(new AdapterError("MESSAGES_LOST", text));
    }
    this.presence.roster.hear(sender, lost > 0);
    for (const bytes of messages) {
      const envelope = this.decode(sender, bytes, decodeMessage);
      if (envelope) this.guard(envelope.message.nsp, () => this.dispatch(sender, envelope));
    }
  }

  private decode<T>(sender: string, bytes: Buffer, decoder: (bytes: Buffer) => T): T | undefined {
    try {
      return decoder(bytes);
    } catch (error) {
      this.monitor.counters.malformed++;
      const text = `ignored a malformed message from ${JSON.stringify(sender)} (only adapters may publish below the prefix)`;
      this.monitor.report(new AdapterError("MALFORMED_MESSAGE", text, error));
      return undefined;
    }
  }

  private dispatch(sender: string, envelope: Envelope): void {
    const { message } = envelope;
    switch (message.type) {
      case MessageType.INITIAL_HEARTBEAT:
      case MessageType.HEARTBEAT:
      case MessageType.ADAPTER_CLOSE:
        this.presence.receive(sender, envelope);
        break;
      case MessageType.FETCH_SOCKETS_RESPONSE:
      case MessageType.SERVER_SIDE_EMIT_RESPONSE:
      case MessageType.BROADCAST_CLIENT_COUNT:
      case MessageType.BROADCAST_ACK:
        this.presence.requests.receive(sender, message);
        break;
      default:
        this.endpoints.get(message.nsp)?.receive(message);
    }
  }
}
