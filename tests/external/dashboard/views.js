// Every page in a state that shows most of its content, in both themes and at both widths.

/**
 * Returns a function for each page that opens it. `client` and `connector` must exist, and `topic` must have a retained
 * message and regular traffic, which `stream` keeps.
 */
export function views(tab, { client, connector, stream, topic, filter }) {
  const plain = (route) => [route, () => tab.go(route)];
  return {
    ...Object.fromEntries(["overview", "clients", "cluster", "users", "tokens", "roles", "bans", "login"].map(plain)),
    async client() {
      await tab.go(`client?id=${client}&topic=${topic}`);
      await tab.button("Explain").click();
      await tab.page.locator(".checks").waitFor();
    },
    connectors: () => tab.go("connectors"),
    connector: () => tab.go(`connector?name=${connector}`),
    async stream() {
      await tab.go(`connector?name=${stream}`);
      await tab.rows("Messages").first().waitFor();
    },
    async "message-dialog"() {
      await tab.go(`connector?name=${stream}`);
      await tab.rows("Messages").getByRole("button").first().click();
    },
    async topics() {
      await tab.go(`topics?topic=${topic}`);
      await tab.rows("History").nth(4).waitFor();
    },
    async trace() {
      await tab.go(`trace?topic=${encodeURIComponent(filter)}`);
      await tab.button("Start trace").click();
      await tab.page.locator(".trace tbody tr").nth(4).waitFor();
      await tab.button("Stop").click();
      await tab.sees(/^Stopped$/);
    },
    async "bulk-dialog"() {
      await tab.go("clients?persistent=false");
      await tab.button("Disconnect matching…").click();
      await tab.dialog.locator(".preview").waitFor();
    },
    async dialog() {
      await tab.go("roles");
      await tab.button("Add role").click();
      await tab.fill(tab.dialog, { Name: "maintenance", Topics: filter });
      await tab.button("Review").click();
      await tab.button("Add role", tab.dialog).waitFor();
    },
  };
}

/** Calls `visit(theme, width)` for each appearance of the current page. */
export async function inEveryAppearance({ page }, visit) {
  for (const width of [390, 1280]) {
    await page.setViewportSize({ width, height: 800 });
    for (const theme of ["dark", "light"]) {
      await page.emulateMedia({ colorScheme: theme });
      // The charts follow the new width in the next frame.
      await page.evaluate(() => new Promise((resolve) => requestAnimationFrame(() => requestAnimationFrame(resolve))));
      await visit(theme, width);
    }
  }
}
