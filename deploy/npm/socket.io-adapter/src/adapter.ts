/** The adapter of one namespace: `ClusterAdapter`, with the changes that a replacement for Redis needs. */
import {
  Adapter,
  type BroadcastOptions,
  ClusterAdapter,
  type ClusterMessage,
  type ClusterResponse,
  MessageType,
  type Room,
} from "socket.io-adapter";

import type { Settings } from "./options";
import type { Request } from "./requests";
import type { Endpoint, Router } from "./router";

/** The part of a Socket.IO namespace that the adapter reads. */
export interface Namespace {
  name: string;
  server: object;
}

type Callback = (error: Error | null, responses: unknown[]) => void;

const DONE = Promise.resolve();
const NO_OFFSET = Promise.resolve("");

/**
 * The base class applies an operation locally only after an `await`, so `io.to(room).emit()` followed by
 * `socket.leave(room)` would lose the event. This class queues the message and applies the operation synchronously.
 */
export class ZwermAdapter extends ClusterAdapter implements Endpoint {
  private readonly namespace: string;
  private closed = false;

  constructor(
    nsp: Namespace,
    private readonly router: Router,
    private readonly settings: Settings,
  ) {
    super(nsp);
    this.namespace = nsp.name;
    router.attach(nsp.name, this);
    this.publish({ type: MessageType.INITIAL_HEARTBEAT });
  }

  override close(): Promise<void> {
    if (!this.closed) this.publish({ type: MessageType.ADAPTER_CLOSE });
    this.closed = true;
    return this.router.detach(this.namespace, this);
  }

  override serverCount(): Promise<number> {
    return Promise.resolve(1 + this.otherServers());
  }

  receive(message: ClusterMessage): void {
    if (message.type === MessageType.BROADCAST && message.data.requestId === undefined) {
      // With connection state recovery, the base class would append an offset, which this adapter cannot resume from.
      const { packet, opts } = message.data;
      this.broadcastLocally(packet, { rooms: new Set(opts.rooms), except: new Set(opts.except), flags: opts.flags });
    } else if (message.type === MessageType.FETCH_SOCKETS && "roomsOnly" in message.data) {
      const data = { requestId: message.data.requestId, sockets: [{ id: "", rooms: [...this.rooms.keys()] }] };
      this.publishResponse(message.uid, { type: MessageType.FETCH_SOCKETS_RESPONSE, data });
    } else {
      this.onMessage(message);
    }
  }

  override broadcast(packet: unknown, opts: BroadcastOptions): Promise<void> {
    if (!opts.flags?.local) this.publish({ type: MessageType.BROADCAST, data: { packet, opts: toLists(opts) } });
    this.broadcastLocally(packet, opts);
    return DONE;
  }

  override addSockets(opts: BroadcastOptions, rooms: Room[]): Promise<void> {
    if (!opts.flags?.local) this.publish({ type: MessageType.SOCKETS_JOIN, data: { opts: toLists(opts), rooms } });
    Adapter.prototype.addSockets.call(this, opts, rooms);
    return DONE;
  }

  override delSockets(opts: BroadcastOptions, rooms: Room[]): Promise<void> {
    if (!opts.flags?.local) this.publish({ type: MessageType.SOCKETS_LEAVE, data: { opts: toLists(opts), rooms } });
    Adapter.prototype.delSockets.call(this, opts, rooms);
    return DONE;
  }

  override disconnectSockets(opts: BroadcastOptions, close: boolean): Promise<void> {
    if (!opts.flags?.local) this.publish({ type: MessageType.DISCONNECT_SOCKETS, data: { opts: toLists(opts), close } });
    Adapter.prototype.disconnectSockets.call(this, opts, close);
    return DONE;
  }

