// The Topics page.

import assert from "node:assert/strict";
import { within } from "../clients/js/check.mjs";
import { scenario } from "./browser.js";
import { api, changePolicy, connect, nextEvent } from "./cluster.js";

const RETAIN = { qos: 1, retain: true };

const branch = (tab, topic) => tab.page.locator(`.tree li[data-key="${topic}"] > .branch > .level`);
const payloadOf = (tab) => tab.page.getByRole("group", { name: "Payload" });

async function watch(tab, filter, more = {}) {
  await tab.go(`topics?${new URLSearchParams({ filter, ...more })}`);
  await tab.sees(/^Live$/);
}

export async function checkTopics(tab) {
  const [publisher, subscriber] = [await connect(2, "robot-2"), await connect(3, "panel-2")];
  await subscriber.subscribeAsync("cell/#", { qos: 1 });
  // A message can be deleted between the requests that list and read it.
  tab.expectFailedRequests(/404.*retained\/message/);
  for (const [name, body] of [
    ["retained messages can be browsed, viewed in three formats and deleted", retained],
    ["a message from the form reaches a subscriber", publishing],
    ["a live topic has a value, a history, changes, a plot and subscribers", liveTopic],
    ["a payload of up to 64 KiB is shown whole", longPayloads],
    ["a denied message does not become the value of its topic", denied],
    ["a search finds live and retained topics in closed branches", searching],
    ["retained messages are counted, and then deleted by filter", deleting],
    ["the page says what it has skipped and dropped", overload],
    ["histories give way to last values when memory is short", memory],
  ]) {
    await scenario(`topics: ${name}`, () => body(tab, publisher, subscriber));
  }
}

async function retained(tab, publisher) {
  const json = '{"serial":12345678901234567890,"tags":[]}';
  await publisher.publishAsync("plant/line-1/state", json, RETAIN);
  await publisher.publishAsync("plant/line-1/frame", Buffer.from([0xff, 0x00, 0x10]), RETAIN);
  await watch(tab, "plant/#");
  await tab.button("plant 2 retained").click();
  await tab.button("line-1 2 retained").click();
  await branch(tab, "plant/line-1/state").getByText(json).click();
  await tab.sees("robot-2", tab.card("Retained message"));
  assert.equal(await payloadOf(tab).textContent(), '{\n  "serial": 12345678901234567890,\n  "tags": []\n}');
  await tab.button("Text").click();
  assert.equal(await payloadOf(tab).textContent(), json);
  await tab.button("Hex").click();
  assert.match(await payloadOf(tab).textContent(), /^0000 {2}7b 22 73 /);

  await branch(tab, "plant/line-1/frame").click();
  await tab.sees("ff 00 10", payloadOf(tab));
  await tab.button("Delete").click();
  await tab.confirm("Delete retained message", "plant/line-1/frame");
  await tab.button("plant 1 retained").waitFor();
  await branch(tab, "plant/line-1/frame").waitFor({ state: "detached" });
}

async function publishing(tab, _, subscriber) {
  await watch(tab, "#", { topic: "cell/command" });
  const received = nextEvent(subscriber, "message");
  await tab.fill(tab.card("Publish a message"), { Payload: "start" });
  await tab.page.getByLabel("Retain", { exact: true }).check();
  await tab.button("Publish").click();
  assert.deepEqual((await within(received, "the message")).slice(0, 2).map(String), ["cell/command", "start"]);
  await tab.button("cell 1 live · 1 retained").waitFor();

  tab.expectFailedRequests(/400.*(publish|trace)/);
  await tab.fill(tab.card("Publish a message"), { Topic: "cell/#" });
  await tab.button("Publish").click();
  await tab.sees(/topic/i, tab.card("Publish a message").getByRole("alert"));
  await tab.fill(tab.main, { "Live topic filter": "cell/#/x" });
  await tab.button("Watch").click();
  await tab.sees("Invalid topic filter");
}

async function liveTopic(tab, publisher) {
  const publish = (celsius) =>
    publisher.publishAsync("cell/freezer", JSON.stringify({ rpm: 900, air: { celsius }, mode: "eco" }), { qos: 1 });
  await watch(tab, "cell/#");
  for (const celsius of [-18, -21, -19.125]) await publish(celsius);
  await branch(tab, "cell").click();
  await branch(tab, "cell/freezer").getByText("-19.125").click();
  const plot = tab.card("Plot");
  assert.deepEqual(await plot.getByRole("button").allTextContents(), ["rpm", "air.celsius"]);
  await tab.button("air.celsius").click();
  await tab.sees(/^Value-19.125$/, plot);
  await tab.sees(/^-21$/, plot.locator(".plot"));
  await tab.sees(/^-21$/, tab.rows("History"));
  await tab.button("Changes").click();
  const changes = await tab.page.locator(".payload :is(del, ins)").allTextContents();
  assert.deepEqual(changes, ['-     "celsius": -21\n', '+     "celsius": -19.125\n']);

  await tab.rows("History", "-18").getByRole("button").click();
  await publish(-17);
  await tab.sees("-17", branch(tab, "cell/freezer"));
  assert.match(await payloadOf(tab).textContent(), /-18/);

  await tab.rows("Subscribers", "panel-2", "cell/#").getByRole("link").click();
  await tab.card("Session").waitFor();
  await publish(-16);
  await tab.page.goBack();
  await tab.sees("5 messages, newest first");

  await tab.button("Pause").click();
  await tab.sees(/^Paused$/);
  await publish(-15);
  await tab.button("Resume").click();
  await tab.sees(/^Live$/);
  await publisher.publishAsync("cell/freezer", "+04.5", { qos: 1 });
  await tab.button("Payload", plot).click();
  await tab.sees(/^Value4.5$/, plot);
  assert.equal(await tab.rows("History").count(), 6);
}

