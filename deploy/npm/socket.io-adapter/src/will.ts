/** The will of a server: a frame with the sequence number 0 and one message, which closes the whole server. */
import { MessageType } from "socket.io-adapter";

import { type Batch, encodeBatch, type Fragment } from "./frame";
import { announcementOf, decodeMessage, encodeMessage, serverMessage } from "./message";

export function encodeWill(clientId: string, epoch: number): Buffer {
  const message = serverMessage(MessageType.ADAPTER_CLOSE, clientId, { epoch });
  return encodeBatch({ sequence: 0, messages: [encodeMessage(message, null)] });
}

/** Returns the epoch if a frame is a will. */
export function decodeWill(frame: Batch | Fragment): number | undefined {
  const bytes = frame.sequence === 0 && "messages" in frame && frame.messages.length === 1 && frame.messages[0];
  if (!bytes) return undefined;
  try {
    const { message } = decodeMessage(bytes);
    return message.type === MessageType.ADAPTER_CLOSE ? announcementOf(message)?.epoch : undefined;
  } catch {
    // The router reports a malformed message when it handles the frame.
    return undefined;
  }
}
