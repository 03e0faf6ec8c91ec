// A Socket.IO client cannot read a stream.
//
//   node streams.js --endpoints WS
//
// The stream "orders" must exist, and anonymous clients must be its readers.

import assert from "node:assert/strict";
import { parseArgs } from "node:util";
import { io } from "client-4.8";
import { check, exit, within } from "../clients/js/check.mjs";

const { values } = parseArgs({ options: { endpoints: { type: "string" } } });
const socket = io(`http://${values.endpoints}/mqtt`, { reconnection: false });

/** @type {(filter: string) => Promise<{error?: unknown}>} */
const subscribe = (filter) => within(socket.emitWithAck("subscribe", filter), `the response to ${filter}`);

await check("a subscription to a stream returns an error", async () => {
  const response = await subscribe("$SYS/stream/orders/earliest/shop/#");
  assert.deepEqual(response, { error: "not authorized" });
});
await check("the same filter works without the prefix", async () => assert.ok(!(await subscribe("shop/#")).error));
exit();
