// The emit cheat sheet, step by step: a name says what is said to Socket.IO in Node.js, the body does the same here.
//
// A step gets the Stage, its players and the back end. Start at steps.

import assert from "node:assert/strict";
import { within } from "../../clients/js/check.mjs";
import { level, SEVERAL } from "./backend.js";

const BYTES = Uint8Array.of(0, 1, 254, 255);
const HELLO = ["hello", 1, "2", { 3: "4" }];
const ANSWER_TIMEOUT = 10_000; // milliseconds that others have for an answer
const SOON = 200; // when nobody will answer

/** The answer to a command that a client has sent. */
function assertOk([answer]) {
  assert.deepEqual(answer, { ok: true });
}

const byServer = {
  'socket.emit("hello", 1, "2", {3: "4"})': async (stage, [a], backEnd) => {
    await backEnd.emit(`to/${level(a.id)}`, HELLO);
    await stage.heard([[HELLO], [], []]);
  },
  'socket.emit("hello") with nothing, one value, binary, and names that no topic has': async (stage, [a], backEnd) => {
    const events = [["hello"], ["hello", 21.5], ["hello", null], ["hello", BYTES], ["grüße/küche +#%", "ä"]];
    for (const event of events) await backEnd.emit(`to/${level(a.id)}`, event);
    await stage.heard([events, [], []]);
  },
  'mosquitto_pub, which says no type': async (stage, _players, backEnd) => {
    for (const text of ["21.5", "rain", '{"a":[1]}', ""]) await backEnd.publish("$io/main/all/hello", text);
    const events = [["hello", 21.5], ["hello", "rain"], ["hello", { a: [1] }], ["hello"]];
    await stage.heard([events, events, events]);
  },
  'socket.emit("hello", "world", callback)': async (stage, [a], backEnd) => {
    const answer = await backEnd.ask(`$io/main/to/${level(a.id)}/hello`, "world");
    assert.deepEqual([answer.contentType, answer.text], [SEVERAL, '["got","world"]']);
    await stage.heard([[["hello", "world"]], [], []]);
  },
  'an answer is not published in the name of another socket': async (stage, [a, b], backEnd) => {
    await backEnd.subscribe("$io/main/from/+/answered");
    const [others, own] = [b, a].map(({ id }) => `$io/main/from/${level(id)}/answered`);
    for (const responseTopic of [others, own]) {
      await backEnd.answer(`$io/main/to/${level(a.id)}/hello`, [1], { properties: { responseTopic } });
    }
    assert.equal((await backEnd.next(/\/answered$/)).topic, own);
    await stage.heard([[["hello", 1], ["hello", 1]], [], []]);
  },
  'socket.timeout(ms).emit("hello", "world", callback)': async (stage, [a], backEnd) => {
    const ask = (name, timeout) => stage.done({ emit: name, args: ["world"], to: [a.id], timeout });
    const { answers, missing } = await ask("hello", ANSWER_TIMEOUT);
    assert.deepEqual([answers, missing], [[{ socket: a.id, args: ["got", "world"] }], []]);
    const late = await ask("silence", SOON);
    assert.deepEqual([late.answers, late.missing], [[], [a.id]]);
    await stage.heard([[["hello", "world"], ["silence", "world"]], [], []]);
  },
  'io.emit("hello")': async (stage, _players, backEnd) => {
    await backEnd.emit("all", ["hello"]);
    await stage.heard([[["hello"]], [["hello"]], [["hello"]]]);
  },
  'socket.broadcast.emit("hello")': async (stage, [a], backEnd) => {
    await backEnd.emit("all", ["hello"], { except: a.id });
    await stage.heard([[], [["hello"]], [["hello"]]]);
  },
  'io.timeout(ms).emit("hello", callback)': async (stage, players, backEnd) => {
    const { answers } = await backEnd.do({ emit: "hello", args: [7], timeout: ANSWER_TIMEOUT });
    // Somebody who has just left may be among them.
    const ours = players.map(({ id }) => answers.filter(({ socket }) => socket === id));
    assert.deepEqual(ours, players.map(({ id }) => [{ socket: id, args: ["got", 7] }]));
    await stage.heard([[["hello", 7]], [["hello", 7]], [["hello", 7]]]);
  },
  'io.to("my room").emit("hello")': async (stage, _players, backEnd) => {
    await stage.join(["my room"], ["my room"], []);
    await backEnd.emit("to/my room", HELLO);
    await stage.heard([[HELLO], [HELLO], []]);
  },
  'socket.to("my room").emit("hello")': async (stage, [a], backEnd) => {
    await stage.join(["my room"], ["my room"], []);
    await backEnd.emit("to/my room", HELLO, { except: a.id });
    await stage.heard([[], [HELLO], []]);
  },
  'io.except("my room").emit("hello")': async (stage, _players, backEnd) => {
    await stage.join(["my room"], ["my room"], []);
    await backEnd.emit("all", HELLO, { except: "my room" });
    await stage.heard([[], [], [HELLO]]);
  },
  'io.to("a").to(["b", "c"]).except("d").emit("hello")': async (stage) => {
    await stage.join(["a", "b"], ["c", "d"], ["b"]);
    await stage.done({ emit: "hello", args: [1, "2"], to: ["a", "b", "c"], except: ["d"] });
    await stage.heard([[["hello", 1, "2"]], [], [["hello", 1, "2"]]]);
  },
  'io.of("/my-namespace").emit("hello")': async (stage, _players, backEnd) => {
    const other = await stage.connect(1, { namespace: "/my-namespace" });
    await backEnd.emit("all", ["hello", "there"], { namespace: "my-namespace" });
    assert.deepEqual(await within(other.next(), "the event"), ["hello", "there"]);
    await stage.heard([[], [], []]);
  },
  'socket.volatile.emit("hello")': async (_stage, [a], backEnd) => {
    await backEnd.emit(`to/${level(a.id)}`, HELLO, { qos: 0 });
    assert.deepEqual(await within(a.next(), "the event"), HELLO);
  },
  'io.on("connection"), socket.on("hello"), socket.on("disconnect")': async (stage, _players, backEnd) => {
    await backEnd.subscribe("$io/main/from/+/connect", "$io/main/from/+/hello", "$io/main/from/+/disconnect");
    const coming = backEnd.next(/\/connect$/);
    const other = await stage.connect(1);
    const { topic, text } = await coming;
    const from = `$io/main/from/${level(await stage.idOf(other))}`;
    assert.equal(topic, `${from}/connect`);
    const { auth, recovered } = JSON.parse(text);
    assert.deepEqual([auth ?? {}, recovered ?? false], [{}, false]);
    await other.emit("hello", "and goodbye");
    await other.close();
    assert.equal((await backEnd.next(`${from}/hello`)).text, '"and goodbye"');
    await backEnd.next(`${from}/disconnect`);
  },
  'socket.handshake.auth': async (stage, _players, backEnd) => {
    stage.needs("auth");
    await backEnd.subscribe("$io/main/from/+/connect");
    const other = await stage.connect(1, { auth: { token: "abc", age: 7 } });
    const { text } = await backEnd.next(`$io/main/from/${level(other.id)}/connect`);
    assert.deepEqual(JSON.parse(text).auth, { token: "abc", age: 7 });
  },
  'socket.join("x"), io.in("x").fetchSockets(), socket.leave("x")': async (stage, [a, b]) => {
    const ids = (sockets) => sockets.map(({ id }) => id).toSorted().join();
    await stage.join(["x", "y"], ["x"], ["y"]);
    await stage.untilSeen(["x"], (sockets) => ids(sockets) === [a.id, b.id].toSorted().join());
    await stage.done({ leave: ["x"], to: [b.id] });
    await stage.untilSeen(["x"], (sockets) => ids(sockets) === a.id);
  },
  'io.in("x").disconnectSockets()': async (stage) => {
    const other = await stage.connect(1);
    await stage.done({ disconnect: true, to: [await stage.idOf(other)] });
    assert.equal((await within(other.next(), "the end"))[0], "disconnect");
    await stage.heard([[], [], []]);
  },
};