async function longPayloads(tab, publisher) {
  await watch(tab, "report", { topic: "report" });
  const whole = "the end".padStart(65_536, "data ");
  await publisher.publishAsync("report", whole, { qos: 1 });
  assert.ok((await payloadOf(tab).textContent()) === whole, "the payload is incomplete");
  await publisher.publishAsync("report", `${whole}!`, { qos: 1 });
  await tab.sees("Only the beginning of the payload is shown.");
}

async function denied(tab, publisher) {
  const rule = { deny: "publish", topic: "valve", client_id: "guest" };
  await changePolicy({ add_rule: { role: "everyone", rule, first: true } });
  await watch(tab, "valve");
  await publisher.publishAsync("valve", "closed", { qos: 1 });
  await assert.rejects((await connect(1, "guest")).publishAsync("valve", "open", { qos: 1 }));
  await tab.sees("1 rejected");
  await tab.sees("closed", branch(tab, "valve"));
}

async function searching(tab, publisher) {
  await publisher.publishAsync("site/a/Boiler/mode", "auto", RETAIN);
  await watch(tab, "site/#");
  await publisher.publishAsync("site/b/pump/bar", "3", { qos: 1 });
  await publisher.publishAsync("site/b/boiler/bar", "1.8", { qos: 1 });
  await tab.fill(tab.main, { Search: "BOIL" });
  await tab.sees("auto", branch(tab, "site/a/Boiler/mode"));
  await tab.sees("1.8", branch(tab, "site/b/boiler/bar"));
  assert.equal(await branch(tab, "site/b/pump").count(), 0);
  await tab.fill(tab.main, { Search: "site/+/pump/#" });
  await branch(tab, "site/b/pump/bar").waitFor();
  assert.equal(await tab.page.locator(".tree .level").count(), 4);
  await tab.fill(tab.main, { Search: "turbine" });
  await tab.sees("No topic matches");
}

async function deleting(tab, publisher) {
  const remaining = async () => (await api("GET", "retained?filter=old/%23")).items.map(({ topic }) => topic);
  const topics = ["old/kept", ...Array.from({ length: 1050 }, (_, index) => `old/${index}/state`)];
  for (let start = 0; start < topics.length; start += 30) {
    await Promise.all(topics.slice(start, start + 30).map((topic) => publisher.publishAsync(topic, "1", RETAIN)));
  }
  await watch(tab, "unused");
  await branch(tab, "old").click();
  await tab.button("Load more").click();
  await tab.page.locator(".tree ul ul .level").nth(199).waitFor();
  await tab.button("Delete retained…").click();
  await tab.fill(tab.dialog, { "Topic filter": "old/+/state" });
  await tab.button("Count").click();
  await tab.button("Delete 1,050 retained messages").waitFor();
  assert.equal((await remaining())[0], "old/0/state", "counting must delete nothing");
  await tab.confirm("Delete 1,050 retained messages", "old/0/state");
  await tab.sees("Deleted 1,050 retained messages.");
  assert.deepEqual(await remaining(), ["old/kept"]);
  await branch(tab, "old/0").waitFor({ state: "detached" });
}

/** The stream is simulated, because what a node skips depends on the speed of the machine. */
async function overload(tab) {
  const message = { publisher: "meter", size: 1, payload: { text: "1" } };
  const records = Array.from({ length: 10_005 }, (_, index) => ({
    type: "record",
    message: { ...message, topic: `meters/${index}` },
  }));
  const items = [...records, { type: "skipped", count: 1234 }, { type: "ended" }];
  const body = items.map((item) => `${JSON.stringify(item)}\n`).join("");
  await tab.page.route(/api\/v1\/trace/, (route) => route.fulfill({ body }), { times: 1 });
  await tab.go("topics?filter=meters/%23&topic=meters/0");
  await tab.sees("This view has skipped 1,234 messages.");
  await tab.sees("10,005 messages on 10,000 topics");
  await tab.sees("There are too many topics to keep.");
  const names = await tab.page.locator(".tree ul ul .name").allTextContents();
  assert.deepEqual([names.length, ...names.slice(0, 2)], [100, "0", "6"]);
  await tab.button("Watch only this").click();
  await tab.sees(/^Live$/);
}

async function memory(tab) {
  const [few, many] = await tab.page.evaluate(async (base) => {
    const { LiveTopics } = await import(`${base}ui/live-topics.js`);
    const payload = { text: "x".repeat(65_536) };
    return [50, 5000].map((topics) => {
      const live = new LiveTopics();
      for (let index = 0; index < 5000; index += 1) {
        live.add({ at_us: index, message: { topic: `${index % topics}`, publisher: "camera", payload } });
      }
      return { topics: live.topics.size, kept: [...live.topics.values()].flatMap(({ messages }) => messages).length };
    });
  }, tab.base);
  assert.equal(few.topics, 50);
  assert.ok(few.kept <= 256 && many.kept <= 256, `${few.kept} and ${many.kept} messages exceed 32 MiB`);
}
