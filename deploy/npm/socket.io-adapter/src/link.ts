/** Keeps one session connected to some node, and sends the outbox through it. Start at `run`. */
import { randomBytes } from "node:crypto";
import { setImmediate as endOfTick, setTimeout as sleep } from "node:timers/promises";

import { ErrorWithReasonCode } from "mqtt";

import { Connection, Rejection } from "./connection";
import { AdapterError } from "./error";
import { encodeMessage, type Message } from "./message";
import type { AdapterStats, Monitor } from "./monitor";
import type { Address, Settings } from "./options";
import { Outbox } from "./outbox";
import { encodeWill } from "./will";

const MIN_RETRY_MS = 100;
const MAX_RETRY_MS = 5_000;
const REJECTED_RETRY_MS = 1_000;
/** After a frame with this many messages, the server counts as busy. */
const BUSY_MESSAGES = 32;
/** How long a busy server lets the next frame fill. A replicated write costs far more than the messages in it. */
const LINGER_MS = 10;
const NOT_AUTHORIZED = 0x87;

/** A link without a listener only publishes: it has no subscription, no will and no persistent session. */
export interface LinkListener {
  onFrame(sender: string, payload: Buffer): void;
  /** zwerm has accepted a frame, for the first time or after an interruption. */
  onResumed(): void;
  /** The connection has ended, or zwerm has rejected a frame. */
  onInterrupted(): void;
}

/**
 * One frame is in flight at a time, and the messages that are queued meanwhile form the next frame. A busy server
 * therefore pays for one replicated write per round trip, whatever its rate of events. With several frames in flight,
 * one that a node rejects could be overtaken by the next.
 */
export class Link {
  readonly clientId = `socketio-${randomBytes(10).toString("hex")}`;
  /** The number of connections that were lost. It tells the will of an earlier connection from that of the current one. */
  epoch = 0;
  private readonly outbox: Outbox;
  /** The address of the current node, or undefined unless the session is connected and subscribed. */
  private url: string | undefined;
  private flowing = false;
  private connection: Connection | undefined;
  private running: Promise<void> | undefined;
  private subscribed = false;
  private overflowing = false;
  /** The connections that have ended since a frame was last acknowledged. */
  private failures = 0;
  private closing = false;
  private readonly stop = new AbortController();
  /** Resumes `transmit` if it is waiting for messages. */
  private wake: (() => void) | undefined;

  constructor(
    private readonly settings: Settings,
    private readonly monitor: Monitor,
    private readonly listener?: LinkListener,
  ) {
    this.outbox = new Outbox(settings.maxQueueBytes);
  }

  /** Encodes a message immediately, because the application may change its arguments afterward, and queues it. */
  send(message: Message, recipient: string | null): void {
    try {
      if (this.stopped()) throw new Error("the adapter is closed");
      const dropped = this.outbox.push(encodeMessage(message, recipient));
      if (dropped > 0) this.reportOverflow(dropped);
      this.start();
      this.resume();
    } catch (error) {
      this.monitor.counters.dropped++;
      const text = `failed to send a message in namespace ${JSON.stringify(message.nsp)} to the other servers`;
      this.monitor.report(new AdapterError("MESSAGE_NOT_SENT", text, error));
    }
  }

  /** Begins to connect, unless that is done. */
  start(): void {
    this.running ??= this.run();
  }

  stats(): AdapterStats {
    const { clientId, url, outbox } = this;
    return { clientId, url, queuedMessages: outbox.length, queuedBytes: outbox.bytes, ...this.monitor.counters };
  }

  /** Sends what is queued, for at most `closeTimeout`, and removes the session. */
  async close(): Promise<void> {
    this.closing = true;
    this.resume();
    const deadline = setTimeout(() => {
      this.stop.abort();
      this.connection?.abort(new Error("closing timed out"));
    }, this.settings.closeTimeout);
    await this.running;
    clearTimeout(deadline);
    this.stop.abort();
    const unsent = this.outbox.clear();
    if (unsent === 0) return;
    this.monitor.counters.dropped += unsent;
    const message = `closed with ${unsent} unacknowledged messages, because no node accepted them within closeTimeout`;
    this.monitor.report(new AdapterError("MESSAGE_NOT_SENT", message));
  }

  private async run(): Promise<void> {
    const { addresses } = this.settings;
    for (;;) {
      for (const address of addresses) {
        await this.useNode(address);
        if (this.stopped()) return;
        if (++this.failures % addresses.length > 0) continue;
        const rounds = this.failures / addresses.length;
        await this.pause(Math.min(MAX_RETRY_MS, MIN_RETRY_MS * 2 ** (rounds - 1)) * (1 - Math.random() / 2));
        if (this.stopped()) return;
      }
    }
  }

