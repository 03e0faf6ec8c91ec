// Cases of Engine.IO, versions 3 and 4: opening, messages, heartbeat, closing, and the upgrade to WebSocket.
//
// Written from docs/engine.io-protocol of socketio/socket.io. What a version does not have is in `only`.

import assert from "node:assert/strict";
import { request as httpRequest } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import { address, Frames, Polling, request } from "./connection.js";
import { together } from "./echo.js";

const EARLY = 5; // milliseconds by which timers may differ
const HELLO = "hello, größe 12 € 😀";
const BYTES = Uint8Array.of(0, 1, 2, 254, 255);
const NOOP = "6";

const TRANSPORT_UNKNOWN = 0;
const SESSION_UNKNOWN = 1;
const BAD_METHOD = 2;
const VERSION_UNKNOWN = 5;

function assertHandshake(server, handshake, upgrades) {
  const { sid, ...rest } = handshake;
  assert.ok(typeof sid === "string" && sid.length > 0, "no sid");
  if (server.version === 3) delete rest.maxPayload; // may be there
  const { pingInterval, pingTimeout } = server;
  const limit = server.version === 3 ? {} : { maxPayload: server.maxPayload };
  assert.deepEqual(rest, { upgrades, pingInterval, pingTimeout, ...limit });
}

async function assertRefused(url, code, options) {
  const { status, body } = await request(url, options);
  assert.equal(status, 400, body.toString());
  assert.equal(JSON.parse(body).code, code, body.toString());
}

/** Neither polling nor frames go on with this session. */
async function assertGone(polling) {
  await assertRefused(polling.url, SESSION_UNKNOWN);
}

/** A client cannot see when a request has arrived: all is done again, with a longer pause, until the order is right. */
async function untilInOrder(attempt) {
  for (let pause = 5; pause < 5000; pause *= 2) {
    if (await attempt(pause)) return;
  }
  assert.fail("the first request never came first");
}

async function opened(server, transport) {
  const connection = await transport.open(server);
  await server.echo.greet(connection);
  return connection;
}

async function assertEcho(connection, { sent, back }) {
  await connection.send(...sent);
  assert.deepEqual(await connection.take(back.length), back);
}

/** A POST whose end is held back. */
function slowPost(url) {
  let answered;
  const status = new Promise((resolve) => (answered = resolve));
  const post = httpRequest(url, { method: "POST", headers: { "Content-Length": 2 } }, (response) => {
    response.resume();
    answered(response.statusCode);
  });
  post.on("error", () => answered(undefined)); // the connection was cut
  post.write("4");
  return { status, finish: () => post.end("x") };
}

const opening = {
  "polling: a session opens": async (server) => {
    const { handshake } = await Polling.open(server);
    assertHandshake(server, handshake, ["websocket"]);
  },
  "websocket: a session opens, with nothing to upgrade to": async (server) => {
    const frames = await Frames.open(server);
    assertHandshake(server, frames.handshake, []);
    frames.close();
  },
  "polling: two sessions have two ids": async (server) => {
    const [one, two] = [await Polling.open(server), await Polling.open(server)];
    assert.notEqual(one.handshake.sid, two.handshake.sid);
  },
  "polling: an unknown transport is refused": async (server) => {
    await assertRefused(address(server, {}), TRANSPORT_UNKNOWN);
    await assertRefused(address(server, { transport: "pigeon" }), TRANSPORT_UNKNOWN);
  },
  "websocket: an unknown transport is refused": async (server) => {
    for (const transport of [undefined, "pigeon"]) {
      assert.deepEqual(await new Frames(server, { transport }).ended(), []);
    }
  },
  "polling: only GET opens a session": async (server) => {
    const url = address(server, { transport: "polling" });
    for (const method of ["POST", "PUT", "DELETE"]) await assertRefused(url, BAD_METHOD, { method });
  },
  "polling: an unknown session is refused": async (server) => {
    const url = address(server, { transport: "polling", sid: "unknown" });
    await assertRefused(url, SESSION_UNKNOWN);
    await assertRefused(url, SESSION_UNKNOWN, { method: "POST", body: "4x" });
  },
  "websocket: an unknown session is refused": async (server) => {
    assert.deepEqual(await new Frames(server, { sid: "unknown" }).ended(), []);
  },
  "polling: pages of other origins may read the answers": async (server) => {
    const Origin = "http://elsewhere.example";
    const url = address(server, { transport: "polling" });
    const asked = { Origin, "Access-Control-Request-Method": "POST", "Access-Control-Request-Headers": "content-type" };
    const before = await request(url, { method: "OPTIONS", headers: asked });
    const { headers } = await request(url, { headers: { Origin } });
    assert.equal(before.status, 204);
    for (const answer of [before.headers, headers]) {
      assert.ok(["*", Origin].includes(answer.get("Access-Control-Allow-Origin")), "no page may read it");
    }
    assert.match(before.headers.get("Access-Control-Allow-Methods"), /POST/);
    assert.match(before.headers.get("Access-Control-Allow-Headers"), /content-type|\*/i);
  },
};

