/** Checks namespaces, payloads and requests on one node, which accepts only small packets. */
import assert from "node:assert/strict";
import { randomBytes, randomUUID } from "node:crypto";
import { after, before, test, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { connectAsync } from "mqtt";
import * as notepack from "notepack.io";
import type { ServerOptions } from "socket.io";

import type { AdapterOptions, NamespaceAdapter } from "../src";
import { encodeBatch } from "../src/frame";
import { Cluster } from "./cluster";
import { Member, NO_HEARTBEATS } from "./member";
import { DEADLINE_MS, until } from "./until";

const encode = (value: unknown) => notepack.encode(value) as Buffer;
const cluster = new Cluster();
before(() => cluster.start(1, '[mqtt]\nmax_packet_size = "8KiB"'));
after(() => cluster.stop());

async function pair(t: TestContext, options: AdapterOptions = {}, server: Partial<ServerOptions> = {}) {
  const shared = { prefix: randomUUID(), ...options };
  const [a, b] = [new Member(t, cluster.urls(0), shared, server), new Member(t, cluster.urls(0), shared, server)];
  await a.meet(b);
  return { a, b, prefix: shared.prefix };
}

test("namespaces with any characters are kept apart", async (t) => {
  const { a, b } = await pair(t);
  const names = ["/a", "/a/b", "/+", "/#", "/$SYS", "/\0", "/a b", "/日本語🐝", "/" + "x".repeat(70_000)];
  const received: unknown[] = [];
  for (const name of names) b.io.of(name).on("name", (value: string) => received.push([name, value]));
  for (const name of names) a.io.of(name).serverSideEmit("name", name);
  await until("all events arrive", () => received.length >= names.length);
  assert.deepEqual(
    received,
    names.map((name) => [name, name]),
  );
});

test("a dynamic namespace sees other servers at once, and can emit after its cleanup", async (t) => {
  const { a, b } = await pair(t, {}, { cleanupEmptyChildNamespaces: true });
  const counts: number[] = [];
  b.io.of(/^\/team-\d+$/);
  a.io.of(/^\/team-\d+$/).on("connection", (socket) => {
    void socket.nsp.fetchSockets().then((sockets) => counts.push(sockets.length));
    socket.on("disconnect", () => socket.nsp.emit("left"));
  });
  // The first request waits for the discovery period, which would hide a namespace that starts without its peers.
  await a.io.of("/unshared").fetchSockets();
  const far = await b.connect("/team-1");
  b.io.serverSideEmit("note", "created");
  await until("the namespace is announced", () => a.notes.length > 0);

  const near = await a.connect("/team-1");
  await until("the sockets are fetched", () => counts.length > 0);
  assert.deepEqual(counts, [2]);
  near.client.close();
  await until("the last event arrives", () => far.events.length > 0);
  assert.deepEqual(far.events, [["left"]]);
  assert.equal(await b.io.of("/team-1").adapter.serverCount(), 1);
});

test("remote clients receive the same values as local ones", async (t) => {
  const { a, b } = await pair(t);
  const [near, far] = [await a.connect(), await b.connect()];
  class Price {
    cents = 150;
    toJSON = () => `$${this.cents / 100}`;
  }
  const bytes = new Uint8Array([1, 2, 3, 4]);
  const changing = { value: 1 };
  a.io.emit("binary", Buffer.from("a"), bytes.buffer, bytes.subarray(1, 3), { deep: [Buffer.alloc(0), bytes] });
  a.io.emit("json", new Price(), new Date(0), undefined, { absent: undefined, method: () => 1 }, new Map([[1, 2]]));
  a.io.emit("scalars", 2 ** 53 - 1, -0.1, NaN, "🐝", null, changing);
  a.io.emit("plain", undefined, { absent: undefined }, changing);
  changing.value = 2;
  await until("all events arrive", () => near.events.length === 4 && far.events.length === 4);
  assert.deepEqual(far.events, near.events);
  assert.deepEqual(far.events[1], ["json", "$1.5", "1970-01-01T00:00:00.000Z", null, {}, {}]);
});

test("an event above the maximum packet size arrives in order", async (t) => {
  const { a, b } = await pair(t);
  const notes = [new Date(0), randomBytes(100_000), Infinity];
  for (const note of notes) a.io.serverSideEmit("note", note);
  await until("all events arrive", () => b.notes.length === 3);
  assert.deepEqual(b.notes, notes);
  assert.deepEqual([a.errors, a.adapter.stats().disconnects], [[], 0]);
});

test("the events of one tick share an MQTT message", async (t) => {
  const { a, b } = await pair(t, NO_HEARTBEATS);
  await until("the queue is empty", () => a.adapter.stats().queuedMessages === 0);
  const { batches } = a.adapter.stats();
  for (let count = 0; count < 50; count++) a.io.serverSideEmit("note", count);
  await until("all events are acknowledged", () => b.notes.length === 50 && a.adapter.stats().queuedMessages === 0);
  // A reply to the other server's first heartbeat may add a frame.
  assert.ok(a.adapter.stats().batches - batches <= 2);
});

test("events before the connection is up and just before closing are delivered", async (t) => {
  const prefix = randomUUID();
  const b = new Member(t, cluster.urls(0), { prefix });
  await until("the receiver is connected", () => b.adapter.stats().url !== undefined);
  const a = new Member(t, cluster.urls(0), { prefix, closeTimeout: 120_000 });
  a.io.serverSideEmit("note", "early");
  await a.io.close();
  await until("the event arrives", () => b.notes.length > 0);
  assert.deepEqual([b.notes, a.errors], [["early"], []]);
  a.io.serverSideEmit("note", "late");
  assert.match(await a.error("MESSAGE_NOT_SENT"), /the adapter is closed/);
});

test("prefixes separate applications, even if one extends the other", async (t) => {
  const outer = await pair(t);
  const inner = await pair(t, { prefix: `${outer.prefix}/inner` });
  inner.a.io.serverSideEmit("note", "inner");
  await until("the inner event arrives", () => inner.b.notes.length > 0);
  outer.a.io.serverSideEmit("note", "outer");
  await until("the outer event arrives", () => outer.b.notes.length > 0);
  assert.deepEqual([outer.b.notes, inner.b.notes], [["outer"], ["inner"]]);
});

test("malformed messages are reported and skipped", async (t) => {
  const { b, prefix } = await pair(t);
  const { client } = await b.connect();
  const publisher = await connectAsync(cluster.node().url);
  t.after(() => publisher.endAsync());
  const invalid = [Buffer.from([0xc1]), encode("text"), encode([99, "x", "/", null, {}]), encode([6, "x", "/", null, { opts: {} }])];
  const valid = encode([9, "x", "/", null, { packet: ["note", "valid"] }]);
  const frames = ["", "{}", Buffer.from([1, 0, 0, 0, 0, 0, 0, 9]), encodeBatch({ sequence: 0, messages: [...invalid, valid] })];
  for (const frame of frames) await publisher.publishAsync(`${prefix}/other`, frame, { qos: 1 });
  await until("the valid message arrives", () => b.notes.length > 0);
  assert.match(await b.error("MALFORMED_MESSAGE"), /from "other"/);
  assert.deepEqual([b.adapter.stats().malformed, b.io.of("/").sockets.has(String(client.id))], [7, true]);
});

test("a value that cannot be encoded and a listener that throws affect no other event", async (t) => {
  const { a, b } = await pair(t);
  b.io.on("fail", () => assert.fail("broken listener"));
  const cycle: unknown[] = [];
  cycle.push(cycle);
  a.io.serverSideEmit("note", cycle);
  a.io.serverSideEmit("fail");
  a.io.serverSideEmit("note", "next");
  await until("the next event arrives", () => b.notes.length > 0);
  assert.deepEqual(b.notes, ["next"]);
  await a.error("MESSAGE_NOT_SENT");
  assert.match(await b.error("HANDLER_FAILED"), /broken listener/);
});

test("a request may take as long as requestsTimeout allows", async (t) => {
  const { a, b } = await pair(t, { requestsTimeout: 120_000 });
  b.io.on("slow", (reply: (value: string) => void) => void sleep(5_100).then(() => reply("answer")));
  assert.deepEqual(await a.io.serverSideEmitWithAck("slow"), ["answer"]);
  const impatient = await pair(t, { requestsTimeout: 1 });
  await impatient.a.io.timeout(DEADLINE_MS).fetchSockets();
  await assert.rejects(impatient.a.io.serverSideEmitWithAck("unanswered"), /timeout reached: missing 1 responses/);
});

test("with connection state recovery, events are unchanged and clients reconnect as new sockets", async (t) => {
  const { a, b } = await pair(t, {}, { connectionStateRecovery: {} });
  const { client, events } = await b.connect();
  a.io.emit("hello", "text");
  await until("the event arrives", () => events.length > 0);
  assert.deepEqual(events, [["hello", "text"]]);
  const { id } = client;
  client.io.reconnectionDelay(1).engine.close();
  await until("the client has a new ID", () => client.connected && client.id !== id);
  assert.equal(client.recovered, false);
});

test("allRooms lists the rooms of all servers", async (t) => {
  const { a, b } = await pair(t);
  const [near, far] = [await a.connect(), await b.connect()];
  a.io.local.socketsJoin(["near", "both"]);
  b.io.local.socketsJoin(["far", "both"]);
  const rooms = await (a.io.of("/").adapter as NamespaceAdapter).allRooms();
  assert.deepEqual(rooms, new Set(["near", "far", "both", near.client.id, far.client.id]));
});

test("functions and symbols are left out, as in JSON", async (t) => {
  const { a, b } = await pair(t);
  const kept = { since: new Date(0), key: Buffer.from("a") };
  b.io.on("connection", (socket) => (socket.data = { ...kept, tag: Symbol(), cleanups: [() => 1] }));
  await b.connect();
  const sockets = await a.io.fetchSockets();
  assert.deepEqual(sockets[0]?.data, { ...kept, cleanups: [null] });
});

test("a local broadcast with acknowledgments does not wait for other servers", async (t) => {
  const { a, b } = await pair(t);
  await Promise.all([a.connectResponder("near"), b.connectResponder("far")]);
  assert.deepEqual(await a.io.local.timeout(DEADLINE_MS).emitWithAck("ask"), ["near"]);
});

test("servers that share an adapter exchange events, and close separately", async (t) => {
  const { a, b } = await pair(t);
  const second = new Member(t, cluster.urls(0), {}, { adapter: a.adapter });
  await until("both are connected", () => a.adapter.stats().url !== undefined);
  second.io.serverSideEmit("note", "second");
  await until("the event arrives", () => a.notes.length > 0 && b.notes.length > 0);
  await a.io.close();
  b.io.serverSideEmit("note", "still there");
  await until("the next event arrives", () => second.notes.length > 0);
  assert.deepEqual([second.notes, a.adapter.stats().url], [["still there"], cluster.node().url]);
});

test("a disconnect handler can make a request and emit its result while the server closes", async (t) => {
  const { a, b } = await pair(t, { closeTimeout: DEADLINE_MS });
  a.io.on("connection", (socket) => {
    socket.on("disconnect", () => void a.io.fetchSockets().then(({ length }) => a.io.emit("online", length)));
  });
  const [, far] = [await a.connect(), await b.connect()];
  await a.io.close();
  await until("the event arrives", () => far.events.length > 0);
  assert.deepEqual([far.events, a.errors], [[["online", 1]], []]);
});
