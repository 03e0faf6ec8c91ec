/** Interrupts the connection of one server with a proxy, and checks what is delivered and what is reported. */
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { after, before, test, type TestContext } from "node:test";

import type { AdapterOptions } from "../src";
import { Cluster } from "./cluster";
import { Member, NO_HEARTBEATS } from "./member";
import { FaultProxy } from "./proxy";
import { DEADLINE_MS, until } from "./until";

const cluster = new Cluster();
before(() => cluster.start(1));
after(() => cluster.stop());

/** Starts a server behind a proxy, with further addresses, and a server with a direct connection. */
async function setUp(t: TestContext, options: AdapterOptions = {}, fallbacks: string[] = []) {
  const prefix = randomUUID();
  const proxy = new FaultProxy(cluster.node().ports.mqtt);
  const proxied = new Member(t, [await proxy.listen(), ...fallbacks], { prefix, ...options });
  const direct = new Member(t, cluster.urls(0), { prefix, ...NO_HEARTBEATS, heartbeatInterval: options.heartbeatInterval });
  t.after(() => proxy.close());
  await proxied.meet(direct);
  const cut = async () => {
    proxy.set("refuse");
    await until("the connection is lost", () => proxied.adapter.stats().url === undefined);
  };
  return { proxy, proxied, direct, cut };
}

test("a node that only answers pings is abandoned, and the resent event is discarded", async (t) => {
  const second = new FaultProxy(cluster.node().ports.mqtt);
  t.after(() => second.close());
  second.set("refuse");
  const { proxy, proxied, direct } = await setUp(t, { failoverTimeout: 2_000 }, [await second.listen()]);
  await until("the connection is idle", () => {
    const { url, queuedMessages } = proxied.adapter.stats();
    return url !== undefined && queuedMessages === 0;
  });
  proxy.set("mute");
  second.set("forward");
  proxied.io.serverSideEmit("note", 1);
  await until("the duplicate arrives", () => direct.adapter.stats().duplicates > 0);
  proxied.io.serverSideEmit("note", 2);
  await until("the next event arrives", () => direct.notes.includes(2));
  assert.deepEqual(direct.notes, [1, 2]);
});

test("events in both directions wait for the end of an outage", async (t) => {
  const { proxy, proxied, direct, cut } = await setUp(t);
  await cut();
  for (const member of [proxied, direct]) for (const note of [1, 2, 3]) member.io.serverSideEmit("note", note);
  await proxied.error("CONNECTION_FAILED");
  await until("zwerm has stored the events", () => direct.adapter.stats().queuedMessages === 0);
  proxy.set("forward");
  await until("the events arrive", () => direct.notes.length >= 3 && proxied.notes.length >= 3);
  assert.deepEqual([...direct.notes, ...proxied.notes], [1, 2, 3, 1, 2, 3]);
});

test("a full queue drops its oldest messages, and both servers report that", async (t) => {
  const { proxy, proxied, direct, cut } = await setUp(t, { maxQueueBytes: 2_000 });
  await cut();
  for (let note = 0; note < 100; note++) proxied.io.serverSideEmit("note", note);
  assert.ok(proxied.adapter.stats().queuedBytes <= 2_000);
  proxy.set("forward");
  await until("the newest event arrives", () => direct.notes.includes(99));
  await Promise.all([proxied.error("QUEUE_FULL"), direct.error("MESSAGES_LOST")]);
  const missing = 100 - direct.notes.length;
  assert.deepEqual(direct.notes, [...Array(100).keys()].slice(missing));
  assert.ok(missing > 0 && direct.adapter.stats().lost >= missing && proxied.adapter.stats().dropped >= missing);
  assert.equal(proxied.errors.filter(({ code }) => code === "QUEUE_FULL").length, 1);
});

