// The browser tests of the dashboard. tests/e2e/admin/dashboard.rs starts three new nodes for them, of which node 3 has
// `http.token_file`, behind a round-robin nginx with a path prefix. It reads one JSON line per check.
//
//   node main.js --endpoints N1,N2,N3 --ws N1,N2,N3 --http N1,N2,N3 [--proxy URL] [--chromium PATH] [--only REGEX]

import { exit } from "../clients/js/check.mjs";
import { checkAccess } from "./access.js";
import { checkAccessibility } from "./accessibility.js";
import { Tab, browser } from "./browser.js";
import { checkClients } from "./clients.js";
import { checkConnectors, removeConnectors } from "./connectors.js";
import { checkLogin } from "./login.js";
import { checkMessages } from "./messages.js";
import { checkOperations, checkOutage } from "./nodes.js";
import { checkStreams } from "./streams.js";
import { checkTopics } from "./topics.js";
import { checkUntrustedText } from "./untrusted-text.js";

const admin = await Tab.asAdmin();
// Later groups see the clients, messages and users that earlier ones leave behind.
for (const group of [
  checkClients,
  checkTopics,
  checkMessages,
  checkAccess,
  checkUntrustedText,
  checkLogin,
  checkOperations,
  checkConnectors,
  checkStreams,
  checkAccessibility,
  removeConnectors,
  checkOutage,
]) {
  await group(admin);
}
await browser.close();
exit();
