// The Topics page.

import assert from "node:assert/strict";
import { once } from "node:events";
import { within } from "../clients/js/check.mjs";
import { scenario } from "./browser.js";
import { api, changePolicy, connect, mosquitto, mosquittoPub, nextEvent } from "./cluster.js";

const RETAIN = { qos: 1, retain: true };

const branch = (tab, topic) => tab.page.locator(`.tree li[data-key="${topic}"] > .branch > .level`);
const payloadOf = (tab) => tab.page.getByRole("group", { name: "Payload" });
const fieldsOf = (tab) => tab.page.getByRole("group", { name: "Plotted fields" }).getByRole("button");

const download = (tab) => tab.download(() => tab.button("Download").click());

async function retainAll(publisher, topics) {
  for (let start = 0; start < topics.length; start += 30) {
    await Promise.all(topics.slice(start, start + 30).map((topic) => publisher.publishAsync(topic, "1", RETAIN)));
  }
}

function simulateTrace(tab, items) {
  const body = [...items, { type: "ended" }].map((item) => `${JSON.stringify(item)}\n`).join("");
  return tab.page.route(/api\/v1\/trace/, (route) => route.fulfill({ body }), { times: 1 });
}

async function watch(tab, filter, more = {}) {
  await tab.go(`topics?${new URLSearchParams({ filter, ...more })}`);
  await tab.sees(/^Live$/);
}

