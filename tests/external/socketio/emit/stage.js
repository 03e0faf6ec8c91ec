// What the steps of the emit cheat sheet play with: clients on all nodes, and a back end. Start at Stage.

import assert from "node:assert/strict";
import { DEADLINE, within } from "../../clients/js/check.mjs";
import { Unsupported } from "../report.js";

/** What the steps play with: `players` in order of their nodes, and the back end. */
export class Stage {
  players = [];
  guests = [];

  constructor(client, transport, backEnd) {
    Object.assign(this, { client, transport, backEnd });
  }

  /** A player for each node. */
  async enter() {
    for (const node of this.client.urls.keys()) {
      const player = await within(this.client.connect(node, this.transport), "a connection");
      this.players.push(player);
      player.id = await this.idOf(player);
    }
  }

  /** What a socket in `/` is to back ends: clients of 2.x take the id of their connection for its id, which is its alias. */
  async idOf(player) {
    const { sockets } = await this.done({ fetch: true, to: [player.id] });
    assert.equal(sockets.length, 1, `${player.id} is not there`);
    return sockets[0].id;
  }

  /** One more, until the step has ended. */
  async connect(node, options) {
    const guest = await within(this.client.connect(node, this.transport, options), "a connection");
    this.guests.push(guest);
    return guest;
  }

  /** After a step, also one that failed: nothing of it is left for the next. */
  async clear() {
    await Promise.all(this.guests.splice(0).map((guest) => guest.close()));
    const left = await this.untilFence().catch(() => [[["disconnect"]]]);
    if (!left.flat().some(([name]) => name === "disconnect")) return;
    await this.end();
    await this.enter();
  }

  async end() {
    await Promise.all(this.players.splice(0).map((player) => player.close()));
  }

  /** Ends a step that uses a feature which this client does not have. */
  needs(feature) {
    if (!this.client.features.has(feature)) throw new Unsupported(feature);
  }

  /** Each player in turn must have heard just these events; the back end sends the fence unless `sender` does. */
  async heard(expected, sender) {
    assert.deepEqual(await this.untilFence(sender), expected);
  }

  /** What each has heard before it. */
  async untilFence(sender) {
    const fence = `${Math.random()}`;
    if (sender) await sender.emit("$emit", "fence", fence);
    else await this.backEnd.emit("all", ["fence", fence]);
    return Promise.all(this.players.map((player) => untilFence(player, fence)));
  }

  /** Rooms of the players, told by the back end. */
  async join(...rooms) {
    for (const [place, join] of rooms.entries()) await this.done({ join, to: [this.players[place].id] });
  }

  /** Looks at the sockets in some rooms until they are as they should be. */
  async untilSeen(to, holds) {
    const deadline = performance.now() + DEADLINE;
    for (;;) {
      const { count, sockets } = await this.done({ fetch: true, to });
      assert.equal(count, sockets.length);
      if (holds(sockets)) return;
      assert.ok(performance.now() < deadline, `still so: ${JSON.stringify(sockets)}`);
    }
  }

  async done(command) {
    const answer = await this.backEnd.do(command);
    assert.equal(answer.error, undefined, answer.error);
    return answer;
  }
}

async function untilFence(player, fence) {
  const events = [];
  for (;;) {
    const event = await within(player.next(), `a fence after ${JSON.stringify(events)}`);
    if (event[0] === "fence" && event[1] === fence) return events;
    events.push(event);
  }
}
