/** Sends events to the clients of Socket.IO servers from any process, with the methods of `@socket.io/redis-emitter`. */
import { type BroadcastFlags, MessageType, type Room } from "socket.io-adapter";

import { EVENT_PACKET, type Message } from "./message";

/** The sender ID in the messages of an emitter, which has no adapter. */
const EMITTER_UID = "emitter";
const RESERVED_EVENTS = ["connect", "connect_error", "disconnect", "disconnecting", "newListener", "removeListener"];

/** The default for the types of the events, which accepts any. */
export type AnyEvents = Record<string, (...args: unknown[]) => void>;
type ArgumentsOf<Listener> = Listener extends (...args: infer Arguments) => unknown ? Arguments : never;

interface Selection {
  rooms: Room[];
  except: Room[];
  flags: BroadcastFlags;
}

/** A selection of sockets. The methods that narrow it return a new one. */
export class EmitterTarget<Events = AnyEvents> {
  constructor(
    private readonly send: (message: Message) => void,
    readonly nsp = "/",
    private readonly selection: Selection = { rooms: [], except: [], flags: {} },
  ) {}

  /** Selects all sockets of a namespace. */
  of(namespace: string): EmitterTarget<Events> {
    return new EmitterTarget(this.send, namespace.startsWith("/") ? namespace : `/${namespace}`);
  }

  to(rooms: Room | Room[]): EmitterTarget<Events> {
    return this.with({ rooms: this.selection.rooms.concat(rooms) });
  }

  in(rooms: Room | Room[]): EmitterTarget<Events> {
    return this.to(rooms);
  }

  except(rooms: Room | Room[]): EmitterTarget<Events> {
    return this.with({ except: this.selection.except.concat(rooms) });
  }

  compress(compress: boolean): EmitterTarget<Events> {
    return this.with({ flags: { ...this.selection.flags, compress } });
  }

  /** Lets a server drop the event for a client that is not ready to receive it. */
  get volatile(): EmitterTarget<Events> {
    return this.with({ flags: { ...this.selection.flags, volatile: true } });
  }

  /** @throws TypeError if the name is reserved, or the last argument is a callback. */
  emit<Name extends keyof Events & string>(event: Name, ...args: ArgumentsOf<Events[Name]>): true {
    const packet = { type: EVENT_PACKET, data: checkEvent(event, args), nsp: this.nsp };
    this.publish(MessageType.BROADCAST, { packet, opts: this.selection });
    return true;
  }

  /** Sends an event to the servers themselves, and throws like `emit`. */
  serverSideEmit(event: string, ...args: unknown[]): void {
    this.publish(MessageType.SERVER_SIDE_EMIT, { packet: checkEvent(event, args) });
  }

  socketsJoin(rooms: Room | Room[]): void {
    this.publish(MessageType.SOCKETS_JOIN, { opts: this.selection, rooms: [rooms].flat() });
  }

  socketsLeave(rooms: Room | Room[]): void {
    this.publish(MessageType.SOCKETS_LEAVE, { opts: this.selection, rooms: [rooms].flat() });
  }

  /** @param close Whether to close the whole connections, including their other namespaces. */
  disconnectSockets(close = false): void {
    this.publish(MessageType.DISCONNECT_SOCKETS, { opts: this.selection, close });
  }

  private with(changes: Partial<Selection>): EmitterTarget<Events> {
    return new EmitterTarget(this.send, this.nsp, { ...this.selection, ...changes });
  }

  private publish(type: MessageType, data: object): void {
    this.send({ type, uid: EMITTER_UID, nsp: this.nsp, data } as Message);
  }
}

function checkEvent(event: string, args: unknown[]): unknown[] {
  if (RESERVED_EVENTS.includes(event)) throw new TypeError(`"${event}" is a reserved event name`);
  if (typeof args.at(-1) === "function") {
    throw new TypeError("an emitter cannot receive acknowledgments: emit from a server that uses createAdapter()");
  }
  return [event, ...args];
}
