/** One MQTT connection to one node. It never reconnects or resends, because `Link` does both. */
import { Socket } from "node:net";

import { connect, type IClientOptions, type IConnackPacket, type MqttClient } from "mqtt";

import type { Address, Settings } from "./options";

/** A larger frame would not raise the throughput, but could time out on a slow network. */
const MAX_FRAME_BYTES = 512 * 1024;
/** The bytes of a PUBLISH packet besides its topic and payload, rounded up. */
const PUBLISH_HEADER_BYTES = 16;
/** Limits the backlog that a PUBACK or PINGRESP has to wait behind. */
const RECEIVE_MAXIMUM = 32;
const MAX_KEEP_ALIVE_SECONDS = 65_535;
/** The retain handling that omits retained messages. */
const NO_RETAINED_MESSAGES = 2;

/** A refusal by a node that is still responding. */
export class Rejection extends Error {}

export interface ConnectionOptions {
  address: Address;
  settings: Settings;
  clientId: string;
  password: string | undefined;
  /** Whether the session outlasts the connection. */
  persistent: boolean;
  will: Buffer | undefined;
  onMessage: (topic: string, payload: Buffer) => void;
}

/** Every operation fails, and ends the connection, if the node does not respond within `failoverTimeout`. */
export class Connection {
  /** Resolves with the reason when the connection has ended. */
  readonly ended: Promise<Error>;
  private readonly client: MqttClient;
  private readonly timeoutMs: number;
  private readonly topic: string;
  private maxPacketBytes = Infinity;
  private reason: Error | undefined;
  private readonly onEnd = new Set<(reason: Error) => void>();

  constructor(options: ConnectionOptions) {
    this.timeoutMs = options.settings.failoverTimeout;
    this.topic = `${options.settings.prefix}/${options.clientId}`;
    this.ended = new Promise((resolve) => this.onEnd.add(resolve));
    this.client = connect(options.address.url, clientOptions(options, this.topic));
    // Nagle's algorithm would hold a frame back behind an unconfirmed PUBACK.
    if (this.client.stream instanceof Socket) this.client.stream.setNoDelay(true);
    this.client.on("message", options.onMessage);
    this.client.on("error", (error) => this.abort(error));
    this.client.on("close", () => this.abort(new Error("the connection was closed")));
    this.client.on("disconnect", ({ reasonCode = 0 }) => {
      this.abort(new Error(`the node sent DISCONNECT with reason code 0x${reasonCode.toString(16)}`));
    });
  }

  /** The largest payload that `publish` should be given. */
  get maxFrameBytes(): number {
    return Math.min(MAX_FRAME_BYTES, this.maxPacketBytes - PUBLISH_HEADER_BYTES - Buffer.byteLength(this.topic));
  }

  /** Waits for the CONNACK, and returns whether the session still existed. */
  async open(): Promise<boolean> {
    const connack = await this.exchange<IConnackPacket>("CONNECT", (resolve) => this.client.once("connect", resolve));
    this.maxPacketBytes = connack.properties?.maximumPacketSize ?? Infinity;
    return connack.sessionPresent;
  }

  subscribe(filter: string): Promise<void> {
    return this.exchange("SUBSCRIBE", (resolve, reject) => {
      this.client.subscribe(filter, { qos: 1, nl: true, rh: NO_RETAINED_MESSAGES }, (error) => {
        if (error) reject(new Rejection(`${error.message} (check that the ACL allows subscribing to "${filter}")`));
        else resolve();
      });
    });
  }

  /** Resolves when the payload is committed for every other server. */
  publish(payload: Buffer): Promise<void> {
    return this.exchange("PUBLISH", (resolve, reject) => {
      this.client.publish(this.topic, payload, { qos: 1 }, (error) => {
        if (error) reject(new Rejection(`${error.message} (check the ACL for "${this.topic}" and the disk space)`));
        else resolve();
      });
    });
  }

  /** Disconnects and removes the session. If the node does not respond, the session expires later. */
  async close(): Promise<void> {
    const properties = { sessionExpiryInterval: 0 };
    await this.exchange("DISCONNECT", () => this.client.end(false, { properties })).catch(() => undefined);
  }

  /** Ends the connection immediately, and keeps the session. */
  abort(reason: Error): void {
    if (this.reason) return;
    this.reason = reason;
    for (const listener of this.onEnd) listener(reason);
    this.client.end(true);
    // `end` does nothing while a DISCONNECT is in progress.
    this.client.stream.destroy();
  }

  /** The keep alive alone is not enough, because a partitioned node may answer pings but acknowledge nothing. */
  private async exchange<T = void>(
    packet: string,
    start: (resolve: (value: T) => void, reject: (error: Error) => void) => void,
  ): Promise<T> {
    if (this.reason) throw this.reason;
    const timer = setTimeout(() => this.abort(new Error(`${packet} timed out after ${this.timeoutMs} ms`)), this.timeoutMs);
    let fail: (reason: Error) => void = () => undefined;
    try {
      return await new Promise<T>((resolve, reject) => {
        fail = reject;
        this.onEnd.add(fail);
        // MQTT.js fails pending operations just before it reports that the connection has closed.
        start(resolve, (error) => setImmediate(reject, error));
      });
    } finally {
      clearTimeout(timer);
      this.onEnd.delete(fail);
    }
  }
}

function clientOptions({ settings, clientId, password, persistent, will }: ConnectionOptions, topic: string): IClientOptions {
  // MQTT.js gives up after one and a half times the keep alive.
  const keepalive = Math.min(MAX_KEEP_ALIVE_SECONDS, Math.ceil(settings.failoverTimeout / 1500));
  const sessionExpiryInterval = persistent ? Math.ceil(settings.sessionExpiry / 1000) : 0;
  const willDelayInterval = Math.ceil(settings.exitTimeout / 1000);
  return {
    // MQTT.js passes these on to `tls.connect`, but declares narrower types.
    ...(settings.tls as IClientOptions),
    wsOptions: { ...settings.tls },
    protocolVersion: 5,
    clientId,
    username: settings.username,
    password,
    clean: !persistent,
    will: will && { topic, payload: will, qos: 1, retain: false, properties: { willDelayInterval } },
    keepalive,
    connectTimeout: 2 ** 31 - 1,
    reconnectPeriod: 0,
    resubscribe: false,
    properties: { sessionExpiryInterval, receiveMaximum: RECEIVE_MAXIMUM },
  };
}
