// The reference servers, to prove the cases of protocol/ against: what fails here is the case's fault.
//
//   node reference.js --port 3000 [--eio3] [--ping-interval 300] [--ping-timeout 200]
//
// At /socket.io/ it answers as protocol/backend.js does, at /engine.io/ it returns each message. Prints its port.

import { createServer } from "node:http";
import { parseArgs } from "node:util";
import { Server as Engine } from "engine.io";
import { Server } from "socket.io";

const names = ["port", "ping-interval", "ping-timeout"];
const { values } = parseArgs({
  options: { ...Object.fromEntries(names.map((name) => [name, { type: "string" }])), eio3: { type: "boolean" } },
});

const options = {
  pingInterval: Number(values["ping-interval"] ?? 300),
  pingTimeout: Number(values["ping-timeout"] ?? 200),
  allowEIO3: values.eio3 ?? false,
  cors: { origin: "*" },
};

const http = createServer();
new Engine(options).on("connection", (socket) => socket.on("data", (data) => socket.send(data))).attach(http);
const io = new Server(http, { ...options, connectTimeout: 1000 });
for (const namespace of ["/", "/custom"]) {
  io.of(namespace).on("connection", (socket) => {
    socket.emit("auth", socket.handshake.auth);
    socket.on("message", (...args) => socket.emit("message-back", ...args));
    socket.on("message-with-ack", (...args) => args.pop()(...args));
    socket.on("tell-all", (...args) => io.of(namespace).emit(...args));
  });
}
http.listen(Number(values.port ?? 3000), "127.0.0.1", () => console.log(`listening on port ${http.address().port}`));
