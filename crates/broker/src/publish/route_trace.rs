//! Traces where the pipeline sends a message, and when its shards have committed it.

use std::collections::VecDeque;

use zwerm_cluster::{Cluster, NodeId};
use zwerm_routing::Destination;
use zwerm_wire::ReasonCode;

use crate::message::Message;
use crate::trace::{Observation, Step, Tracer};

/// The traced messages of one pipeline that wait for shards, with their numbers. The pipeline's limit bounds them.
#[derive(Debug, Default)]
pub(super) struct Uncommitted(VecDeque<(u64, Message, Vec<u32>)>);

/// Traces the forwarding of a message to other nodes. If it goes to shards too, and is traced, it is added to
/// `uncommitted`.
#[cold]
#[inline(never)]
pub(super) fn trace_route(
    tracer: &Tracer,
    cluster: &Cluster,
    message: &Message,
    number: u64,
    destinations: &mut dyn Iterator<Item = Destination>,
    uncommitted: &mut Option<Box<Uncommitted>>,
) {
    if !tracer.wants(&Observation::of_message(Step::Forwarded, message)) {
        return;
    }
    let mut destinations: Vec<_> = destinations.collect();
    destinations.sort_unstable();
    destinations.dedup();
    let mut shards = Vec::new();
    for destination in destinations {
        match destination {
            Destination::Shard(shard) => shards.push(shard),
            Destination::Node(node) => {
                let detail = format!("to {}", node_name(cluster, node));
                tracer.record(Observation::of_message(Step::Forwarded, message).detail(&detail));
            }
        }
    }
    if !shards.is_empty() {
        uncommitted.get_or_insert_default().0.push_back((number, message.copy(), shards));
    }
}

fn node_name(cluster: &Cluster, id: NodeId) -> String {
    let control = cluster.control.state();
    control.node(id).map_or_else(|| format!("{id:016x}"), |node| node.name.clone())
}

/// Traces the outcome of the message with this number, if it waited for shards.
#[cold]
#[inline(never)]
pub(super) fn trace_commit(
    tracer: &Tracer,
    uncommitted: &mut Option<Box<Uncommitted>>,
    number: u64,
    reason: ReasonCode,
) {
    let Some(waiting) = uncommitted else { return };
    while let Some((own, message, shards)) = waiting.0.pop_front_if(|(own, ..)| *own <= number) {
        // An earlier one was dropped unacknowledged, so its outcome is unknown.
        if own < number {
            continue;
        }
        let shards: Vec<_> = shards.iter().map(|shard| format!("shard-{shard}")).collect();
        let shards = shards.join(", ");
        let (step, detail) = if reason.is_error() {
            (Step::Rejected, format!("{reason:?}, by {shards}"))
        } else {
            (Step::Stored, format!("for persistent sessions in {shards}"))
        };
        tracer.record(Observation::of_message(step, &message).detail(&detail));
    }
    uncommitted.take_if(|waiting| waiting.0.is_empty());
}
