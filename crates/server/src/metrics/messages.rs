//! The metrics of published, delivered and dropped messages.

use std::sync::atomic::Ordering;

use zwerm_admin::Exposition;
use zwerm_broker::Broker;
use zwerm_cluster::{Cluster, ShardCounters};
use zwerm_gateway::Counters;

use super::latency::buckets;
use crate::sampler::drops;

pub(super) fn metrics(broker: &Broker, cluster: &Cluster, gateway: &Counters, out: &mut Exposition) {
    message_metrics(broker.counters(), gateway, out);
    delivery_metrics(broker.counters(), &cluster.shards.counters, out);
    let dropped = drops(broker, cluster, gateway).map(|(reason, count)| ([("reason", reason)], count));
    out.counters("messages_dropped", "Total message copies dropped, by reason", dropped);
    let latencies = ["1", "2"].into_iter().zip(&broker.counters().publish_ack);
    out.histograms(
        "publish_ack_seconds",
        "Time from reading a PUBLISH until its PUBACK or PUBREC is ready to be sent, in seconds",
        latencies.map(|(qos, latency)| (("qos", qos), buckets(&latency.snapshot()))),
    );
}

fn message_metrics(broker: &zwerm_broker::Counters, gateway: &Counters, out: &mut Exposition) {
    out.counter(
        "packets_received",
        "Total MQTT packets received from clients",
        gateway.packets_received_total.get(),
    );
    out.counter("packets_sent", "Total MQTT packets sent to clients", gateway.packets_sent_total.get());
    out.counter("received_bytes", "Total bytes received from clients", gateway.bytes_received_total.get());
    out.counter("sent_bytes", "Total bytes sent to clients", gateway.bytes_sent_total.get());
    out.counter(
        "messages_received",
        "Total PUBLISH packets received from clients",
        gateway.messages_received_total.get(),
    );
    out.counter("messages_sent", "Total PUBLISH packets sent to clients", gateway.messages_sent_total.get());
    out.counter(
        "messages_refused",
        "Total messages rejected because of their topic or payload, including ACL denials",
        broker.rejected.get(),
    );
    let denied = [
        ("publish", broker.denied_publish.get()),
        ("subscribe", broker.denied_subscribe.get()),
        ("will", broker.denied_will.get()),
        ("deliver", broker.withheld.get()),
    ];
    out.counters(
        "acl_denied",
        "Total operations denied by the ACL or because of a reserved topic, by action",
        denied.map(|(action, count)| ([("action", action)], count)),
    );
    let no_space = broker.rejected_no_space.get();
    let help = "Total messages rejected for lack of disk space or memory";
    out.counter("messages_rejected_no_space", help, no_space);
    out.counter("messages_unmatched", "Total messages that matched no subscription", broker.unmatched.get());
    out.counter(
        "messages_forwarded_in",
        "Total messages received from other nodes",
        broker.forwarded_in.get(),
    );
    out.counter("messages_retained", "Total retained messages stored or deleted", broker.retained.get());
    out.counter("messages_delayed", "Total messages stored for delayed publishing", broker.delayed.get());
    out.counter(
        "messages_replayed",
        "Total retained messages sent to new subscriptions",
        broker.replayed.get(),
    );
    out.counter(
        "retained_reads_failed",
        "Total reads of retained messages that failed",
        broker.replays_failed.get(),
    );
    out.counter(
        "retained_replays_overtaken",
        "Total times that live messages overtook the retained messages of a new subscription, because too many were waiting",
        broker.replays_overtaken.get(),
    );
}

fn delivery_metrics(broker: &zwerm_broker::Counters, shards: &ShardCounters, out: &mut Exposition) {
    out.counter(
        "outbox_published",
        "Total messages published from shard outboxes, such as wills and released QoS 2 messages",
        broker.outbox.get(),
    );
    out.counter(
        "shared_redispatched",
        "Total shared subscription messages redispatched to another group member",
        broker.redispatched.get(),
    );
    let counted = [
        ("shard_batches", "Total command batches that received a reply from a shard", &shards.batches),
        ("shard_commands", "Total commands in the batches proposed to shards", &shards.commands),
        ("shard_busy", "Total times that a command found a shard's proposal queue full", &shards.busy),
    ];
    for (name, help, counter) in counted {
        out.counter(name, help, counter.load(Ordering::Relaxed));
    }
    let kicked = [
        ([("reason", "too_slow")], broker.kicked_slow.get()),
        ([("reason", "taken_over")], broker.kicked_taken_over.get()),
        ([("reason", "draining")], broker.kicked_draining.get()),
    ];
    out.counters("clients_kicked", "Total clients disconnected by the broker, by reason", kicked);
}
