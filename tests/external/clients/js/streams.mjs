// MQTT.js reads a stream across a reconnect, and resumes after the last message that it has seen.
//
// Usage: node streams.mjs --endpoints NODE
// The stream "orders" must keep shop/#, and anonymous clients must be its readers. Prints a JSON line per check.

import assert from "node:assert/strict";
import { on, once } from "node:events";
import { parseArgs } from "node:util";
import mqtt from "mqtt";
import { check, exit, within } from "./check.mjs";

const TOPIC = "shop/mqttjs/order";

const { values } = parseArgs({ options: { endpoints: { type: "string" } } });
const url = `mqtt://${values.endpoints}`;

await check("a reader that resumes by its last ID gets every message once", async () => {
  const publisher = await within(mqtt.connectAsync(url), "the publisher's CONNACK");
  const publish = (payload) => within(publisher.publishAsync(TOPIC, payload, { qos: 1 }), "PUBACK");
  await publish("1");
  await publish("2");

  // Without `resubscribe: false`, MQTT.js would repeat the first subscription, and read from its start again.
  const reader = mqtt.connect(url, { protocolVersion: 5, resubscribe: false, reconnectPeriod: 100 });
  let start = "earliest";
  let mayResume = Promise.resolve();
  reader.on("connect", async () => {
    await mayResume;
    reader.subscribe(`$SYS/stream/orders/${start}/${TOPIC}`, { qos: 1 });
  });
  reader.on("message", (_topic, _payload, packet) => {
    start = [packet.properties.userProperties["zwerm-id"]].flat().at(-1);
  });
  const messages = on(reader, "message");
  const next = async () => String((await within(messages.next(), "a message")).value[1]);
  assert.deepEqual([await next(), await next()], ["1", "2"]);

  mayResume = once(reader, "close").then(() => publish("3"));
  reader.stream.destroy();
  assert.equal(await next(), "3");
  await publish("4");
  assert.equal(await next(), "4");
});
exit();