const byClient = {
  'client: socket.emit("hello", 1, "2", {3: "4"})': async (_stage, [a], backEnd) => {
    await backEnd.subscribe("$io/main/from/+/hello");
    const topic = `$io/main/from/${level(a.id)}/hello`;
    for (const [args, contentType, payload] of [
      [[1, "2", { 3: "4" }], SEVERAL, '[1,"2",{"3":"4"}]'],
      [[], undefined, ""],
      [["size"], "application/json", '"size"'],
      [[BYTES], "application/octet-stream", BYTES],
      // an array of two: a number of one byte, and an object of one pair whose value are four bytes
      [[7, { a: BYTES }], "application/vnd.socketio+msgpack", [0x92, 7, 0x81, 0xa1, 0x61, 0xc4, 4, ...BYTES]],
    ]) {
      await a.emit("hello", ...args);
      const message = await backEnd.next(topic);
      assert.deepEqual([message.contentType, message.payload], [contentType, Buffer.from(payload)]);
    }
  },
  'client: socket.emit("hello", "world", callback)': async (_stage, [a], backEnd) => {
    await backEnd.subscribe("$io/main/from/+/hello/+");
    for (const args of [["hi"], [], [1, { 2: [3] }], [BYTES]]) {
      const answering = backEnd.next(/\/hello\//).then(({ topic, text, responseTopic }) => {
        assert.equal(text, '"world"');
        const to = topic.replace("/from/", "/to/");
        assert.equal(responseTopic, to);
        return backEnd.answer(to, args);
      });
      const [answer] = await Promise.all([within(a.ask("hello", "world"), "the callback"), answering]);
      assert.deepEqual(answer, args);
    }
  },
  'client: socket.timeout(ms).emit("hello", callback)': async (stage, [a]) => {
    stage.needs("timeout");
    assert.equal(await within(a.askWithin(SOON, "silence"), "an error"), null);
  },
  'client: io(url, {retries: 3, ackTimeout: 10000})': async (stage, _players, backEnd) => {
    stage.needs("retries");
    await backEnd.subscribe("$io/main/from/+/hello/+");
    const other = await stage.connect(1, { retries: 3, ackTimeout: 10_000 });
    const answering = backEnd.next(/\/hello\//).then(({ responseTopic }) => backEnd.answer(responseTopic, ["got"]));
    const [answer] = await Promise.all([within(other.ask("hello", "safe"), "the callback"), answering]);
    assert.deepEqual(answer, [null, "got"]);
  },
};

