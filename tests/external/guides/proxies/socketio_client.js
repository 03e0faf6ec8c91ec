// Usage: node socketio_client.js URL TRANSPORTS USER PASSWORD TOPIC
//
// Subscribes to a topic with the stock Socket.IO client of tests/external/socketio, and prints one line for each event.
"use strict";
const { createRequire } = require("node:module");
const { join } = require("node:path");

const { io } = createRequire(join(__dirname, "../../socketio/package.json"))("client-4.8");

const [url, transports, username, password, topic] = process.argv.slice(2);
const socket = io(`${url}/mqtt`, {
  transports: transports.split(","),
  auth: { username, password },
  reconnectionDelayMax: 1000,
});

socket.on("connect", () => console.log("connected", socket.id));
// Only the first connection subscribes, so later messages prove that the socket was recovered.
socket.once("connect", () => socket.emit("subscribe", topic, { qos: 1 }, () => console.log("subscribed")));
socket.io.on("open", () => socket.io.engine.once("upgrade", () => console.log("upgraded")));
socket.on("message", (/** @type {string} */ _topic, /** @type {number} */ value) => console.log(`message ${value}`));
socket.on("disconnect", (/** @type {string} */ reason) => console.log("disconnected", reason));
socket.on("connect_error", (/** @type {Error} */ error) => console.log("failed", error.message));
