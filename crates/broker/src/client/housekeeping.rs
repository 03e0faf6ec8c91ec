//! Periodic housekeeping for this node's clients, including the response to a lost or regained lease.
//!
//! Start at [`run_housekeeping`].

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::time::{Duration, Instant};
use zwerm_wire::ReasonCode;

use super::context::ClientContext;
use crate::delivery::Mailbox;

/// How long after memory was low all connections are woken, to release the spare capacity of their queues or to resume reading.
const WAKE_INTERVAL: Duration = Duration::from_secs(5);

/// Disconnects slow clients and wakes connections when the lease is back. If the lease is missing for longer than
/// `timeout`, the node counts as partitioned and redirects its clients.
///
/// That time includes neither a pause of this node nor the time in which no other node could serve the clients. Waiting
/// longer is always safe, because a node without a lease delivers and acknowledges nothing.
pub(crate) async fn run_housekeeping(context: &ClientContext, partitioned: &AtomicBool, timeout: Duration) {
    let mut without_lease = Duration::ZERO;
    // Do not warn about a missing lease before the node has joined a cluster.
    let mut was_held = false;
    let mut wake_at = None;
    let mut resumed = context.cluster.lease.resumed();
    loop {
        // Both are cancel safe.
        tokio::select! {
            () = context.cluster.next_round() => {}
            // Wake the clients however short the gap was, because an acknowledgment may have become due during it.
            changed = resumed.changed() => {
                drop(changed);
                context.interruptions.tick(Instant::now(), context.can_serve());
                if context.cluster.lease.is_valid() {
                    without_lease = Duration::ZERO;
                }
                context.clients.wake_all();
                continue;
            }
        }
        let now = Instant::now();
        let observed = context.interruptions.tick(now, context.can_serve());
        // The clock is set with each grant.
        if context.cluster.lease.is_valid() {
            context.interruptions.note_clock(now, context.cluster.now_ms());
        }
        if context.local.memory.is_low() {
            for mailbox in context.clients.matching(Mailbox::is_behind) {
                context.local.watch_if_holding_memory(mailbox);
            }
            wake_at.get_or_insert(now + WAKE_INTERVAL);
        }
        if wake_at.take_if(|at| *at <= now).is_some() {
            context.clients.wake_all();
        }
        context.local.kick_slow(now, |since| context.lost_time(since));
        if context.cluster.lease.is_valid() {
            without_lease = Duration::ZERO;
            was_held = true;
            if partitioned.swap(false, Ordering::AcqRel) {
                tracing::info!("lease regained; serving clients again");
            }
            continue;
        }
        if !context.cluster.lease.has_better_server() {
            continue;
        }
        without_lease += observed;
        if without_lease >= timeout {
            if !partitioned.swap(true, Ordering::AcqRel) && was_held {
                tracing::warn!(
                    clients = context.clients.len(),
                    "no lease for {timeout:?}: this node is suspended or cannot reach the other nodes; redirecting clients"
                );
            }
            // Repeat this every round, to catch clients whose claim was still in flight.
            context.clients.kick_all(ReasonCode::UseAnotherServer);
        }
    }
}
