// One socket of a stock Socket.IO client of any version, in Node.js or in a page. It does what the steps say.
//
// It answers each event that has a callback with "got" and the arguments, but `silence`. Start at Player.connect.
// player.py is the same in Python.

import { Queue } from "./queue.js";

/** The events that the steps send. */
const EVENTS = ["hello", "fence", "silence", "grüße/küche +#%", "message"];

const TRANSPORTS = { polling: ["polling"], websocket: ["websocket"], upgrade: ["polling", "websocket"] };

/** A value with its binary parts made into something else. */
function converted(value, make) {
  if (value instanceof ArrayBuffer) return make(value, 0, value.byteLength);
  if (ArrayBuffer.isView(value)) return make(value.buffer, value.byteOffset, value.byteLength);
  if (Array.isArray(value)) return value.map((part) => converted(part, make));
  if (value === null || typeof value !== "object") return value;
  return Object.fromEntries(Object.entries(value).map(([name, part]) => [name, converted(part, make)]));
}

/** In the steps binary is a Uint8Array, whatever the client makes of it. */
const heard = (value) => converted(value, (...place) => new Uint8Array(...place).slice());

/** In Node.js the client 2.5 knows no binary but Buffer. */
const said = (value) => (typeof Buffer === "undefined" ? value : converted(value, (...place) => Buffer.from(...place)));

export class Player {
  heard = new Queue();

  /** `options` are the client's own. Fails with the message of `connect_error`. */
  static async connect(io, url, transport, options = {}) {
    const player = new Player();
    const socket = io(url, { transports: TRANSPORTS[transport], forceNew: true, reconnection: false, ...options });
    player.socket = socket;
    // Whoever is told a secret for coming back is told its place, too, as a last argument.
    socket.io.on("packet", ({ type, data }) => {
      if (type === 0) player.isRecoverable = data?.pid !== undefined;
    });
    for (const name of EVENTS) socket.on(name, (...args) => player.hear(name, args));
    socket.on("disconnect", (reason) => player.heard.push(["disconnect", reason]));
    await new Promise((resolve, reject) => {
      socket.on("connect", resolve);
      for (const event of ["connect_error", "error"]) {
        socket.on(event, (error) => reject(new Error(JSON.stringify([error.message ?? error, error.data ?? null]))));
      }
    });
    const { engine } = socket.io;
    if (transport === "upgrade" && engine.transport.name !== "websocket") {
      await new Promise((resolve, reject) => engine.on("upgrade", resolve).on("upgradeError", reject));
    }
    player.id = socket.id;
    return player;
  }

  hear(name, args) {
    const answer = typeof args.at(-1) === "function" ? args.pop() : undefined;
    if (answer && name !== "silence") answer("got", ...args);
    if (!answer && this.isRecoverable && typeof args.pop() !== "string") args.push("no offset");
    this.heard.push([name, ...heard(args)]);
  }

  /** The next event: its name and arguments. */
  next() {
    return this.heard.next();
  }

  emit(...event) {
    this.socket.emit(...said(event));
  }

  /** What the callback is called with. */
  ask(...event) {
    return new Promise((resolve) => this.socket.emit(...said(event), (...answer) => resolve(heard(answer))));
  }

  /** The same with a deadline in milliseconds; null when it passes. */
  askWithin(timeout, ...event) {
    return new Promise((resolve) =>
      this.socket.timeout(timeout).emit(...said(event), (error, ...answer) => resolve(error ? null : heard(answer))),
    );
  }

  close() {
    this.socket.disconnect();
  }
}
