// The Cluster page, and every page while a node is dead.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { Tab, scenario } from "./browser.js";
import { api, changePolicy, connect, createToken, dashboardUrl } from "./cluster.js";

export async function checkOperations(tab) {
  await scenario("cluster: the map shows one leader for each group", async () => {
    await tab.go("cluster");
    const map = tab.page.getByRole("table", { name: "Shards" });
    const groups = (await map.getByRole("columnheader").count()) - 1;
    assert.equal(groups, 17);
    await map
      .getByRole("img", { name: /^Leader/ })
      .nth(groups - 1)
      .waitFor();
    assert.equal(await map.getByRole("img").count(), 3 * groups);
  });

  await scenario("cluster: a backup can be downloaded", async () => {
    await (await connect(1, "recipe-editor")).publishAsync("recipe", "in the backup", { qos: 1, retain: true });
    await tab.go("cluster");
    await tab.button("Download backup").click();
    const backup = await tab.download(() => tab.confirm("Download", "password hashes"));
    assert.ok(backup.includes("in the backup"));
  });

  await scenario("cluster: the chosen node is drained and undrained, whichever node gets the request", async () => {
    await tab.go("cluster");
    await tab.sees("via a load balancer");
    // The balancer could pick the right node by chance, so this request goes to another one.
    await tab.page.route(
      /\/drain$/,
      async (route) => route.fulfill({ json: await api("POST", route.request().url().split("api/v1/")[1]) }),
      { times: 1 },
    );
    await tab.button("Drain node-2").click();
    await tab.confirm("Drain node", "node-2");
    await tab.rows("Nodes", "node-2", /Draining|Drained/).waitFor();
    await assert.rejects(connect(2, "latecomer"));
    for (const node of [1, 3]) await connect(node, `latecomer-${node}`);
    await tab.button("Undrain node-2").click();
    await tab.confirm("Undrain node", "node-2");
    await tab.rows("Nodes", "node-2", "Up").waitFor();
    await tab.rows("Recent actions", "/undrain", "Done").first().waitFor();
  });
}

/** Asks the program that started the nodes to kill one, and waits until it has. */
async function kill(node) {
  console.log(JSON.stringify({ event: "kill", node }));
  await once(createInterface({ input: process.stdin }), "line");
}

export async function checkOutage(tab) {
  await scenario("outage: a page whose node dies says so, and keeps its data", async () => {
    await (await connect(2, "survivor")).publishAsync("survivor", "here", { qos: 1, retain: true });
    await changePolicy({ add_user: { name: "survivor" } }, { add_ban: { on: { user: "survivor" } } });
    const orphan = await Tab.open(dashboardUrl(3));
    orphan.expectFailedRequests(/net::ERR_/);
    await orphan.go("clients");
    await orphan.button("Log in").waitFor();
    await orphan.logIn(await createToken("on-call", "read"));
    await orphan.go("clients");
    // The balancer could give this trace to the node that dies.
    const witness = await Tab.open(dashboardUrl(1));
    await witness.go("trace?topic=survivor");
    await witness.button("Start trace").click();
    await witness.sees("3 nodes");
    tab.expectFailedRequests(/net::ERR_/);

    await kill(3);
    await orphan.sees(/node-3 is not responding\. This page shows the data from/);
    await orphan.rows("Clients", "survivor").waitFor();
    await orphan.close();
    await witness.sees("2 nodes");
    await witness.sees(/Some data is missing.*node-3/, witness.page.locator(".trace"));
    await witness.close();
  });

  await scenario("outage: the first sentence of the Overview page names the dead node", async () => {
    await tab.go("overview");
    await tab.sees(/^[^.]*node-3/, tab.page.locator(".verdict"));
    await tab.rows("Nodes", "node-3", "Down").waitFor();
    await tab.sees("under Monitoring in the manual");
  });

  const contents = {
    overview: () => tab.rows("Nodes", "node-2", "Up"),
    clients: () => tab.rows("Clients", "survivor"),
    "client?id=survivor": () => tab.rows("Events", "Connected"),
    "topics?topic=survivor": () => tab.page.getByText("here", { exact: true }),
    trace: () => tab.button("Start trace"),
    connectors: () => tab.page.getByText("No connectors yet"),
    cluster: () => tab.page.getByRole("img", { name: /^Not responding/ }),
    users: () => tab.rows("Users", "survivor"),
    tokens: () => tab.rows("API tokens", "on-call"),
    roles: () => tab.rows("Rules of everyone"),
    bans: () => tab.rows("Bans", "survivor"),
  };
  for (const [route, content] of Object.entries(contents)) {
    await scenario(`outage: ${route} works, and says what is missing`, async () => {
      await tab.go(route);
      await content().first().waitFor();
      await tab.sees(/Some data is missing.*node-3/);
      assert.equal(await tab.page.getByText("could not be updated").count(), 0);
    });
  }
}
