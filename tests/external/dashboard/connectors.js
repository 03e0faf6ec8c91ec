// The Connectors page, with connectors whose remote systems are servers of this test.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { createServer as createTcpServer } from "node:net";
import { Tab, scenario } from "./browser.js";
import { api, connect, createToken } from "./cluster.js";
import { NAME, SHOWN, assertOnlyText } from "./untrusted-text.js";

const define = (name, settings) => api("PUT", `connectors/${name}`, settings);

async function listen(server) {
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `127.0.0.1:${server.address().port}`;
}

/** Starts a receiver of webhooks that rejects every payload with the word `invalid`. */
const startReceiver = () =>
  listen(
    createServer(async (request, response) => {
      const body = `${Buffer.concat(await request.toArray())}`;
      response.writeHead(body.includes("invalid") ? 400 : 200).end(NAME);
    }),
  );

/** Starts an MQTT 5 broker that rejects every client as not authorized. */
function startRejectingBroker() {
  const connack = Buffer.from([0x20, 3, 0, 0x87, 0]);
  return listen(createTcpServer((socket) => socket.on("error", () => {}).once("data", () => socket.end(connack))));
}

export default async function checkConnectors(tab) {
  const sensor = await connect(2, "smoke-detector");
  const publish = (topic, payload) => sensor.publishAsync(topic, payload, { qos: 1 });
  const figure = (label) => tab.page.locator(".figure").filter({ hasText: label });

  await scenario("connectors: the empty page says how to create one", async () => {
    await tab.go("connectors");
    await tab.sees("zwerm ctl connector apply FILE");
  });

  await scenario("connectors: the list shows the state, the node and a rate", async () => {
    const url = `http://${await startReceiver()}/`;
    await define("fire-alarms", { type: "webhook", from: ["fire/#"], url });
    await define("keyless", { type: "webhook", from: ["fire/#"], url, secret_file: "absent" });
    const address = [`mqtt://${await startRejectingBroker()}`];
    await define("head-office", { type: "mqtt", address, out: [{ filter: "fire/#", qos: 1 }] });
    await tab.go("connectors");
    await tab.rows("Connectors", "fire-alarms", "Running", /node-\d/).waitFor();
    await tab.rows("Connectors", "keyless", "Unplaced").waitFor();
    await tab.rows("Connectors", "head-office", "Failing").waitFor();
    const timer = setInterval(() => publish("fire/hall", "ok"), 200);
    await tab.sees(/[1-9]/, tab.rows("Connectors", "fire-alarms").locator('[data-label="Delivered/s"]'));
    clearInterval(timer);
    await tab.go("overview");
    await tab.sees("No node can run the connector keyless.");
    await tab.sees("The connector head-office is failing");
    await tab.page.getByRole("link", { name: "Show connector head-office" }).first().click();
    await tab.page.getByRole("heading", { name: "head-office" }).waitFor();
  });

  await scenario("connectors: errors, skipped messages and missing files are shown as text", async () => {
    await publish(`fire/${NAME}`, "invalid");
    await tab.go("connector?name=fire-alarms");
    await tab.rows("Skipped messages", `fire/${SHOWN}`, "400").waitFor();
    await tab.sees('"from": ["fire/#"]', tab.card("Definition"));
    await assertOnlyText(tab);
    await tab.go("connector?name=head-office");
    await tab
      .rows("Recent errors", /authorized/i)
      .first()
      .waitFor();
    await tab.go("connector?name=keyless");
    await tab.rows("Missing files", "node-3", "absent").waitFor();
  });

  await scenario("connectors: a dead letter is listed, retried and dropped", async () => {
    await tab.go("connector?name=fire-alarms");
    const position = tab.rows("Dead letters", `fire/${SHOWN}`, "400").locator('[data-label="Position"]');
    await tab.sees(/^1$/, position);
    await assertOnlyText(tab);
    await tab.button("Retry all").click();
    await tab.confirm("Retry dead letters", "fire-alarms");
    await tab.sees(/^2$/, position);
    await tab.button("Drop all").click();
    await tab.confirm("Drop dead letters", "fire-alarms");
    await tab.card("Dead letters").waitFor({ state: "detached" });
  });

  // A bridge does not repeat the words of a remote system, but a database sink does. They are put into the responses here.
  await scenario("connectors: text from a remote system stays text", async () => {
    await tab.page.route("**/api/v1/connectors/head-office{,/test}", async (route) => {
      const isTest = route.request().method() === "POST";
      const real = await api(route.request().method(), `connectors/head-office${isTest ? "/test" : ""}`);
      const errors = [{ at_ms: 1, message: NAME }];
      const workers = real.workers?.map((worker) => ({ ...worker, remote: NAME, recent_errors: errors }));
      await route.fulfill({ json: { ...real, workers, steps: [NAME], warnings: [NAME], error: real.error && NAME } });
    });
    await tab.go("connector?name=head-office");
    await tab.rows("Recent errors", SHOWN).waitFor();
    await tab.rows("Workers", SHOWN).waitFor();
    await tab.button("Test").click();
    await tab.button("Run test").click();
    await tab.sees("The test failed on node-", tab.dialog);
    await tab.sees(`${SHOWN} ${SHOWN}`, tab.dialog);
    await assertOnlyText(tab);
    await tab.page.unrouteAll({ behavior: "wait" });
  });

  await scenario("connectors: a paused connector shows its lag, and delivers it when it is resumed", async () => {
    await tab.go("connector?name=fire-alarms");
    await tab.button("Pause").click();
    await tab.confirm("Pause connector", "fire-alarms");
    await tab.button("Resume").waitFor();
    await tab.card("Workers").getByText("Running").waitFor({ state: "detached" });
    for (let number = 0; number < 7; number += 1) await publish("fire/hall", "ok");
    await tab.sees(/^7$/, figure("Lag"));
    await tab.button("Resume").click();
    await tab.sees(/^0$/, figure("Lag"));
    await tab.button("Test").click();
    await tab.button("Run test").click();
    await tab.sees("The test passed", tab.dialog);
  });

  await scenario("connectors: a session in the list of clients leads to its connector", async () => {
    for (const name of ["$connector/fire-alarms", "$connector/fire-alarms/dead-letters"]) {
      await tab.go("clients?protocol=connector");
      await tab.rows("Clients", name, "Connector").getByRole("link", { name, exact: true }).click();
      await tab.page.getByRole("link", { name: "Show connector" }).click();
      await tab.card("Definition").waitFor();
    }
  });

  await scenario("connectors: each role sees its buttons, and an administrator can delete one", async () => {
    for (const [role, expected] of [
      ["read", []],
      ["operate", ["Test", "Pause"]],
    ]) {
      const other = await Tab.open();
      await other.logIn(await createToken(`connectors-${role}`, role));
      await other.go("connector?name=keyless");
      assert.deepEqual(await other.main.getByRole("button").allTextContents(), expected);
      await other.close();
    }
    await tab.go("connector?name=keyless");
    await tab.button("Delete").click();
    await tab.confirm("Delete connector", "keyless");
    await tab.rows("Connectors", "fire-alarms").waitFor();
    assert.equal(await tab.rows("Connectors", "keyless").count(), 0);
  });

  await scenario("connectors: an alarm that has ended is listed on the Overview page", async () => {
    await tab.go("overview");
    await tab.rows("Recent alarms", "No node can run the connector keyless.").first().waitFor();
  });
}