/** Where version 3 is served, too, a request without a version is taken for one of those clients. */
const openingFour = {
  "polling: an unknown version is refused": async (server) => {
    for (const EIO of [undefined, "abc", "3"]) {
      await assertRefused(address(server, { EIO, transport: "polling" }), VERSION_UNKNOWN);
    }
  },
  "websocket: an unknown version is refused": async (server) => {
    for (const EIO of [undefined, "abc", "3"]) assert.deepEqual(await new Frames(server, { EIO }).ended(), []);
  },
};

const messages = {
  "polling: one message comes back": async (server) => {
    await assertEcho(await opened(server, Polling), server.echo.text(HELLO));
  },
  "polling: several messages in one request come back in order": async (server) => {
    const { text } = server.echo;
    await assertEcho(await opened(server, Polling), together(text("one"), text("2:4"), text(HELLO)));
  },
  "polling: text and binary messages come back in order": async (server) => {
    const { text, binary } = server.echo;
    await assertEcho(await opened(server, Polling), together(text(HELLO), binary(BYTES), text("and")));
  },
  "polling: what is no packet ends the session": async (server) => {
    const polling = await opened(server, Polling);
    const post = request(polling.url, { method: "POST", body: "abc" });
    const status = await post.then((answer) => answer.status, () => 400); // the connection may be cut as well
    assert.ok([200, 400].includes(status), `answered with ${status}`);
    await assertGone(polling);
  },
  "polling: two GETs at once end the session": (server) =>
    untilInOrder(async () => {
      const polling = await opened(server, Polling);
      const answers = await Promise.all([polling.get(), polling.get()]);
      const [served, refused] = answers.sort((a, b) => a.status - b.status);
      if (served.packets[0] === "2") return false; // a ping answered one before the other came
      assert.deepEqual([served.status, served.packets], [200, ["1"]]);
      assert.equal(refused.status, 400);
      await assertGone(polling);
      return true;
    }),
  "polling: two POSTs at once end the session": (server) =>
    untilInOrder(async (pause) => {
      const polling = await opened(server, Polling);
      const first = slowPost(polling.url);
      await sleep(pause);
      const second = await polling.post(["4x"]).catch(() => ({ status: 400 }));
      first.finish();
      if (second.status === 200) return false;
      assert.equal(second.status, 400);
      await first.status;
      await assertGone(polling);
      return true;
    }),
  "polling: a body that is too long is refused": async (server) => {
    const polling = await opened(server, Polling);
    const post = polling.post([`4${"x".repeat(server.maxPayload)}`]);
    // It may be refused before all of it was sent, which fetch takes for a failure.
    assert.ok([413, undefined].includes(await post.then((answer) => answer.status, () => undefined)));
  },
  "websocket: text comes back": async (server) => {
    const frames = await opened(server, Frames);
    await assertEcho(frames, server.echo.text(HELLO));
    frames.close();
  },
  "websocket: binary comes back": async (server) => {
    const frames = await opened(server, Frames);
    await assertEcho(frames, server.echo.binary(BYTES));
    frames.close();
  },
  "websocket: what is no packet ends the session": async (server) => {
    const frames = await opened(server, Frames);
    frames.socket.send("abc");
    await frames.ended();
  },
};

const messagesThree = {
  "polling: binary bodies both ways": async (server) => {
    const { text, binary } = server.echo;
    const { sent, back } = together(text(HELLO), binary(BYTES));
    const polling = await opened(server, Polling);
    await polling.sendBinary(...sent);
    const { body, packets } = await polling.get();
    assert.deepEqual(packets, back.slice(0, packets.length));
    assert.equal(body[0] <= 1, packets.some((packet) => packet instanceof Uint8Array), "base64 was not asked for");
    if (packets.length < back.length) await polling.take(back.length - packets.length);
  },
  "polling: binary in base64 for who asks for it": async (server) => {
    const polling = await Polling.open(server, { b64: 1 });
    await server.echo.greet(polling);
    const { sent, back } = server.echo.binary(BYTES);
    await polling.send(...sent);
    const packets = [];
    while (packets.length < back.length) {
      const answer = await polling.get();
      assert.match(answer.body.toString(), /^\d/);
      packets.push(...answer.packets);
    }
    assert.deepEqual(packets, back);
  },
};

const heartbeatFour = {
  "polling: pings that are answered keep the session": async (server) => {
    const polling = await opened(server, Polling);
    for (let number = 0; number < 3; number += 1) {
      assert.deepEqual((await polling.get()).packets, ["2"]);
      await polling.send("3");
    }
  },
  "polling: who does not answer a ping is gone": async (server) => {
    const { pingInterval, pingTimeout } = server;
    const started = performance.now();
    const polling = await opened(server, Polling);
    let answer;
    do answer = await polling.get();
    while (answer.status === 200);
    assert.ok(performance.now() - started >= pingInterval + pingTimeout - EARLY, "it was given up too early");
    await assertGone(polling);
  },
  "websocket: pings that are answered keep the session": async (server) => {
    const frames = await opened(server, Frames);
    frames.silent = true;
    for (let number = 0; number < 3; number += 1) {
      assert.deepEqual(await frames.take(1), ["2"]);
      frames.send("3");
    }
    frames.close();
  },
};

