//! Decides whether the state that a CONNECT adds fits into memory. Start at [`restrict_claim`].

use zwerm_access::ClientKind;
use zwerm_cluster::level::RESUME_ONLY;
use zwerm_state_machine::message::{self, content_size};
use zwerm_state_machine::records::{Claim, Message};

use super::context::ClientContext;
use crate::error::AttachError;

/// The bytes of a client ID and a will that count as part of their connection.
const INCLUDED_BYTES: usize = 1 << 10;

/// Keeps a claim from creating a persistent session in a shard that is out of memory. This node may have no replica, so the shard
/// finds out whether there is one to resume.
pub(super) fn restrict_claim(
    context: &ClientContext,
    kind: ClientKind,
    claim: &mut Claim,
) -> Result<(), AttachError> {
    let cluster = &context.cluster;
    if kind == ClientKind::Connector {
        return Ok(());
    }
    let will = claim.will.as_ref().and_then(|will| will.message.as_ref());
    let bytes = claim.client_id.len() + will.map_or(0, content_size);
    let grows = bytes > INCLUDED_BYTES || will.is_some_and(|will| adds_topic_to_full_shard(context, will));
    if grows && !context.local.memory.try_grow(bytes) {
        return Err(AttachError::MemoryFull);
    }
    let Some(shard) = full_shard_of(context, &claim.client_id).filter(|_| claim.expiry_s > 0) else {
        return Ok(());
    };
    if !claim.clean_start && cluster.control.level() >= RESUME_ONLY {
        claim.continues = true;
        return Ok(());
    }
    let replaces =
        cluster.replicas.get(shard).is_some_and(|view| view.state().session(&claim.client_id).is_some());
    if replaces { Ok(()) } else { Err(AttachError::MemoryFull) }
}

fn full_shard_of(context: &ClientContext, name: &str) -> Option<u32> {
    let cluster = &context.cluster;
    cluster.shard_of(name).filter(|shard| cluster.shards.space.is_memory_full(*shard))
}

/// A will is stored whatever happens later (P6), so this is the only time to refuse it.
fn adds_topic_to_full_shard(context: &ClientContext, will: &Message) -> bool {
    let cluster = &context.cluster;
    let Some(shard) = full_shard_of(context, &will.topic).filter(|_| will.retain && !will.payload.is_empty())
    else {
        return false;
    };
    let known = cluster.replicas.get(shard).zip(message::topic(will).ok());
    known.is_none_or(|(view, topic)| view.state().retained_message(&topic, cluster.now_ms()).is_none())
}
