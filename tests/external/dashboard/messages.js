// The Trace page, and the figures about messages on the Overview page.

import assert from "node:assert/strict";
import { scenario } from "./browser.js";
import { connect } from "./cluster.js";

export default async function checkMessages(tab) {
  const [publisher, subscriber] = [await connect(2, "robot-1"), await connect(3, "panel-1")];
  await subscriber.subscribeAsync("cell/#", { qos: 1 });
  await scenario("trace: the list of messages can be paused, and continues while a client is open", () =>
    liveView(tab, publisher),
  );
  await scenario("trace: the records of all nodes are shown and downloaded in time order", () =>
    tracing(tab, publisher),
  );
  await scenario("overview: the figures, the charts and the busiest topics reflect the traffic", () =>
    traffic(tab, publisher),
  );
}

async function liveView(tab, publisher) {
  await tab.go("trace?topic=cell/live");
  await tab.page.getByLabel("One row per message").check();
  await tab.button("Start trace").click();
  await tab.sees(/^Running$/);
  await publisher.publishAsync("cell/live", "first", { qos: 1 });
  await tab.rows("Live messages", "cell/live", "first", "robot-1").waitFor();
  await tab.button("Pause").click();
  await publisher.publishAsync("cell/live", "second", { qos: 1 });
  await tab.sees(/^2 records/);
  assert.equal(await tab.rows("Live messages").count(), 1);
  await tab.button("Resume").click();
  await tab.rows("Live messages", "second").getByRole("link").click();
  await tab.card("Session").waitFor();
  await publisher.publishAsync("cell/live", "third", { qos: 1 });
  await tab.page.getByRole("link", { name: "Trace", exact: true }).click();
  await tab.rows("Live messages", "third").waitFor();
  assert.equal(await tab.rows("Live messages").count(), 3);
  assert.equal(await tab.page.getByLabel("Topic filter").inputValue(), "cell/live");
}

async function tracing(tab, publisher) {
  await tab.go("trace?topic=other");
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
  await tab.go("client?id=robot-1");
  assert.equal(await tab.rows("Trace records").count(), 0);
  await tab.page.goBack();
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
    await chart.locator(".plot .u-over").hover();
    await tab.sees(/^\d\d:\d\d:\d\d$/, chart);
    assert.equal(await tab.rows("Nodes", "Up").count(), 3);
  } finally {
    clearInterval(timer);
  }
}
