/**
 * Encodes and validates the messages of `socket.io-adapter`, as the MessagePack array
 * `[type, sender, namespace, recipient, data]`. The codec is the one that the Redis adapter uses, so binary data,
 * dates, `undefined` and `toJSON` behave in the same way.
 */
import { decode, encode } from "notepack.io";
import { type ClusterMessage, type ClusterResponse, MessageType } from "socket.io-adapter";

export type Message = ClusterMessage | ClusterResponse;

/** A message, and for an answer the adapter or server that awaits it. */
export interface Envelope {
  message: Message;
  recipient: string | null;
}

/** The content of a message about a whole server. */
export interface Announcement {
  /** The number of connections that the server has lost. */
  epoch: number;
  /** All namespaces of the server. */
  namespaces?: string[];
  /** Whether the answer should list the namespaces. */
  wantsNamespaces?: boolean;
}

type Fields = Record<string, unknown>;

export const EVENT_PACKET = 2;
/** The namespace of an announcement. The names of real namespaces start with a slash. */
const WHOLE_SERVER = "";

export function serverMessage(type: MessageType, clientId: string, data: Announcement): Message {
  return { type, uid: clientId, nsp: WHOLE_SERVER, data } as Message;
}

/** Returns the content of a decoded message if it is about a whole server. */
export function announcementOf(message: Message): Announcement | undefined {
  return message.nsp === WHOLE_SERVER ? (message as unknown as { data: Announcement }).data : undefined;
}

/** Throws if the message contains a value that cannot be encoded, such as a cycle. */
export function encodeMessage(message: Message, recipient: string | null): Buffer {
  const fields = [message.type, message.uid, message.nsp, recipient, "data" in message ? message.data : null];
  try {
    return encode(fields) as Buffer;
  } catch {
    return encode(withoutCode(fields)) as Buffer;
  }
}

/** Leaves out functions and symbols as JSON does, but keeps binary data and dates. */
function withoutCode(value: unknown): unknown {
  if (typeof value === "function" || typeof value === "symbol") return undefined;
  if (!isObject(value) || value instanceof Date || value instanceof ArrayBuffer || ArrayBuffer.isView(value)) return value;
  if (Array.isArray(value)) return value.map((item) => withoutCode(item) ?? null);
  if (typeof value.toJSON === "function") return withoutCode(value.toJSON.call(value));
  const entries = Object.entries(value).map(([name, item]) => [name, withoutCode(item)] as const);
  return Object.fromEntries(entries.filter(([, item]) => item !== undefined));
}

/** Throws if the bytes are not a message that the adapter can handle. */
export function decodeMessage(bytes: Buffer): Envelope {
  const fields: unknown = decode(bytes);
  if (!Array.isArray(fields)) throw new Error("expected an array");
  const [type, uid, nsp, recipient, data] = fields as unknown[];
  if (typeof uid !== "string" || typeof nsp !== "string" || (recipient !== null && typeof recipient !== "string")) {
    throw new Error("invalid sender, namespace or recipient");
  }
  const content = isObject(data) ? data : {};
  if (!isValid(type, content) || (nsp === WHOLE_SERVER && !isAnnouncement(content))) {
    throw new Error("invalid type or content");
  }
  return { message: { type, uid, nsp, data } as Message, recipient };
}

function isValid(type: unknown, data: Fields): boolean {
  const hasRequestId = typeof data.requestId === "string";
  const validRequestId = hasRequestId || data.requestId === undefined;
  switch (type) {
    case MessageType.INITIAL_HEARTBEAT:
    case MessageType.HEARTBEAT:
    case MessageType.ADAPTER_CLOSE:
      return true;
    case MessageType.BROADCAST:
      return validRequestId && isSelection(data.opts) && isEventPacket(data.packet);
    case MessageType.SOCKETS_JOIN:
    case MessageType.SOCKETS_LEAVE:
      return isSelection(data.opts) && Array.isArray(data.rooms);
    case MessageType.DISCONNECT_SOCKETS:
      return isSelection(data.opts);
    case MessageType.FETCH_SOCKETS:
      return hasRequestId && isSelection(data.opts);
    case MessageType.FETCH_SOCKETS_RESPONSE:
      return hasRequestId && Array.isArray(data.sockets) && data.sockets.every(isSocket);
    case MessageType.SERVER_SIDE_EMIT:
      return validRequestId && Array.isArray(data.packet);
    case MessageType.BROADCAST_CLIENT_COUNT:
      return hasRequestId && Number.isInteger(data.clientCount);
    case MessageType.SERVER_SIDE_EMIT_RESPONSE:
    case MessageType.BROADCAST_ACK:
      return hasRequestId;
    default:
      return false;
  }
}

function isAnnouncement({ epoch, namespaces = [] }: Fields): boolean {
  return Number.isInteger(epoch) && Array.isArray(namespaces) && namespaces.every((name) => typeof name === "string");
}

function isObject(value: unknown): value is Fields {
  return typeof value === "object" && value !== null;
}

/** A missing list of rooms must be rejected, because it would select every socket. */
function isSelection(value: unknown): boolean {
  return isObject(value) && Array.isArray(value.rooms) && Array.isArray(value.except);
}

function isEventPacket(value: unknown): boolean {
  return isObject(value) && value.type === EVENT_PACKET && Array.isArray(value.data) && value.data.length > 0;
}

function isSocket(value: unknown): boolean {
  return isObject(value) && typeof value.id === "string" && Array.isArray(value.rooms);
}