export default async function checkTopics(tab) {
  const [publisher, subscriber] = [await connect(2, "robot-2"), await connect(3, "panel-2")];
  await subscriber.subscribeAsync("cell/#", { qos: 1 });
  for (const [name, body] of [
    ["retained messages can be browsed, viewed in three formats and deleted", retained],
    ["a message from the form reaches a subscriber", publishing],
    ["a live topic has a value, a history, changes, a plot and subscribers", liveTopic],
    ["a payload of up to 64 KiB is shown whole", longPayloads],
    ["a retained payload of any size is indented, copied and downloaded", wholePayloads],
    ["a payload that is replaced while it is read is not downloaded", replacedPayload],
    ["ON, OFF, true and false are plotted", switches],
    ["wills and delayed messages appear as a subscriber receives them", willsAndDelays],
    ["the $SYS values of one node are shown", sysValues],
    ["a denied message does not become the value of its topic", denied],
    ["a search finds live and retained topics in closed branches", searching],
    ["a search follows empty pages until its text changes", longSearch],
    ["a link reveals its topic beyond the first page of a branch", revealing],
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
  assert.deepEqual(await fieldsOf(tab).allTextContents(), ["rpm", "air.celsius"]);
  await tab.button("air.celsius").click();
  await tab.sees(/^rpm900$/, plot);
  await tab.sees(/^air.celsius \(right axis\)-19.125$/, plot);
  await tab.sees("air.celsius: lowest -21 at", plot);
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
  await tab.sees(/^Value \(right axis\)4.5$/, plot);
  assert.equal(await tab.rows("History").count(), 6);
}

async function longPayloads(tab, publisher) {
  await watch(tab, "report", { topic: "report" });
  const whole = "the end".padStart(65_536, "data ");
  await publisher.publishAsync("report", whole, { qos: 1 });
  assert.ok((await payloadOf(tab).textContent()) === whole, "the payload is incomplete");
  assert.ok(`${await download(tab)}` === whole, "the download is incomplete");
  await publisher.publishAsync("report", `${whole}!`, { qos: 1 });
  await tab.sees("Only the beginning of the payload is shown.");
  await tab.sees("Truncated, so it cannot be copied or downloaded");
  assert.equal(await tab.page.getByRole("button", { name: /^(Copy|Download)$/ }).count(), 0);
}

async function wholePayloads(tab) {
  // It has three parts, and characters of three bytes cross their boundaries.
  const devices = Array.from({ length: 9000 }, (_, id) => ({ id, name: "€".repeat(60) }));
  const json = `${JSON.stringify(devices)}\r\n`;
  await watch(tab, "big/#", { topic: "big/devices" });
  await mosquittoPub("big/devices", json, "-r");
  await tab.rows("History").waitFor();
  await tab.button("Copy").waitFor();
  assert.match(await payloadOf(tab).textContent(), /^\[\n {2}\{\n {4}"id": 0,\n/);
  await tab.button("Show more").click();
  await tab.sees('"id": 2000,', payloadOf(tab));
  assert.ok(`${await download(tab)}` === json, "the download differs");

  await tab.page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
  const clipboard = await tab.page.evaluateHandle(() => navigator.clipboard);
  const copied = async (confirmation) => {
    await tab.button("Copy").click();
    await tab.sees(confirmation);
    return clipboard.evaluate((original) => original.readText());
  };
  assert.ok((await copied(/^Copied .* MiB/)) === json, "the copy differs");
  // A page that is served over plain HTTP from another host has no clipboard API.
  await tab.page.evaluate(() => Object.defineProperty(navigator, "clipboard", { value: undefined }));
  await mosquittoPub("big/devices", "a\r\n<b>", "-r");
  await tab.sees("<b>", payloadOf(tab));
  assert.equal(await copied("Copied 6 B."), "a\r\n<b>");

  const image = Buffer.from(Uint8Array.from({ length: 1_600_000 }, (_, index) => index % 251));
  await mosquittoPub("big/image", image, "-r");
  await watch(tab, "big/#", { topic: "big/image" });
  assert.ok(image.equals(await download(tab)), "the binary download differs");
  assert.equal(await tab.button("Copy").count(), 0);
}

async function replacedPayload(tab) {
  await mosquittoPub("big/log", "a".repeat(1_000_000), "-r");
  await watch(tab, "unused", { topic: "big/log" });
  const replace = (route) => mosquittoPub("big/log", "b".repeat(1_000_000), "-r").then(() => route.fallback());
  await tab.page.route(/offset=/, replace, { times: 1 });
  await tab.button("Download").click();
  await tab.sees("Failed to download the payload. The message was replaced or deleted.");
}

async function switches(tab) {
  await watch(tab, "lamp", { topic: "lamp" });
  const plot = tab.card("Plot");
  for (const [index, state] of ["ON", "OFF", "True", "false", "on", "FALSE"].entries()) {
    await mosquittoPub("lamp", state);
    await tab.rows("History").nth(index).waitFor();
    await tab.sees(index % 2 ? /^Value0$/ : /^Value1$/, plot);
  }
  await mosquittoPub("lamp", '{"state":"ON","mode":"online"}');
  await tab.button("state", plot).click();
  await tab.sees(/^state1$/, plot);
  assert.deepEqual(await fieldsOf(tab).allTextContents(), ["Payload", "state"]);
}

async function willsAndDelays(tab) {
  await watch(tab, "#", { topic: "pump/status" });
  await mosquittoPub("pump/status", "online", "-r");
  await tab.sees("online", branch(tab, "pump/status"));
  const will = ["--will-topic", "pump/status", "--will-payload", "offline"];
  const device = mosquitto("sub", 3, "-i", "pump", "-t", "pump/status", ...will);
  try {
    await within(once(device.stdout, "data"), "the retained message");
  } finally {
    device.kill("SIGKILL");
  }
  await tab.sees("offline", branch(tab, "pump/status"));
  await tab.sees("offline", payloadOf(tab));
  await tab.sees(/^pump$/, tab.page.locator(".origin"));

  await mosquittoPub("$delayed/3600/pump/later", "not due");
  await mosquittoPub("$delayed/1/pump/job", "due");
  await tab.sees("due", branch(tab, "pump/job"));
  assert.equal(await branch(tab, "pump/later").count(), 0);
}

async function sysValues(tab) {
  const topic = "$SYS/broker/uptime";
  await watch(tab, topic, { topic });
  await tab.sees(/^node-\d$/, tab.page.locator(".origin"));

  // The stream is simulated, so that the number of records is known.
  const nodes = ["node-1", "node-2"];
  const records = nodes.flatMap((node) =>
    [topic, `$SYS/brokers/${node}/uptime`].map((name) => ({
      type: "record",
      step: "published",
      node,
      message: { topic: name, publisher: "$SYS", size: 1, payload: { text: "1" } },
    })),
  );
  await simulateTrace(tab, [{ type: "started", nodes, missing: [] }, ...records]);
  await tab.go("topics?filter=$SYS/%23");
  await tab.sees("3 messages on 3 topics");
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
  await mosquittoPub("$vendor/Turbine", "idle", "-r");
  await tab.sees("idle", branch(tab, "$vendor/Turbine"));
}

/** The pages are simulated, because a node returns an empty one only after 200,000 topics. */
async function longSearch(tab) {
  const pattern = /retained\?filter=%23&contains=/;
  let endlessPages = 0;
  await tab.page.route(pattern, (route) => {
    const query = new URL(route.request().url()).searchParams;
    const page = Number(query.get("after")) + 1;
    const isEndless = query.get("contains") === "endless";
    if (isEndless) endlessPages += 1;
    const isLast = !isEndless && page === 30;
    const items = isLast ? [{ topic: "haystack/needle", size: 5000 }] : [];
    return route.fulfill({ json: { items, next: isLast ? null : `${page}` } });
  });
  await watch(tab, "unused");
  const continued = tab.page.waitForRequest(/contains=endless.*after=/);
  await tab.fill(tab.main, { Search: "endless" });
  await continued;
  assert.equal(await tab.page.getByText("No topic matches").count(), 0);
  const halfway = tab.page.waitForRequest(/contains=needle.*after=15/).then(() => endlessPages);
  await tab.fill(tab.main, { Search: "needle" });
  await branch(tab, "haystack/needle").waitFor();
  assert.equal(endlessPages, await halfway, "the earlier search must stop");
  await tab.page.unroute(pattern);
}

async function revealing(tab, publisher) {
  const numbers = Array.from({ length: 150 }, (_, index) => 100 + index);
  await retainAll(publisher, numbers.flatMap((number) => [`herd/dev-${number}/a`, `herd/dev-240/tag-${number}`]));
  async function seesSelected(topic) {
    await branch(tab, topic).and(tab.page.locator("[aria-current]")).waitFor();
    await tab.page.waitForFunction(() => {
      const [tree, row] = [".tree", ".tree [aria-current]"].map((part) => document.querySelector(part));
      const [outer, inner] = [tree.getBoundingClientRect(), row?.getBoundingClientRect()];
      return inner?.top >= outer.top && inner.bottom <= outer.bottom;
    });
  }
  for (const topic of ["herd/dev-190/a", "herd/dev-230", "herd/dev-240/tag-249"]) {
    await watch(tab, "unused", { topic });
    await seesSelected(topic);
  }
  await tab.button("Load more").last().click();
  await branch(tab, "herd/dev-249").waitFor();
  assert.equal(await branch(tab, "herd/dev-240").count(), 1);

  await tab.fill(tab.main, { Search: "tag-222" });
  await branch(tab, "herd/dev-100").waitFor({ state: "detached" });
  await branch(tab, "herd/dev-240/tag-222").click();
  await tab.fill(tab.main, { Search: "" });
  await branch(tab, "herd/dev-100").waitFor();
  await seesSelected("herd/dev-240/tag-222");
}

async function deleting(tab, publisher) {
  const remaining = async () => (await api("GET", "retained?filter=old/%23")).items.map(({ topic }) => topic);
  const topics = ["old/kept", ...Array.from({ length: 1050 }, (_, index) => `old/${index}/state`)];
  await retainAll(publisher, topics);
  await watch(tab, "unused", { search: "/state" });
  await tab.sees("The search stopped at 1,000 retained topics.");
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
    at_us: Date.now() * 1000,
    message: { ...message, topic: `meters/${index}` },
  }));
  await simulateTrace(tab, [...records, { type: "skipped", count: 1234 }]);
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
