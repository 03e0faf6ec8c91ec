// The Cluster page.

import assert from "node:assert/strict";
import { scenario } from "./browser.js";
import { api, connect } from "./cluster.js";

export default async function checkOperations(tab) {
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
