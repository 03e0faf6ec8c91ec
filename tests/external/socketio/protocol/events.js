// Cases of Socket.IO: version 5, and version 4 for clients that speak Engine.IO 3.
//
// Written from docs/socket.io-protocol of socketio/socket.io. The server's other side is the back end of backend.js:
// it says `auth` with what the client sent, and gives `message` and `message-with-ack` back. There are the namespaces
// `/` and `/custom`, and no other one.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { Frames, Polling } from "./connection.js";

const PLACEHOLDERS = '{"_placeholder":true,"num":0},{"_placeholder":true,"num":1}';
const BYTES = [Uint8Array.of(1, 2, 3), Uint8Array.of(), Uint8Array.of(254, 255)];

/** Connects to a namespace by `packet`; the server is to answer with `prefix` and a socket id, then with `auth`. */
async function assertConnects(connection, packet, prefix, auth) {
  await connection.send(packet);
  const [connected, said] = await connection.take(2);
  assert.ok(connected.startsWith(prefix), `${packet} got ${connected}`);
  const answer = JSON.parse(connected.slice(prefix.length));
  assert.deepEqual(Object.keys(answer), ["sid"]);
  assert.ok(typeof answer.sid === "string" && answer.sid.length > 0);
  assert.equal(said, `42${prefix.slice(2)}["auth",${JSON.stringify(auth)}]`);
  return answer.sid;
}

async function assertAnswers(connection, sent, ...wanted) {
  await connection.send(...sent);
  assert.deepEqual(await connection.take(wanted.length), wanted);
}

async function connected(server) {
  const frames = await Frames.open(server);
  await server.echo.greet(frames);
  return frames;
}

/** Runs body with a connection that is in `/`, and closes it. */
function inMain(body) {
  return async (server) => {
    const frames = await connected(server);
    await body(frames);
    frames.close();
  };
}

/** What the server must not stand. */
function assertEnds(...packets) {
  return async (server) => {
    const frames = await connected(server);
    frames.send(...packets);
    assert.deepEqual(await frames.ended(), []);
  };
}

const five = {
  "connect: to the main namespace": async (server) => {
    await assertConnects(await Frames.open(server), "40", "40", {});
  },
  "connect: to the main namespace, with something to say": async (server) => {
    await assertConnects(await Frames.open(server), '40{"token":"größe, 1"}', "40", { token: "größe, 1" });
  },
  "connect: to another namespace": async (server) => {
    await assertConnects(await Frames.open(server), "40/custom,", "40/custom,", {});
  },
  "connect: to another namespace, with something to say": async (server) => {
    await assertConnects(await Frames.open(server), '40/custom,{"token":"a"}', "40/custom,", { token: "a" });
  },
  "connect: to two namespaces over one connection, by polling": async (server) => {
    const polling = await Polling.open(server);
    const main = await assertConnects(polling, "40", "40", {});
    const custom = await assertConnects(polling, "40/custom,", "40/custom,", {});
    assert.equal(new Set([main, custom, polling.handshake.sid]).size, 3, "an id was used twice");
  },
  "connect: an unknown namespace is refused, and the connection lives on": async (server) => {
    const frames = await Frames.open(server);
    await assertAnswers(frames, ["40/random"], '44/random,{"message":"Invalid namespace"}');
    await assertConnects(frames, "40", "40", {});
    frames.close();
  },
  "connect: another first message ends the connection": async (server) => {
    for (const packet of ["4abc", '42["message"]', "41", "43[1]"]) {
      const frames = await Frames.open(server);
      frames.send(packet);
      assert.deepEqual(await frames.ended(), [], packet);
    }
  },
  "connect: who does not, is disconnected in time": async (server) => {
    const started = performance.now();
    const frames = await Frames.open(server);
    await Promise.race([sleep(server.connectTimeout, undefined, { ref: false }), frames.closed]);
    await frames.ended();
    assert.ok(performance.now() - started >= server.connectTimeout - 5, "it was given up too early");
  },
  "disconnect: a client may leave, and come again over the same connection": inMain(async (frames) => {
    frames.send("41");
    // Nothing answers that. The reference server disconnects who is back in the same read, so something is between.
    await assertConnects(frames, "40/custom,", "40/custom,", {});
    await assertConnects(frames, "40", "40", {});
  }),
  "disconnect: leaving one namespace keeps the other": inMain(async (frames) => {
    await assertConnects(frames, "40/custom", "40/custom,", {});
    await assertAnswers(frames, ["41/custom", '42["message","here"]'], '42["message-back","here"]');
  }),
  "event: an empty array ends the connection": assertEnds("42[]"),
  "event: a name that is neither text nor number ends the connection": assertEnds("42[null]"),
  "event: the name of an event of the library's own ends the connection": assertEnds('42["disconnect"]'),
};

