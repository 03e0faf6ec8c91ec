/** Checks the emitter against a server and real clients. */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";

import { createEmitter } from "../src";
import { Cluster } from "./cluster";
import { Member } from "./member";
import { FaultProxy } from "./proxy";
import { DEADLINE_MS, until } from "./until";

const cluster = new Cluster();
before(() => cluster.start(1));
after(() => cluster.stop());

test("an emitter reaches the selected sockets in order, receives nothing and is not counted", async (t) => {
  const member = new Member(t, cluster.urls(0), {});
  member.io.of("/chat");
  const [one, two, chat] = [await member.connect(), await member.connect(), await member.connect("/chat")];
  await until("the server is connected", () => member.adapter.stats().url !== undefined);

  const emitter = createEmitter(cluster.urls(0), { closeTimeout: DEADLINE_MS });
  t.after(() => emitter.close());
  emitter.emit("all", Buffer.from("a"));
  emitter.in(String(one.client.id)).socketsJoin("room");
  emitter.to(["room"]).compress(false).emit("inside");
  emitter.except("room").emit("outside");
  emitter.socketsLeave("room");
  emitter.to("room").emit("nobody");
  emitter.of("chat").emit("chat");
  emitter.serverSideEmit("note", 1);
  emitter.disconnectSockets();
  await until("all has arrived", () => !one.client.connected && !two.client.connected && chat.events.length > 0);
  const all = ["all", Buffer.from("a")];
  assert.deepEqual([one.events, two.events, chat.events], [[all, ["inside"]], [all, ["outside"]], [["chat"]]]);
  assert.deepEqual([member.notes, await member.io.of("/").adapter.serverCount()], [[1], 1]);
  const subscribes = (id: string) => cluster.node().ctl(["client", "show", id]).includes("socket.io/+");
  assert.deepEqual([member.adapter, emitter].map((each) => subscribes(each.stats().clientId)), [true, false]);
});

test("invalid events throw, and closing fails if a message was not sent", async (t) => {
  const proxy = new FaultProxy(cluster.node().ports.mqtt);
  t.after(() => proxy.close());
  proxy.set("refuse");
  const emitter = createEmitter(await proxy.listen(), { closeTimeout: 1 }, "/chat");
  assert.equal(emitter.to("room").nsp, "/chat");
  emitter.events.on("error", () => undefined);
  assert.throws(() => emitter.emit("disconnect"), /reserved/);
  assert.throws(() => emitter.serverSideEmit("ask", () => 1), /cannot receive acknowledgments/);
  emitter.emit("lost");
  await assert.rejects(emitter.close(), { code: "MESSAGE_NOT_SENT" });
});
