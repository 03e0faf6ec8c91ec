// The other side of the cases of Socket.IO, as a client of MQTT: what a server of Node.js would do in ten lines.
//
// It says `auth` to who connects, with what the client sent, and gives `message` and `message-with-ack` back.

import mqtt from "mqtt";

/** Resolves when it has subscribed. */
export async function startBackEnd([host, port]) {
  const client = await mqtt.connectAsync({ host, port, protocol: "mqtt", protocolVersion: 5 });
  client.on("message", (topic, payload, { properties }) => {
    const [root, namespace, , socket, event, number] = topic.split("/");
    const to = [root, namespace, "to", socket].join("/");
    const { contentType } = properties ?? {};
    const same = { qos: 1, properties: contentType ? { contentType } : {} };
    if (event === "connect") client.publish(`${to}/auth`, JSON.stringify(JSON.parse(payload).auth ?? {}), { qos: 1 });
    else if (event === "message") client.publish(`${to}/message-back`, payload, same);
    else client.publish(`${to}/${event}/${number}`, payload, same);
  });
  const events = ["connect", "message", "message-with-ack/+"];
  await client.subscribeAsync(events.map((event) => `$io/+/from/+/${event}`), { qos: 1 });
}