const four = {
  "connect: the server says that a client is in the main namespace": async (server) => {
    const frames = await Frames.open(server);
    assert.deepEqual(await frames.take(2), ["40", '42["auth",{}]']);
    frames.close();
  },
  "connect: to another namespace, with something to say": inMain(async (frames) => {
    await assertAnswers(frames, ["40/custom?token=a"], "40/custom,", '42/custom,["auth",{"token":"a"}]');
  }),
  "connect: an unknown namespace is refused": inMain(async (frames) => {
    await frames.send("40/random");
    const [refused] = await frames.take(1);
    // Servers of that time said it as a text, later ones do as for clients of their own time.
    const said = JSON.parse(refused.replace(/^44\/random,/, ""));
    assert.equal(said.message ?? said, "Invalid namespace");
    await assertAnswers(frames, ['42["message","here"]'], '42["message-back","here"]');
  }),
  "disconnect: leaving one namespace keeps the other": inMain(async (frames) => {
    await assertAnswers(frames, ["40/custom"], "40/custom,", '42/custom,["auth",{}]');
    await assertAnswers(frames, ["41/custom", '42["message","here"]'], '42["message-back","here"]');
  }),
};

const both = {
  "event: arguments come back as they were": inMain((frames) =>
    assertAnswers(frames, ['42["message",1,"2",{"3":[true,null]}]'], '42["message-back",1,"2",{"3":[true,null]}]'),
  ),
  "event: without arguments": inMain((frames) => assertAnswers(frames, ['42["message"]'], '42["message-back"]')),
  "event: with binary": inMain((frames) =>
    assertAnswers(
      frames,
      [`452-["message",${PLACEHOLDERS}]`, ...BYTES.slice(0, 2)],
      `452-["message-back",${PLACEHOLDERS}]`, ...BYTES.slice(0, 2),
    ),
  ),
  "event: with binary inside and text beside it, by polling": async (server) => {
    const polling = await Polling.open(server);
    await server.echo.greet(polling);
    const rest = `,"x",{"a":[{"_placeholder":true,"num":0}]}]`;
    await assertAnswers(polling, [`451-["message"${rest}`, BYTES[2]], `451-["message-back"${rest}`, BYTES[2]);
  },
  "callback: is called with the answer": inMain((frames) =>
    assertAnswers(frames, ['42456["message-with-ack",1,"2",{"3":[false]}]'], '43456[1,"2",{"3":[false]}]'),
  ),
  "callback: without arguments, and number 0": inMain((frames) =>
    assertAnswers(frames, ['420["message-with-ack"]'], "430[]"),
  ),
  "callback: with binary": inMain((frames) =>
    assertAnswers(
      frames,
      [`452-789["message-with-ack",${PLACEHOLDERS}]`, BYTES[0], BYTES[2]],
      `462-789[${PLACEHOLDERS}]`, BYTES[0], BYTES[2],
    ),
  ),
  "event: an unknown type ends the connection": assertEnds("4abc"),
  "event: what is no array ends the connection": assertEnds("42{}"),
  "event: what is no JSON ends the connection": assertEnds('42["message",]'),
  "event: a callback's number that is none ends the connection": assertEnds('42abc["message-with-ack",1]'),
  "event: a text where binary is missing ends the connection": assertEnds(
    '451-["message",{"_placeholder":true,"num":0}]', '42["message",1]',
  ),
  "event: binary that was not announced ends the connection": assertEnds(BYTES[0]),
};

/** The cases for clients of a version of Engine.IO, by name. */
export function eventCases(version) {
  return { ...(version === 4 ? five : four), ...both };
}