const withoutServer = {
  'socket.emit("$join", "kitchen", callback)': async (stage, [a, b], backEnd) => {
    for (const player of [a, b]) assertOk(await within(player.ask("$join", "kitchen"), "the callback"));
    await backEnd.emit("to/kitchen", HELLO);
    await stage.heard([[HELLO], [HELLO], []]);
  },
  'socket.emit("$leave", "kitchen")': async (stage, [a, b], backEnd) => {
    for (const player of [a, b]) assertOk(await within(player.ask("$join", "kitchen"), "the callback"));
    assertOk(await within(b.ask("$leave", "kitchen"), "the callback"));
    await backEnd.emit("to/kitchen", HELLO);
    await stage.heard([[HELLO], [], []]);
    assertOk(await within(a.ask("$leave", "kitchen"), "the callback"));
  },
  'a room that is a socket or a person cannot be joined': async (_stage, [a, b]) => {
    for (const room of [b.id, "@anna"]) {
      const [answer] = await within(a.ask("$join", room), "the callback");
      assert.equal(typeof answer.error, "string");
    }
  },
  'socket.emit("$emit", "hello", ...)': async (stage, [a]) => {
    await a.emit("$emit", ...HELLO);
    await a.emit("$emit", "hello", { a: BYTES });
    const events = [HELLO, ["hello", { a: BYTES }]];
    await stage.heard([events, events, events], a);
  },
  'socket.emit("$broadcast", "hello", ...)': async (stage, [a]) => {
    await a.emit("$broadcast", ...HELLO);
    await stage.heard([[], [HELLO], [HELLO]], a);
  },
  'socket.emit("$in", "kitchen", "hello", ...)': async (stage, [a, b]) => {
    await stage.join(["kitchen"], ["kitchen"], []);
    await a.emit("$in", "kitchen", ...HELLO);
    await stage.heard([[HELLO], [HELLO], []], a);
    await b.emit("$in", ["kitchen", "nowhere"], ...HELLO);
    await stage.heard([[HELLO], [HELLO], []], b);
  },
  'socket.emit("$to", "kitchen", "hello", ...)': async (stage, [a]) => {
    await stage.join(["kitchen"], ["kitchen"], []);
    await a.emit("$to", "kitchen", ...HELLO);
    await stage.heard([[], [HELLO], []], a);
  },
  'socket.emit("$to", SOCKET, "hello", ...)': async (stage, [a, , c]) => {
    await a.emit("$to", c.id, ...HELLO);
    await stage.heard([[], [], [HELLO]], a);
  },
  'socket.emit("$who", "kitchen", callback)': async (stage, [a, b, c]) => {
    await stage.join(["kitchen"], ["kitchen"], []);
    const [answer] = await within(a.ask("$who", "kitchen"), "the callback");
    const ids = answer.sockets.map(({ id }) => id);
    assert.deepEqual(ids.toSorted(), [a.id, b.id].toSorted());
    const [refused] = await within(c.ask("$who", "kitchen"), "the callback");
    assert.equal(typeof refused.error, "string", "c is not in the room");
  },
};

