// The Topics and Trace pages, and the figures about messages on the Overview page.

import assert from "node:assert/strict";
import { within } from "../clients/js/check.mjs";
import { scenario } from "./browser.js";
import { connect, nextEvent } from "./cluster.js";

export async function checkMessages(tab) {
  const [publisher, subscriber] = [await connect(2, "robot-1"), await connect(3, "panel-1")];
  await subscriber.subscribeAsync("cell/#", { qos: 1 });
  await scenario("topics: retained messages can be browsed, viewed in three formats and deleted", () =>
    retained(tab, publisher),
  );
  await scenario("topics: a message from the form reaches a subscriber", () => publishing(tab, subscriber));
  await scenario("topics: the live view shows messages, and can be paused", () => liveView(tab, publisher));
  await scenario("trace: the records of all nodes are shown and downloaded in time order", () =>
    tracing(tab, publisher),
  );
  await scenario("overview: the figures, the charts and the busiest topics reflect the traffic", () =>
    traffic(tab, publisher),
  );
}

async function retained(tab, publisher) {
  await publisher.publishAsync("plant/line-1/state", '{"serial":12345678901234567890,"tags":[]}', {
    qos: 1,
    retain: true,
  });
  await publisher.publishAsync("plant/line-1/frame", Buffer.from([0xff, 0x00, 0x10]), { qos: 1, retain: true });
  await tab.go("topics");
  const browser = tab.card("Retained messages");
  const payload = browser.getByRole("group", { name: "Payload" });
  await tab.button("plant 2").click();
  await tab.button("line-1 2").click();
  await tab.button("state").click();
  await tab.sees("robot-1", browser);
  assert.equal(await payload.textContent(), '{\n  "serial": 12345678901234567890,\n  "tags": []\n}');
  await tab.button("Text").click();
  assert.equal(await payload.textContent(), '{"serial":12345678901234567890,"tags":[]}');
  await tab.button("Hex").click();
  assert.match(await payload.textContent(), /^0000 {2}7b 22 73 /);

  await tab.button("frame").click();
  await tab.sees("ff 00 10", payload);
  tab.expectFailedRequests(/404.*line-1%2Fframe/);
  await tab.button("Delete").click();
  await tab.confirm("Delete retained message", "plant/line-1/frame");
  await tab.button("plant 1").waitFor();
  await tab.button("frame").waitFor({ state: "detached" });
}

async function publishing(tab, subscriber) {
  await tab.go("topics");
  const received = nextEvent(subscriber, "message");
  await tab.fill(tab.card("Publish a message"), { Topic: "cell/command", Payload: "start" });
  await tab.page.getByLabel("Retain", { exact: true }).check();
  await tab.button("Publish").click();
  assert.deepEqual((await within(received, "the message")).slice(0, 2).map(String), ["cell/command", "start"]);
  await tab.button("cell 1").waitFor();

  tab.expectFailedRequests(/400.*publish/);
  await tab.fill(tab.card("Publish a message"), { Topic: "cell/#" });
  await tab.button("Publish").click();
  await tab.sees(/topic/i, tab.card("Publish a message").getByRole("alert"));
}

async function liveView(tab, publisher) {
  await tab.go("topics");
  await tab.fill(tab.card("Live view"), { "Topic filter": "cell/live" });
  await tab.button("Watch").click();
  await tab.sees(/^Running$/);
  await publisher.publishAsync("cell/live", "first", { qos: 1 });
  await tab.rows("Live messages", "cell/live", "first", "robot-1").waitFor();
  await tab.button("Pause").click();
  await publisher.publishAsync("cell/live", "second", { qos: 1 });
  await tab.sees(/^2 records/);
  assert.equal(await tab.rows("Live messages").count(), 1);
  await tab.button("Resume").click();
  await tab.rows("Live messages", "second").waitFor();
}

async function tracing(tab, publisher) {
  await tab.go("trace");
  await tab.fill(tab.main, { "Topic filter": "cell/traced" });
  await tab.button("Start trace").click();
  await tab.sees("3 nodes");
  await publisher.publishAsync("cell/traced", "weld 17", { qos: 1 });
  await tab.rows("Trace records", "Published", "node-2", "robot-1", "weld 17").waitFor();
  await tab.rows("Trace records", "Acknowledged", "node-3", "panel-1").waitFor();
  await tab.button("Stop").click();
  await tab.sees(/^Stopped$/);

  const records = `${await tab.download(() => tab.button("Download").click())}`
    .trimEnd()
    .split("\n")
    .map((line) => JSON.parse(line));
  assert.equal(records.length, await tab.rows("Trace records").count());
  assert.deepEqual(
    records,
    records.toSorted((a, b) => a.at_us - b.at_us),
  );
  assert.deepEqual([records[0].step, records[0].message.payload.text], ["published", "weld 17"]);

  await tab.go("client?id=panel-1");
  await tab.button("Start trace").click();
  await tab.sees(/^Running$/);
  await publisher.publishAsync("cell/other", "weld 18", { qos: 1 });
  await tab.rows("Trace records", "Sent", "cell/other").waitFor();
}

async function traffic(tab, publisher) {
  const timer = setInterval(() => Array.from({ length: 10 }, () => publisher.publish("vibration/x", "0.2")), 50);
  try {
    await tab.go("overview");
    await tab.button("Measure").click();
    await tab.rows("Busiest topics", "vibration/x").waitFor();
    await tab.page.locator(".figure", { hasText: /^Messages in[1-9]/ }).waitFor();
    const chart = tab.card("Messages per second");
    await tab.sees(/^In[1-9]/, chart);
    await chart.locator(".plot svg").hover();
    await tab.sees(/^\d\d:\d\d:\d\d$/, chart);
    assert.equal(await tab.rows("Nodes", "Up").count(), 3);
  } finally {
    clearInterval(timer);
  }
}