  /** Returns when the connection to a node has failed, or the link is closed. */
  private async useNode(address: Address): Promise<void> {
    try {
      const connection = await this.connect(address);
      this.url = address.label;
      this.monitor.connected(address.label);
      await this.transmit(connection);
      this.stop.abort();
      await connection.close();
    } catch (error) {
      const reason = error instanceof Error ? error : new Error(String(error));
      this.connection?.abort(reason);
      if (this.url === undefined) {
        this.monitor.report(new AdapterError("CONNECTION_FAILED", `failed to connect to ${address.label}`, reason));
        return;
      }
      this.epoch++;
      this.monitor.disconnected(address.label, reason);
      this.setFlowing(false);
    } finally {
      this.url = this.connection = undefined;
    }
  }

  private async connect(address: Address): Promise<Connection> {
    if (!this.listener) return this.open(address, undefined);
    const connection = await this.open(address, encodeWill(this.clientId, this.epoch)).catch((error: unknown) => {
      // A server that may not publish is denied its will, but can still receive events.
      if (error instanceof ErrorWithReasonCode && error.code === NOT_AUTHORIZED) return this.open(address, undefined);
      throw error;
    });
    // Subscribing before the first frame is sent ensures that the replies to it arrive.
    if (!this.subscribed) await connection.subscribe(`${this.settings.prefix}/+`);
    this.subscribed = true;
    return connection;
  }

  private async open(address: Address, will: Buffer | undefined): Promise<Connection> {
    const { settings, clientId, listener } = this;
    const onMessage = (topic: string, payload: Buffer) => {
      listener?.onFrame(topic.slice(settings.prefix.length + 1), payload);
    };
    const session = { clientId, persistent: listener !== undefined, will };
    const connection = new Connection({ address, settings, ...session, password: await this.password(), onMessage });
    this.connection = connection;
    if (this.stopped()) throw new Error("closing timed out");
    const resumed = await connection.open();
    if (this.subscribed && !resumed) this.reportLostSession();
    return connection;
  }

  private async password(): Promise<string | undefined> {
    const { password, failoverTimeout } = this.settings;
    if (typeof password !== "function") return password;
    const timeout = sleep(failoverTimeout, undefined, { ref: false, signal: this.stop.signal }).then(() => {
      throw new Error("the password function timed out");
    });
    return Promise.race([timeout, Promise.resolve().then(password)]);
  }

  /** Returns when the link is closing and the outbox is empty, and throws when the connection ends. */
  private async transmit(connection: Connection): Promise<void> {
    const state: { reason?: Error } = {};
    void connection.ended.then((reason) => {
      state.reason = reason;
      this.resume();
    });
    for (;;) {
      if (state.reason) throw state.reason;
      const frame = this.outbox.peek(connection.maxFrameBytes);
      if (frame) {
        if (!(await this.publish(connection, frame.payload))) continue;
        const sent = this.outbox.acknowledge(frame);
        this.monitor.counters.sent += sent;
        this.monitor.counters.batches++;
        this.failures = 0;
        this.setFlowing(true);
        if (this.outbox.bytes <= this.settings.maxQueueBytes / 2) this.overflowing = false;
        if (sent >= BUSY_MESSAGES && this.outbox.bytes < connection.maxFrameBytes) await this.pause(LINGER_MS);
      } else if (this.closing) {
        return;
      } else {
        await new Promise<void>((resolve) => (this.wake = resolve));
        await endOfTick();
      }
    }
  }

  /** Returns false, after a pause, if the node rejected the frame. The connection keeps receiving meanwhile. */
  private async publish(connection: Connection, payload: Buffer): Promise<boolean> {
    try {
      await connection.publish(payload);
      return true;
    } catch (error) {
      if (!(error instanceof Rejection)) throw error;
      this.monitor.report(new AdapterError("PUBLISH_REJECTED", "zwerm rejected messages, which stay queued", error));
      this.setFlowing(false);
      await this.pause(REJECTED_RETRY_MS);
      return false;
    }
  }

  private setFlowing(flowing: boolean): void {
    if (this.flowing === flowing) return;
    this.flowing = flowing;
    if (flowing) this.listener?.onResumed();
    else this.listener?.onInterrupted();
  }

  private resume(): void {
    this.wake?.();
    this.wake = undefined;
  }

  private stopped(): boolean {
    return this.stop.signal.aborted;
  }

  private async pause(milliseconds: number): Promise<void> {
    await sleep(milliseconds, undefined, { signal: this.stop.signal }).catch(() => undefined);
  }

  private reportOverflow(dropped: number): void {
    this.monitor.counters.dropped += dropped;
    if (this.overflowing) return;
    this.overflowing = true;
    const message = "the outgoing queue is full and drops its oldest messages: check zwerm, or raise maxQueueBytes";
    this.monitor.report(new AdapterError("QUEUE_FULL", message));
  }

  private reportLostSession(): void {
    this.subscribed = false;
    this.monitor.counters.sessionsLost++;
    const message = "the session expired or was deleted, so events may be missing: raise sessionExpiry for longer outages";
    this.monitor.report(new AdapterError("SESSION_LOST", message));
  }
}