/** Runs body with a client in `/mqtt`, and a topic that nobody else uses. */
function inMqtt(body) {
  return async (stage, _players, backEnd) => {
    const other = await stage.connect(0, { namespace: "/mqtt" });
    const ask = async (...event) => assertOk(await within(other.ask(...event), `the callback of ${event[0]}`));
    const hears = async (...event) => assert.deepEqual(await within(other.next(), "a message"), ["message", ...event]);
    await body({ backEnd, ask, hears, other, topic: `sensors/${Math.random()}` });
  };
}

const inNamespaceMqtt = {
  '/mqtt: socket.emit("subscribe", "sensors/#")': inMqtt(async ({ backEnd, ask, hears, topic }) => {
    await backEnd.publish(`${topic}/kept`, "21.50", { retain: true });
    await ask("subscribe", `${topic}/#`);
    await hears(`${topic}/kept`, 21.5, { qos: 0, retain: true });
    await backEnd.publish(`${topic}/new`, "rain");
    await hears(`${topic}/new`, "rain", { qos: 0, retain: false });
    await backEnd.publish(`${topic}/new`, Buffer.from(BYTES));
    await hears(`${topic}/new`, BYTES, { qos: 0, retain: false });
    await backEnd.publish(`${topic}/kept`, "", { retain: true });
  }),
  '/mqtt: socket.emit("subscribe", [...], {qos: 1, as: "text"})': inMqtt(async ({ backEnd, ask, hears, topic }) => {
    await ask("subscribe", [`${topic}/a`, `${topic}/b`], { qos: 1, as: "text" });
    for (const place of ["a", "b"]) {
      await backEnd.publish(`${topic}/${place}`, "21.50");
      await hears(`${topic}/${place}`, "21.50", { qos: 1, retain: false });
    }
  }),
  '/mqtt: socket.emit("unsubscribe", ...)': inMqtt(async ({ backEnd, ask, hears, topic }) => {
    await ask("subscribe", [`${topic}/a`, `${topic}/b`]);
    await ask("unsubscribe", `${topic}/a`);
    for (const place of ["a", "b"]) await backEnd.publish(`${topic}/${place}`, "1");
    await hears(`${topic}/b`, 1, { qos: 0, retain: false });
  }),
  '/mqtt: socket.emit("publish", "lamp/1/set", ...)': inMqtt(async ({ backEnd, ask, topic }) => {
    await backEnd.subscribe(topic);
    for (const [value, payload] of [["on", "on"], [21.5, "21.5"], [{ a: 1 }, '{"a":1}'], [BYTES, BYTES]]) {
      await ask("publish", topic, value, { qos: 1 });
      assert.deepEqual((await backEnd.next(topic)).payload, Buffer.from(payload));
    }
    await ask("publish", `${topic}/kept`, "on", { qos: 1, retain: true });
    await backEnd.subscribe(`${topic}/kept`);
    const { text, retain } = await backEnd.next(`${topic}/kept`);
    assert.deepEqual([text, retain], ["on", true]);
    await backEnd.publish(`${topic}/kept`, "", { retain: true });
  }),
  '/mqtt: what is not for clients is refused': inMqtt(async ({ other }) => {
    const filters = ["$io/#", "$SYS/#", "$share/g/$io/#", "$share/g/$SYS/#", "$exclusive/$io/main/all/hello"];
    const topics = ["$io/main/all/hello", "$delayed/0/$io/main/all/hello"];
    const events = [...filters.map((filter) => ["subscribe", filter]), ...topics.map((topic) => ["publish", topic, 1])];
    const taken = [];
    for (const event of events) {
      const [answer] = await within(other.ask(...event), "the callback");
      if (answer.error !== "not authorized") taken.push(event.join(" "));
    }
    assert.deepEqual(taken, []);
  }),
};

/** In the order of the cheat sheet, by name. */
export const steps = { ...byServer, ...byClient, ...withoutServer, ...inNamespaceMqtt };

/** Where `socketio.connect` is "backend", which then has to answer for everybody who comes. */
export const admission = {
  "io.use((socket, next) => ...)": async (stage, _players, backEnd) => {
    await backEnd.subscribe("$io/main/from/+/connect/+");
    const answer = async (answer) => {
      const { topic } = await backEnd.next(/\/connect\//);
      await backEnd.answer(topic.replace("/from/", "/to/"), [answer]);
    };
    const refused = stage.connect(0).then(() => assert.fail("it was let in"), ({ message }) => message);
    await answer({ error: "not you", data: { code: 7 } });
    assert.match(await refused, /not you/);
    const [guest] = await Promise.all([stage.connect(1), answer({ join: ["kitchen"] })]);
    await backEnd.emit("to/kitchen", HELLO);
    assert.deepEqual(await within(guest.next(), "the event"), HELLO);
  },
};
