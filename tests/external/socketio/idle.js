// Keeps one stock Socket.IO client connected until the server disconnects it. Run as: node idle.js --endpoints HOST:PORT

import { parseArgs } from "node:util";
import { io } from "client-4.8";
import { check, exit, within } from "../clients/js/check.mjs";

const { values } = parseArgs({ options: { endpoints: { type: "string" } } });
const socket = io(`http://${values.endpoints}`, { reconnection: false, transports: ["websocket"] });

await check("connects", () => within(new Promise((resolve) => socket.once("connect", resolve)), "the connection"));
await check("is disconnected", () => new Promise((resolve) => socket.once("disconnect", resolve)));
exit();