const heartbeatThree = {
  "polling: pings are answered": async (server) => {
    const polling = await opened(server, Polling);
    for (let number = 0; number < 3; number += 1) await assertEcho(polling, { sent: ["2"], back: ["3"] });
  },
  "polling: who sends no ping is gone": async (server) => {
    const { pingInterval, pingTimeout } = server;
    const started = performance.now();
    const polling = await opened(server, Polling);
    const { status } = await polling.get(); // held until then
    assert.ok(performance.now() - started >= pingInterval + pingTimeout - EARLY, "it was given up too early");
    assert.ok([200, 400].includes(status), `answered with ${status}`);
    await assertGone(polling);
  },
  "websocket: pings are answered": async (server) => {
    const frames = await opened(server, Frames);
    for (let number = 0; number < 3; number += 1) await assertEcho(frames, { sent: ["2"], back: ["3"] });
    frames.close();
  },
};

const closing = {
  "websocket: who is silent is gone": async (server) => {
    const { pingInterval, pingTimeout } = server;
    const started = performance.now();
    const frames = await opened(server, Frames);
    frames.silent = true;
    await frames.ended();
    assert.ok(performance.now() - started >= pingInterval + pingTimeout - EARLY, "it was given up too early");
  },
  "polling: a client that closes gets its GET back": (server) =>
    untilInOrder(async (pause) => {
      const polling = await opened(server, Polling);
      const waiting = polling.get();
      await sleep(pause);
      await polling.send("1");
      const { status, packets } = await waiting;
      await assertGone(polling);
      if (status === 400 || packets[0] === "2") return false; // it came after the goodbye, or the ping before
      assert.deepEqual([status, packets], [200, [NOOP]]);
      return true;
    }),
  "websocket: a client that closes is disconnected": async (server) => {
    const frames = await opened(server, Frames);
    frames.silent = true; // a server may take it for a mere hint that no pong will come
    frames.send("1");
    await frames.ended();
  },
};

/** A polling session and the WebSocket that it has probed. */
async function probed(server) {
  const polling = await opened(server, Polling);
  const frames = await Frames.open(server, { sid: polling.handshake.sid });
  frames.send("2probe");
  assert.deepEqual(await frames.take(1), ["3probe"]);
  return [polling, frames];
}

/** The same when it has moved, which the echo shows. */
async function upgraded(server) {
  const [polling, frames] = await probed(server);
  frames.send("5");
  await assertEcho(frames, server.echo.text("moved"));
  return [polling, frames];
}

const upgrade = {
  "upgrade: the GET that waits is given back": async (server) => {
    const [polling, frames] = await probed(server);
    let answer;
    do answer = await polling.get();
    while (answer.packets[0] === "2"); // a ping that came before
    assert.deepEqual([answer.status, answer.packets], [200, [NOOP]]);
    frames.send("5");
    await assertEcho(frames, server.echo.text(HELLO));
    frames.close();
  },
  "upgrade: what waits for a GET comes as frames": async (server) => {
    const polling = await opened(server, Polling);
    const { sent, back } = together(server.echo.text("one"), server.echo.binary(BYTES));
    await polling.send(...sent);
    const frames = await Frames.open(server, { sid: polling.handshake.sid });
    frames.send("2probe");
    assert.deepEqual(await frames.take(1), ["3probe"]);
    frames.send("5");
    assert.deepEqual(await frames.take(back.length), back);
    frames.close();
  },
  "upgrade: polling goes on when the WebSocket fails": async (server) => {
    const [polling, frames] = await probed(server);
    frames.close();
    const { sent, back } = server.echo.text(HELLO);
    await polling.send(...sent);
    const packets = [];
    while (packets.length < back.length) {
      const answer = await polling.get();
      assert.equal(answer.status, 200, answer.body.toString());
      packets.push(...answer.packets.filter((packet) => packet !== NOOP && packet !== "2"));
    }
    assert.deepEqual(packets, back);
  },
  "upgrade: requests are refused afterwards": async (server) => {
    const [polling, frames] = await upgraded(server);
    const { status } = await polling.get();
    assert.equal(status, 400);
    await assertEcho(frames, server.echo.text(HELLO));
    frames.close();
  },
  "upgrade: a second WebSocket is refused afterwards": async (server) => {
    const [polling, frames] = await upgraded(server);
    assert.deepEqual(await new Frames(server, { sid: polling.handshake.sid }).ended(), []);
    await assertEcho(frames, server.echo.text(HELLO));
    frames.close();
  },
};

const only = {
  3: { ...messagesThree, ...heartbeatThree },
  4: { ...openingFour, ...heartbeatFour },
};

/** The cases of a version, by name. */
export function engineCases(version) {
  return { ...opening, ...messages, ...closing, ...upgrade, ...only[version] };
}
