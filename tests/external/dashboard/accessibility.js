// Checks every page with axe, in both themes and at both widths, and that no page is wider than the screen. It runs
// after connectors.js, whose connectors, alarms and tokens it shows.

import assert from "node:assert/strict";
import axe from "axe-core";
import { scenario } from "./browser.js";
import { api, connect } from "./cluster.js";
import { populate } from "./populate.js";
import { inEveryAppearance, views } from "./views.js";

/** A theme changes only colors, so the other rules run once for each width. */
const COLOR_RULES = { type: "rule", values: ["color-contrast", "link-in-text-block"] };

async function findProblems(settings) {
  const { violations } = await window.axe.run({ resultTypes: ["violations"], preload: false, ...settings });
  const problems = violations.flatMap(({ id, nodes }) =>
    nodes.slice(0, 3).map((node) => `${id}: ${node.target}: ${node.failureSummary}`),
  );
  if (document.documentElement.scrollWidth > innerWidth) problems.push("the page scrolls horizontally");
  return problems;
}

/** Opens each dialog in a state with an error or a preview. */
function setupDialogs(tab) {
  const dialog = (route, opener, values, submit, result) => async () => {
    await tab.go(route);
    await tab.button(opener).click();
    await tab.fill(tab.dialog, values);
    await tab.button(submit, tab.dialog).click();
    await tab.sees(result, tab.dialog);
  };
  const stream = "connector?name=hall";
  return {
    "create-dialog": dialog("connectors", "Create connector", { Type: "Kafka" }, "Create", "Expected 1 to 64"),
    "edit-dialog": dialog(stream, "Edit", { "Maximum size": "1B" }, "Review", "The limit on size removes"),
    "replay-dialog": dialog(stream, "Replay", { "Copy to": "Connector head-office" }, "Count", "no message to copy"),
  };
}

export default async function checkAccessibility(tab) {
  await populate();
  const sensor = await connect(2, "thermometer");
  await sensor.subscribeAsync("hall/#");
  await api("PUT", "connectors/hall", { type: "stream", from: ["hall/#"] });
  const timer = setInterval(() => sensor.publish("hall/temperature", '{"celsius":21.5}', { retain: true }), 500);
  await tab.page.evaluate(axe.source);
  const subjects = {
    client: "thermometer",
    connector: "head-office",
    stream: "hall",
    topic: "hall/temperature",
    filter: "hall/#",
  };
  for (const [name, open] of Object.entries({ ...views(tab, subjects), ...setupDialogs(tab) })) {
    await scenario(`accessibility: ${name}`, async () => {
      await open();
      const problems = [];
      await inEveryAppearance(tab, async (theme, width) => {
        const found = await tab.page.evaluate(findProblems, theme === "dark" ? { runOnly: COLOR_RULES } : {});
        problems.push(...found.map((problem) => `${theme}, ${width} px: ${problem}`));
      });
      assert.deepEqual(problems, []);
    });
  }
  await scenario("accessibility: on a phone, the menu is small and a trace shows its topics", async () => {
    const isInView = async (locator) => {
      const { x, width } = await locator.boundingBox();
      return x >= 0 && x + width <= 390;
    };
    await tab.page.setViewportSize({ width: 390, height: 800 });
    await tab.go("bans");
    assert.ok((await tab.page.getByRole("banner").boundingBox()).height <= 120, "the menu is too tall");
    for (const link of await tab.page.locator("nav a").all()) assert.ok(await isInView(link), "a link is out of view");
    await views(tab, subjects).trace();
    assert.ok(await isInView(tab.rows("Trace records").getByText(subjects.topic).first()), "the topic is out of view");
  });
  await tab.page.setViewportSize({ width: 1280, height: 800 });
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
