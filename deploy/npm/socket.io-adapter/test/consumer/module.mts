/** Is type-checked against the installed package, as an ES module. */
import { AdapterError, type AdapterOptions, createAdapter, createEmitter } from "@zwerm/socket.io-adapter";
import { Server } from "socket.io";

const options: AdapterOptions = { username: "chat", password: process.env.PASSWORD, tls: { ca: Buffer.alloc(0) } };
const adapter = createAdapter(["mqtts://zwerm-1", "mqtts://zwerm-2"], options);
new Server<{ hello: (text: string) => void }>({ adapter });

adapter.events.on("error", (error) => error satisfies AdapterError);
adapter.stats().lost satisfies number;
await (adapter.close() satisfies Promise<void>);

// @ts-expect-error Timeouts are numbers.
createAdapter("mqtt://zwerm-1", { requestsTimeout: "5s" });
// @ts-expect-error Error codes are a closed set.
adapter.events.on("error", (error) => error.code === "UNKNOWN");

const emitter = createEmitter<{ hello: (text: string) => void }>("mqtt://zwerm-1");
emitter.of("/chat").to("room").volatile.emit("hello", "text");
// @ts-expect-error The arguments of an event are checked.
emitter.to("room").emit("hello", 1);