  /**
   * Socket.IO reads `serverCount()` right after this call, and waits for exactly that many counts of clients. Servers
   * may appear or exit meanwhile, so the counts are reported together once all are known.
   */
  override broadcastWithAck(
    packet: unknown,
    opts: BroadcastOptions,
    reportClients: (count: number) => void,
    ack: (...args: unknown[]) => void,
  ): void {
    const otherServers = this.otherServers();
    let clients = 0;
    const broadcastHere = () => Adapter.prototype.broadcastWithAck.call(this, packet, opts, (count) => (clients += count), ack);
    const report = () => {
      reportClients(clients);
      for (let server = 0; server < otherServers; server++) reportClients(0);
    };
    if (opts.flags?.local) {
      broadcastHere();
      report();
      return;
    }
    const request: Request = {
      namespace: this.namespace,
      timeoutMs: opts.flags?.timeout ?? 0,
      onResponse: (response) => {
        if (response.type === MessageType.BROADCAST_CLIENT_COUNT) clients += response.data.clientCount;
        else if (response.type === MessageType.BROADCAST_ACK) ack(response.data.packet);
      },
      // Socket.IO reports a timeout by itself.
      onEnd: (error) => {
        if (!error) this.router.guard(this.namespace, report);
      },
    };
    this.router.presence.requests.open(request, (requestId) => {
      this.publish({ type: MessageType.BROADCAST, data: { packet, requestId, opts: toLists(opts) } });
      broadcastHere();
    });
  }

  override async fetchSockets(opts: BroadcastOptions): Promise<unknown[]> {
    const local = Adapter.prototype.fetchSockets.call(this, opts) as Promise<unknown[]>;
    if (opts.flags?.local) return local;
    const remote = await this.fetchRemoteSockets(opts, {});
    return [...(await local), ...remote];
  }

  /** Returns the rooms of all servers, including the room of each socket's ID. */
  async allRooms(): Promise<Set<Room>> {
    // A server answers with one entry that has all of its rooms.
    const sockets = (await this.fetchRemoteSockets({ rooms: new Set() }, { roomsOnly: true })) as { rooms: Room[] }[];
    return new Set([...this.rooms.keys(), ...sockets.flatMap(({ rooms }) => rooms)]);
  }

  override async serverSideEmit(packet: unknown[]): Promise<void> {
    if (typeof packet.at(-1) !== "function") {
      this.publish({ type: MessageType.SERVER_SIDE_EMIT, data: { packet } });
      return;
    }
    const callback = packet.pop() as Callback;
    const { error, responses } = await this.ask(this.settings.requestsTimeout, (requestId) => {
      this.publish({ type: MessageType.SERVER_SIDE_EMIT, data: { requestId, packet } });
    });
    const answers = responses.map(({ data }) => ("packet" in data ? data.packet : undefined));
    this.router.guard(this.namespace, () => callback(error, answers));
  }

  protected override doPublish(message: ClusterMessage): Promise<string> {
    this.router.link.send(message, null);
    return NO_OFFSET;
  }

  protected override doPublishResponse(requesterUid: string, response: ClusterResponse): Promise<void> {
    this.router.link.send(response, requesterUid);
    return DONE;
  }

  /** The base class encodes the packet first, although most servers have no member of a small room. */
  private broadcastLocally(packet: unknown, opts: BroadcastOptions): void {
    const hasMembers = opts.rooms.size === 0 || [...opts.rooms].some((room) => this.rooms.has(room));
    if (hasMembers) Adapter.prototype.broadcast.call(this, packet, opts);
  }

  private otherServers(): number {
    return this.router.presence.roster.members(this.namespace).length;
  }

  private async fetchRemoteSockets(opts: BroadcastOptions, extra: { roomsOnly?: true }): Promise<unknown[]> {
    const { error, responses } = await this.ask(opts.flags?.timeout ?? this.settings.requestsTimeout, (requestId) => {
      this.publish({ type: MessageType.FETCH_SOCKETS, data: { requestId, opts: toLists(opts), ...extra } });
    });
    if (error) throw error;
    return responses.flatMap(({ data }) => ("sockets" in data ? data.sockets : []));
  }

  /** Collects one response from each other server. After an error, the responses are those that arrived in time. */
  private async ask(timeoutMs: number, send: (requestId: string) => void) {
    const { namespace } = this;
    const { requests } = this.router.presence;
    const responses: ClusterResponse[] = [];
    if (requests.isAlone(namespace)) return { error: null, responses };
    const error = await new Promise<Error | null>((onEnd) => {
      requests.open({ namespace, timeoutMs, onResponse: (response) => responses.push(response), onEnd }, send);
    });
    return { error, responses };
  }
}

function toLists({ rooms, except, flags }: BroadcastOptions) {
  return { rooms: [...rooms], except: [...(except ?? [])], flags: flags ?? {} };
}
