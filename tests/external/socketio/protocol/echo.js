// What the server says back to a message, so that the cases of Engine.IO run against both: a server that returns each
// message as it is, and one that speaks Socket.IO, where an event `message` comes back as `message-back` (backend.js).
//
// Each has `greet`, for what comes before the first message, and makes pairs of what is sent and what comes back.

const PLACEHOLDER = '{"_placeholder":true,"num":0}';

const raw = {
  greet: async () => {},
  text: (text) => ({ sent: [`4${text}`], back: [`4${text}`] }),
  binary: (data) => ({ sent: [data], back: [data] }),
};

const events = {
  /** The namespace `/` is asked for, but by clients of version 3; then the back end says `auth`. */
  greet: async (connection) => {
    if (connection.server.version === 4) await connection.send("40");
    await connection.take(2);
  },
  text: (text) => ({
    sent: [`42["message",${JSON.stringify(text)}]`],
    back: [`42["message-back",${JSON.stringify(text)}]`],
  }),
  binary: (data) => ({
    sent: [`451-["message",${PLACEHOLDER}]`, data],
    back: [`451-["message-back",${PLACEHOLDER}]`, data],
  }),
};

export const echoes = { raw, events };

/** Several messages as one pair. */
export function together(...pairs) {
  return { sent: pairs.flatMap((pair) => pair.sent), back: pairs.flatMap((pair) => pair.back) };
}
