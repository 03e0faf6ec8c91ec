//! Decides whether the state that a CONNECT adds fits into memory. Start at [`restrict_claim`].

use zwerm_access::ClientKind;
use zwerm_runtime::MemoryShare;
use zwerm_state_machine::message::{self, content_size};
use zwerm_state_machine::records::{Claim, Message};

use super::context::ClientContext;
use crate::error::AttachError;

/// The bytes of a client ID and a will that count as part of their connection.
const INCLUDED_BYTES: usize = 1 << 10;
/// The memory of an outbox entry, with its index in the store and the messages that its connection can still add.
const OUTBOX_ENTRY_BYTES: usize = 512;

/// Keeps a claim from adding a persistent session to a shard that is out of memory, or messages to an outbox that waits
/// for memory. This node may have no replica, so the shard finds out whether the session exists.
pub(super) fn restrict_claim(
    context: &ClientContext,
    kind: ClientKind,
    claim: &mut Claim,
) -> Result<(), AttachError> {
    if kind == ClientKind::Connector {
        return Ok(());
    }
    let will = claim.will.as_ref().and_then(|will| will.message.as_ref());
    let bytes = claim.client_id.len() + will.map_or(0, content_size);
    let grows = bytes > INCLUDED_BYTES || will.is_some_and(|will| adds_topic_to_full_shard(context, will));
    if grows && !context.local.memory.try_grow(bytes) {
        return Err(AttachError::MemoryFull);
    }
    let max_waiting = context.local.memory.share(MemoryShare::Outboxes) / OUTBOX_ENTRY_BYTES;
    let waiting = if will.is_some() || !claim.presence.is_empty() { waiting_in_outboxes(context) } else { 0 };
    // The second half is for clients that resume, because consuming their queues is what lets the outboxes go on.
    if waiting > if claim.clean_start { max_waiting / 2 } else { max_waiting } {
        return Err(AttachError::MemoryFull);
    }
    let is_shard_full = claim.expiry_s > 0 && full_shard_of(context, &claim.client_id).is_some();
    claim.requires_session = is_shard_full || waiting > max_waiting / 2;
    Ok(())
}

/// Returns the number of entries in the outboxes on this node, or 0 if none has to wait for memory.
fn waiting_in_outboxes(context: &ClientContext) -> usize {
    let cluster = &context.cluster;
    if !cluster.shards.space.is_any_exhausted() {
        return 0;
    }
    cluster.replicas.all().values().map(|replica| replica.state().outbox_len()).sum()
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
