// Checks every page with axe, in both themes and at both widths, and that no page is wider than the screen.

import assert from "node:assert/strict";
import axe from "axe-core";
import { scenario } from "./browser.js";
import { connect } from "./cluster.js";
import { inEveryAppearance, views } from "./views.js";

async function findProblems() {
  const { violations } = await window.axe.run({ resultTypes: ["violations"], preload: false });
  const problems = violations.flatMap(({ id, nodes }) =>
    nodes.slice(0, 3).map((node) => `${id}: ${node.target}: ${node.failureSummary}`),
  );
  if (document.documentElement.scrollWidth > innerWidth) problems.push("the page scrolls horizontally");
  return problems;
}

export async function checkAccessibility(tab) {
  const sensor = await connect(2, "thermometer");
  await sensor.subscribeAsync("hall/#");
  const timer = setInterval(() => sensor.publish("hall/temperature", '{"celsius":21.5}', { retain: true }), 500);
  await tab.page.evaluate(axe.source);
  const subjects = { client: "thermometer", connector: "head-office", topic: "hall/temperature", filter: "hall/#" };
  for (const [name, open] of Object.entries(views(tab, subjects))) {
    await scenario(`accessibility: ${name}`, async () => {
      await open();
      const problems = [];
      await inEveryAppearance(tab, async (theme, width) => {
        problems.push(...(await tab.page.evaluate(findProblems)).map((problem) => `${theme}, ${width} px: ${problem}`));
      });
      assert.deepEqual(problems, []);
    });
  }
  clearInterval(timer);

  await scenario("accessibility: the chosen theme survives a reload", async () => {
    const scheme = () => tab.page.evaluate(() => getComputedStyle(document.documentElement).colorScheme);
    await tab.go("bans");
    await tab.button("Switch between light and dark").click();
    await tab.page.reload();
    await tab.loaded();
    assert.equal(await scheme(), "dark");
  });
}
