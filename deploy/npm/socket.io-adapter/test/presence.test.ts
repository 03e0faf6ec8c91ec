/** Unit tests of discovery and heartbeats, with simulated time and a link that only records. */
import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";

import { MessageType } from "socket.io-adapter";

import type { Link } from "../src/link";
import { type Message, serverMessage } from "../src/message";
import { resolveOptions } from "../src/options";
import { Presence } from "../src/presence";

const { HEARTBEAT, INITIAL_HEARTBEAT, SERVER_SIDE_EMIT_RESPONSE } = MessageType;
const SETTINGS = resolveOptions("mqtt://127.0.0.1:1", {});

function setUp(t: TestContext) {
  t.mock.timers.enable({ apis: ["setTimeout", "setInterval"] });
  /** The namespace of each message. */
  const sent: string[] = [];
  const link = { clientId: "own", epoch: 0, send: ({ nsp }: Message) => sent.push(nsp) } as unknown as Link;
  const namespaces = new Map(["/", "/a"].map((name) => [name, {}]));
  const presence = new Presence(SETTINGS, link, namespaces);
  presence.start();
  sent.length = 0;
  const announce = (sender: string, type: MessageType, recipient: string | null) => {
    presence.receive(sender, { message: serverMessage(type, sender, { epoch: 0, namespaces: ["/"] }), recipient });
  };
  return { presence, sent, announce };
}

test("one heartbeat covers all namespaces", (t) => {
  const { presence, sent, announce } = setUp(t);
  announce("known", HEARTBEAT, "own");
  // A server's first message to arrive can be the start of a namespace, if its greeting preceded the subscription.
  for (const sender of ["known", "unknown"]) {
    presence.receive(sender, { message: { type: INITIAL_HEARTBEAT, uid: "x", nsp: "/a" }, recipient: null });
  }
  assert.deepEqual(presence.roster.members("/a"), ["known", "unknown"]);
  t.mock.timers.tick(SETTINGS.heartbeatInterval);
  assert.deepEqual(sent, [""]);
});

test("a request before the connection waits for the servers that answer the greeting, and for no later one", (t) => {
  const { presence, announce } = setUp(t);
  const ends: unknown[] = [];
  let requestId = "";
  const request = { namespace: "/", timeoutMs: 60_000, onResponse: () => undefined, onEnd: (error: unknown) => ends.push(error) };
  presence.requests.open(request, (id) => (requestId = id));
  const respond = (uid: string) => {
    presence.requests.receive(uid, { type: SERVER_SIDE_EMIT_RESPONSE, uid, nsp: "/", data: { requestId, packet: uid } });
  };
  t.mock.timers.tick(10_000);
  presence.resume();
  announce("fast", HEARTBEAT, "own");
  respond("fast");
  announce("slow", HEARTBEAT, "own");
  announce("later", INITIAL_HEARTBEAT, null);
  t.mock.timers.tick(2_000);
  assert.equal(ends.length, 0);
  respond("slow");
  assert.deepEqual(ends, [null]);
});
