// Streams: their pages, and the history that they give to the Topics page.

import assert from "node:assert/strict";
import { Tab, scenario } from "./browser.js";
import { api, connect, createToken } from "./cluster.js";
import { NAME, SHOWN, assertOnlyText } from "./untrusted-text.js";

const define = (name, from, limits) => api("PUT", `connectors/${name}`, { type: "stream", from, ...limits });
const range = (first, end) => Array.from({ length: end - first }, (_, index) => `${first + index}`);

const source = (tab) => tab.page.locator(".period");
const figure = (tab, label) => tab.page.locator(".figure").filter({ hasText: label });
const payloadOf = (scope) => scope.getByRole("group", { name: "Payload" });
const payloadsIn = (tab, table) => tab.rows(table).locator('[data-label="Payload"]').allTextContents();
const openTopic = (tab, topic, more) => tab.go(`topics?${new URLSearchParams({ topic, ...more })}`);

export default async function checkStreams(tab) {
  const sensor = await connect(2, "level-sensor");
  async function publish(topic, payloads, options) {
    for (let start = 0; start < payloads.length; start += 30) {
      const batch = payloads.slice(start, start + 30);
      await Promise.all(batch.map((payload) => sensor.publishAsync(topic, payload, { qos: 1, ...options })));
    }
  }
  await define("tanks", ["tank/#"], { readers: ["analyst"] });
  for (const [name, body] of [
    ["a topic starts filled, and continues without duplicates or holes", filled],
    ["only a stream that covers a topic is used", coverage],
    ["many messages are counted, and the newest are listed", many],
    ["a search shows its progress and errors, and ends with its topic", searching],
    ["both pages report what the limits have removed", retention],
    ["messages are listed by topic and time, and lead to their topic", listing],
    ["topics, payloads and properties stay text, and a long payload is read whole", untrusted],
    ["pausing, purging and deleting say what they do", operating],
  ]) {
    await scenario(`streams: ${name}`, () => body(tab, publish));
  }
}

async function filled(tab, publish) {
  await publish("tank/1", range(0, 10));
  // These are published while the stream is being read, so they are also seen live. Equal payloads must all appear.
  await tab.page.route(
    /tanks\/messages/,
    async (route) => {
      await tab.sees(/^Live$/, tab.page.locator(".watch"));
      await publish("tank/1", ["7", "7"]);
      const response = await route.fetch();
      await publish("tank/1", ["7", "7"]);
      await route.fulfill({ response });
    },
    { times: 1 },
  );
  await openTopic(tab, "tank/1", { filter: "tank/1" });
  await tab.sees(/^14 messages since .* from the stream tanks\.$/, source(tab));
  await publish("tank/1", ["42"]);
  await tab.sees(/^Value42$/, tab.card("Plot"));
  assert.equal(await payloadOf(tab.page).textContent(), "42");
  assert.deepEqual((await payloadsIn(tab, "History")).reverse(), [...range(0, 10), "7", "7", "7", "7", "42"]);

  await tab.button("Live").click();
  await tab.sees("5 messages, newest first");
  await tab.button("24 h").click();
  await tab.page.reload();
  await tab.sees("15 messages, newest first");
  assert.equal(await tab.button("24 h").getAttribute("aria-pressed"), "true");

  await openTopic(tab, "tank/1", { filter: "unrelated" });
  await tab.sees("15 messages, newest first");
  await publish("tank/1", ["43"]);
  await tab.sees(/^Value43$/, tab.card("Plot"));
}

async function coverage(tab) {
  await define("doors", ["+/door", "$vendor/hall/#"]);
  for (const topic of ["hall/door", "$vendor/hall"]) {
    await openTopic(tab, topic);
    await tab.sees("No message in this period in the stream doors", source(tab));
  }
  for (const topic of ["$vendor/door", "hall/door/lock"]) {
    await openTopic(tab, topic);
    await tab.sees("No stream keeps new messages of this topic.", source(tab));
  }
  await tab.button("Keep history").click();
  await tab.button("Create", tab.dialog).click();
  await tab.sees("No message in this period in the stream hall-door-lock", source(tab));
  assert.equal(await tab.button("Keep history").count(), 0);
  await api("DELETE", "connectors/hall-door-lock");
  await api("DELETE", "connectors/doors");
}

async function many(tab, publish) {
  await publish("tank/busy", range(0, 2500));
  await openTopic(tab, "tank/busy");
  await tab.sees("2,500 messages since", source(tab));
  await publish("tank/busy", ["2500"]);
  await tab.sees(/^Value2500$/, tab.card("Plot"));
  const shown = (await payloadsIn(tab, "History")).reverse();
  assert.deepEqual(shown, range(2501 - shown.length, 2501));
}

