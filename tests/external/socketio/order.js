// What one back-end connection publishes takes effect in order, and a confirmed join or leave has taken effect. The clients, the
// back end and the HTTP API are on different nodes. See scene.js for the arguments.

import assert from "node:assert/strict";
import { once } from "node:events";
import { within } from "../clients/js/check.mjs";
import { Report } from "./report.js";
import { askOverHttp, connect, logUntil, startBackEnd, startStockServer, urls } from "./scene.js";

const ROUNDS = Array.from({ length: 5 }, (_, round) => round);
const OK = { ok: true };

const report = new Report();
const backEnd = await startBackEnd(1, "$io/main/from/+/call/+");
const other = await startBackEnd(2);
const stock = await startStockServer();

/** What a handler does for one call, without waiting in between. `api` is the stock server's or a back end's. */
function handle(api, room) {
  api.emitToRoom(room, "too early");
  api.emit("before the answer");
  api.join(room);
  api.emitToRoom(room, "member");
  api.emitExcept(room, "excluded");
  api.answer();
  api.emit("after the answer");
  api.leave(room);
  api.emitToRoom(room, "too late");
  api.emitExcept(room, "not excluded");
  api.emit("end");
}

stock.server.on("connection", (socket) =>
  socket.on("call", (room, answer) => {
    const api = {
      emit: (name) => socket.emit(name, room),
      emitToRoom: (to, name) => stock.server.to(to).emit(name, room),
      emitExcept: (except, name) => stock.server.except(except).emit(name, room),
      join: (name) => socket.join(name),
      leave: (name) => socket.leave(name),
      answer,
    };
    handle(api, room);
  }),
);

async function handleAsBackEnd(id, answerQos) {
  const { text, responseTopic } = await backEnd.next(/\/call\//);
  const room = JSON.parse(text);
  const api = {
    emit: (name) => backEnd.emit(`to/${id}`, [name, room]),
    emitToRoom: (to, name) => backEnd.emit(`to/${to}`, [name, room]),
    emitExcept: (except, name) => backEnd.emit("all", [name, room], { except }),
    join: (name) => backEnd.publish("$io/main/do", JSON.stringify({ join: [name], to: [id] })),
    leave: (name) => backEnd.publish("$io/main/do", JSON.stringify({ leave: [name], to: [id] })),
    answer: () => backEnd.answer(responseTopic, [], { qos: answerQos }),
  };
  handle(api, room);
}

function call(socket, room) {
  socket.emit("call", room, () => socket.log.push(["answer", room]));
  return logUntil(socket, "end");
}

/** The two kinds of socket: with a persistent session, and in memory. */
for (const [kind, recovery] of [["recoverable", 1], ["transient", 0]]) {
  const check = (name, body) =>
    report.check(`${kind}: ${name}`, async () => {
      const socket = await connect(urls[0], { query: { recovery } });
      await body(socket, socket.id).finally(() => socket.disconnect());
    });

  for (const answerQos of [1, 0]) {
    await check(`a handler has the stock server's effects, with an answer of QoS ${answerQos}`, async (socket, id) => {
      const reference = await connect(stock.url);
      for (const round of ROUNDS) {
        const room = `handler ${round}`;
        const [log] = await Promise.all([call(socket, room), handleAsBackEnd(id, answerQos)]);
        assert.deepEqual(log, await call(reference, room));
      }
    });
  }

  const confirmations = {
    "its answer": async (request) => assert.deepEqual(await backEnd.do(request), OK),
    "its PUBACK": (request) => backEnd.publish("$io/main/do", JSON.stringify(request)),
    "its HTTP response": async (request) => assert.deepEqual(JSON.parse(await askOverHttp(request)), OK),
  };
  for (const [by, confirm] of Object.entries(confirmations)) {
    await check(`a join or leave holds for other connections after ${by}`, async (socket, id) => {
      for (const round of ROUNDS) {
        const room = `confirmed ${round}`;
        await confirm({ join: [room], to: [id] });
        await other.emit(`to/${room}`, ["member", round]);
        await confirm({ leave: [room], to: [room] });
        await other.emit(`to/${room}`, ["too late", round]);
      }
      await other.emit(`to/${id}`, ["end"]);
      assert.deepEqual(await logUntil(socket, "end"), ROUNDS.map((round) => ["member", round]));
    });
  }

  await check("requests see the effects of earlier ones, and not of later ones", async (socket, id) => {
    socket.on("question", (_, answer) => answer("yes"));
    const many = Array.from({ length: 40 }, (_, number) => `many ${number}`);
    const [before, , , after, asked] = await Promise.all([
      backEnd.do({ fetch: true, to: ["b"] }),
      backEnd.do({ join: ["a", ...many], to: [id] }),
      backEnd.do({ join: ["b"], to: ["a"] }),
      backEnd.do({ fetch: true, to: ["b"] }),
      backEnd.do({ emit: "question", args: [1], to: ["b"], timeout: 15_000 }),
      backEnd.emit("to/b", ["news", 2]),
      backEnd.do({ emit: "end", to: ["b"] }),
    ]);
    assert.deepEqual([before.count, after.count, asked.answers], [0, 1, [{ socket: id, args: ["yes"] }]]);
    assert.deepEqual(await logUntil(socket, "end"), [["question", 1], ["news", 2]]);
  });

  await check("a disconnect comes after earlier events and before later ones", async (socket, id) => {
    const [, answer, , { count }] = await Promise.all([
      backEnd.emit(`to/${id}`, ["goodbye", 1]),
      backEnd.do({ disconnect: true, to: [id] }),
      backEnd.emit(`to/${id}`, ["too late", 2]),
      backEnd.do({ fetch: true, to: [id] }),
    ]);
    assert.deepEqual([await logUntil(socket, "disconnect"), answer, count], [[["goodbye", 1]], OK, 0]);
  });
}

await report.check("a socket that is offline is reported as missing, and joins when it returns", async () => {
  await backEnd.subscribe("$io/main/from/+/$offline", "$io/main/from/+/$joined");
  const socket = await connect(urls[0], { transports: ["websocket"], reconnection: false, query: { recovery: 1 } });
  const { id } = socket;
  socket.io.engine.close();
  await backEnd.next(`$io/main/from/${id}/$offline`);
  assert.deepEqual(await backEnd.do({ join: ["later"], to: [id] }), { ok: true, missing: [id] });
  await within(once(socket.connect(), "connect"), "its return");
  assert.equal((await backEnd.next(`$io/main/from/${id}/$joined`)).text, '"later"');
});
report.end();