test("a lost session and its messages are reported, and the adapter subscribes again", async (t) => {
  const { proxy, proxied, direct, cut } = await setUp(t);
  await cut();
  direct.io.serverSideEmit("note", "lost");
  await until("zwerm has stored the event", () => direct.adapter.stats().queuedMessages === 0);
  cluster.node().ctl(["client", "delete", proxied.adapter.stats().clientId]);
  proxy.set("forward");
  await Promise.all([proxied.error("SESSION_LOST"), proxied.error("MESSAGES_LOST")]);
  direct.io.serverSideEmit("note", "next");
  await until("the next event arrives", () => proxied.notes.length > 0);
  assert.deepEqual([proxied.notes, proxied.adapter.stats().sessionsLost], [["next"], 1]);
});

test("requests stop waiting for a server that is gone, and include it again when it returns", async (t) => {
  const { proxy, proxied, direct, cut } = await setUp(t, NO_HEARTBEATS);
  await Promise.all([proxied.connectResponder("far"), direct.connectResponder("near")]);
  assert.deepEqual(await direct.poll(), ["far", "near"]);
  await cut();
  // These begin while the server still counts. Only its will can end them.
  const [answers, sockets] = await Promise.all([direct.poll(), direct.io.timeout(DEADLINE_MS).fetchSockets()]);
  assert.deepEqual([answers, sockets.length], [["near"], 1]);
  proxy.set("forward");
  await direct.meet(proxied);
  assert.deepEqual(await direct.poll(), ["far", "near"]);
});

test("requests in both directions outlast a reconnect within exitTimeout", async (t) => {
  const { proxy, proxied, direct, cut } = await setUp(t, { exitTimeout: DEADLINE_MS });
  await Promise.all([proxied.connectResponder("far"), direct.connectResponder("near")]);
  await cut();
  const polls = [direct.poll(), proxied.poll()];
  await proxied.error("CONNECTION_FAILED");
  proxy.set("forward");
  for (const answers of await Promise.all(polls)) assert.deepEqual(answers, ["far", "near"]);
});

test("a server does not take its own outage for the silence of the others", async (t) => {
  const { proxied, cut } = await setUp(t, { heartbeatInterval: 100, heartbeatTimeout: 101 });
  await cut();
  await assert.rejects(proxied.io.timeout(1_500).fetchSockets(), { code: "REQUEST_FAILED" });
  await assert.rejects(proxied.io.timeout(100).emitWithAck("ask"), /timed out/);
});

test("the namespaces that changed during a lost session are learned afterward", async (t) => {
  const { proxy, proxied, direct, cut } = await setUp(t, NO_HEARTBEATS);
  const count = (name: string) => proxied.io.of(name).adapter.serverCount();
  const old = direct.io.of("/old");
  await until("the namespace is known", async () => (await count("/old")) === 2);
  await cut();
  direct.io.of("/new");
  await old.adapter.close();
  await until("zwerm has stored the changes", () => direct.adapter.stats().queuedMessages === 0);
  cluster.node().ctl(["client", "delete", proxied.adapter.stats().clientId]);
  proxy.set("forward");
  await until("the new namespace is known", async () => (await count("/new")) === 2);
  assert.equal(await count("/old"), 1);
});

test("without a node, requests fail, local events work, closing ends, and errors become warnings", async (t) => {
  const proxy = new FaultProxy(cluster.node().ports.mqtt);
  t.after(() => proxy.close());
  proxy.set("refuse");
  const member = new Member(t, (await proxy.listen()).replace("//", "//anna:secret@"), { requestsTimeout: 1 });
  const { events } = await member.connect();
  member.io.emit("hello");
  await until("the local event arrives", () => events.length > 0);
  await assert.rejects(member.io.fetchSockets(), { code: "REQUEST_FAILED" });
  await assert.rejects(member.io.serverSideEmitWithAck("note"), { code: "REQUEST_FAILED" });
  await assert.rejects(member.io.timeout(100).to("nobody").emitWithAck("ask"), /timed out/);
  assert.doesNotMatch(await member.error("CONNECTION_FAILED"), /secret/);

  const warnings: string[] = [];
  process.on("warning", ({ message }) => warnings.push(message));
  member.adapter.events.removeAllListeners("error");
  await member.adapter.close();
  await until("a warning is emitted", () => warnings.some((text) => text.includes("unacknowledged messages")));
});
