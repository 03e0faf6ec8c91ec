// Runs Mosca with its queues in memory. The argument is the MQTT port on loopback.
import mosca from "mosca";

// Mosca's own store reorders a queue, because it sorts the keys as text and changes them on delivery. This one keeps the order.
class OrderedQueues extends mosca.persistence.Memory {
  // For each client ID, the unacknowledged messages by Mosca's ID of the message.
  queues = new Map();
  // For each connection, those IDs by packet ID.
  sent = new WeakMap();

  _storePacket(clientId, packet, done) {
    if (!this.queues.has(clientId)) this.queues.set(clientId, new Map());
    this.queues.get(clientId).set(packet.messageId, { ...packet });
    done();
  }

  streamOfflinePackets(client, each, done) {
    if (client.clean) this.queues.delete(client.id);
    for (const packet of this.queues.get(client.id)?.values() ?? []) each(null, { ...packet });
    done?.();
  }

  updateOfflinePacket(client, messageId, packet, done) {
    if (!this.sent.has(client)) this.sent.set(client, new Map());
    this.sent.get(client).set(packet.messageId, messageId);
    done(null, packet);
  }

  deleteOfflinePacket(client, packetId, done) {
    this.queues.get(client.id)?.delete(this.sent.get(client)?.get(packetId));
    done?.();
  }
}

new mosca.Server({
  host: "127.0.0.1",
  port: Number(process.argv[2]),
  persistence: { factory: (options, ready) => new OrderedQueues(options, ready) },
  // Mosca disconnects a subscriber that has this many unacknowledged messages. The default is 1,024.
  maxInflightMessages: 65_000,
});