/** The pages are simulated, because a node returns an empty one only after a second of searching. */
async function searching(tab, publish) {
  const pattern = /tanks\/messages.*tank%2Fslow/;
  tab.expectFailedRequests(/503.*tanks\/messages/);
  await tab.page.route(pattern, (route) => route.fulfill({ status: 503, json: { error: NAME } }));
  await openTopic(tab, "tank/slow", { filter: "tank/#" });
  await tab.sees(`The stream cannot be read. ${SHOWN}`, source(tab));
  await assertOnlyText(tab);
  await tab.page.unroute(pattern);
  await tab.sees("No message in this period", source(tab));

  await tab.page.route(pattern, (route) => {
    // The second page never arrives.
    if (!route.request().url().includes("after=")) route.fulfill({ json: { items: [], missing: [], next: "more" } });
  });
  await tab.sees(/^Live$/, tab.page.locator(".watch"));
  await publish("tank/other", ["1"]);
  const continued = tab.page.waitForRequest(/from=earliest.*after=more/);
  await tab.button("All").click();
  const request = await continued;
  await tab.sees("Searching the stream tanks…", source(tab));
  await source(tab).getByRole("progressbar").waitFor();
  const cancelled = tab.page.waitForEvent("requestfailed", (failed) => failed === request);
  await tab.page.locator('.tree li[data-key="tank/other"] .level').click();
  await cancelled;
  await tab.sees(/^1 message since/, source(tab));
  await tab.page.unroute(pattern);
}

async function retention(tab, publish) {
  await define("small", ["valve/#"], { max_messages: 5 });
  await publish("valve/1", range(0, 8));
  await openTopic(tab, "valve/1");
  await tab.sees("does not reach back to the start time", source(tab));
  assert.deepEqual((await payloadsIn(tab, "History")).reverse(), range(3, 8));
  await source(tab).getByRole("link", { name: "small" }).click();
  await tab.sees("does not reach back to the start time", tab.card("Messages"));
  await tab.sees(/^5$/, figure(tab, "Messages"));
  await tab.go("connectors");
  await tab.rows("Streams", "small", "max_messages", "valve/#").waitFor();
  await tab.rows("Streams", "tanks", "None reached", "analyst").waitFor();
  assert.equal(await tab.page.getByText("Some data is missing").count(), 0);
}

async function listing(tab, publish) {
  const search = async (values) => {
    await tab.fill(tab.card("Messages"), values);
    await tab.button("Show").click();
  };
  await publish("tank/listed/a", range(0, 130));
  await tab.go("connector?name=tanks");
  assert.equal(await tab.main.getByText(/^(Lag|Skipped|Workers|Test)$/).count(), 0);
  await search({ "Topic filter": "tank/listed/+", From: "1 h ago" });
  await tab.button("Load more").click();
  await tab.sees(/^130 messages$/);
  assert.deepEqual(await payloadsIn(tab, "Messages"), range(0, 130));

  tab.expectFailedRequests(/400.*tanks\/messages/);
  await search({ "Topic filter": "tank/#/a" });
  await tab.sees(/invalid topic filter/i, tab.card("Messages"));
  await search({ "Topic filter": "tank/listed/b", From: "A time…", Time: "2020-05-01T12:00" });
  await tab.sees("No message matches");
  await search({ "Topic filter": "tank/listed/a" });
  await tab.rows("Messages").getByRole("link").first().click();
  await tab.sees("The latest 100 of 130 messages");
}

async function untrusted(tab, publish) {
  const topic = `tank/${NAME}`;
  const long = `${NAME}</pre><script>alert(2)</script>`.padEnd(300_000, ".");
  const properties = { contentType: NAME, userProperties: { [NAME]: NAME } };
  await define("odd", [topic], { readers: ["analyst"] });
  await publish(topic, [JSON.stringify({ [NAME]: 1 }), long], { properties });
  await tab.go("connectors");
  await tab.rows("Streams", SHOWN).waitFor();
  await assertOnlyText(tab);
  await tab.go("connector?name=odd");
  await tab.rows("Messages", `tank/${SHOWN}`, "alert(2)").getByRole("button").click();
  await tab.sees(`${SHOWN}: ${SHOWN}`, tab.dialog);
  await tab.button("Show more", tab.dialog).waitFor();
  await assertOnlyText(tab);
  assert.ok(`${await tab.download(() => tab.button("Download").click())}` === long, "the download differs");
  await tab.dialog.getByRole("link", { name: /^tank/ }).click();
  await tab.sees("from the stream odd", source(tab));
  await tab.sees(SHOWN, tab.card("Plot"));
  await tab.sees(`${SHOWN}</pre><script>alert(2)</script>`, payloadOf(tab.page));
  await assertOnlyText(tab);
  assert.ok(`${await tab.download(() => tab.button("Download").click())}` === long, "the download differs");
}

async function operating(tab, publish) {
  await define("brief", ["brief"]);
  await publish("brief", range(0, 3));
  const reader = await Tab.open();
  await reader.logIn(await createToken("streams-read", "read"));
  await reader.go("connector?name=brief");
  await reader.rows("Messages").nth(2).waitFor();
  assert.equal(await reader.page.locator(".heading button").filter({ hasNotText: "Export" }).count(), 0);
  await reader.close();

  await tab.go("connector?name=brief");
  await tab.button("Pause").click();
  await tab.confirm("Pause stream", "only stops the removal of messages by age");
  await tab.sees("It still stores messages");
  await publish("brief", ["3"]);
  await tab.sees(/^4$/, figure(tab, "Messages"));
  await tab.button("Resume").click();
  await tab.confirm("Resume stream", "older than 7 days");
  await tab.button("Purge").click();
  await tab.confirm("Purge 4 messages", "The stream is kept");
  await tab.sees("The stream is empty");
  await publish("brief", ["4"]);
  await tab.rows("Messages").waitFor();
  await tab.button("Delete").click();
  await tab.confirm("Delete stream", "its history of 1 message");
  await tab.rows("Streams", "tanks").waitFor();
  assert.equal(await tab.rows("Streams", "brief").count(), 0);
}
