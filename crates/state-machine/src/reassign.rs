//! Takes unsent messages of a shared subscription out of a member's queue, so that other members get them.
//!
//! Only positions that no connection can have sent are moved, which keeps QoS 2 exactly once. For an offline client the
//! session stores that bound. A connected client's node supplies it, and sends nothing more until it has the reply.

use std::sync::Arc;

use zwerm_wire::TopicFilter;

use crate::enqueue::parse_shared_filter;
use crate::limits::{MAX_REASSIGNED, MAX_REASSIGNED_BYTES};
use crate::outcome::Outcome;
use crate::records::shard_reply::Reply;
use crate::records::{Reassign, Reassigned, Refusal};
use crate::{Session, Shard};

/// All members together move at most this fraction of a queue's limit at a time, because one member may get all of it.
const LIMIT_DIVISOR: u64 = 4;

impl Shard {
    /// Returns the offline members of shared subscriptions that have unsent messages. `select` is called once per group.
    /// It returns `None` to skip the group, or a value that is returned with each of its members.
    pub fn offline_backlogs<T: Copy>(
        &self,
        select: impl Fn(&TopicFilter) -> Option<T>,
    ) -> impl Iterator<Item = (&TopicFilter, T, &Session)> {
        let groups = self.interest.groups().filter(|(_, group)| group.online() < group.members());
        let selected = groups.filter_map(move |(filter, group)| Some((filter, select(filter)?, group)));
        selected.flat_map(move |(filter, value, group)| {
            let sessions = group.offline().filter_map(|number| self.sessions.get(&number));
            sessions
                .filter(move |session| {
                    session.queue.group_positions(filter, session.maybe_sent()).next().is_some()
                })
                .map(move |session| (filter, value, &**session))
        })
    }

    pub(crate) fn reassign(&mut self, reassign: &Reassign) -> Outcome {
        let group = parse_shared_filter(&reassign.group)?;
        let is_connected = reassign.epoch > 0;
        let number = if is_connected {
            self.owned_session(&reassign.client_id, reassign.epoch)?
        } else {
            self.offline_session(&reassign.client_id)?
        };
        if !self.outbox.is_short() {
            return Err(Refusal::Busy);
        }
        let session = self.sessions.get_mut(&number).map(Arc::make_mut).ok_or(Refusal::NoSession)?;
        let max_messages = share(session.limit().messages, reassign.members, MAX_REASSIGNED) as usize;
        let max_bytes = share(session.limit().bytes, reassign.members, MAX_REASSIGNED_BYTES);
        let unsent = session.queue.group_positions(&group, reassign.sent.max(session.maybe_sent()));
        let mut positions: Vec<u64> = unsent.take(2 * max_messages).collect();
        // A slow member keeps half, or the whole backlog would move back and forth between two slow members.
        positions.truncate(if is_connected { positions.len().div_ceil(2) } else { max_messages });

        self.queued.subtract(session.queue.usage());
        let mut moved = Vec::new();
        let mut bytes = 0;
        positions.retain(|position| {
            let removed = (bytes < max_bytes).then(|| session.queue.finish(*position)).flatten();
            bytes += removed.as_ref().map_or(0, |removed| u64::from(removed.bytes));
            removed.map(|removed| moved.push(removed)).is_some()
        });
        self.queued.add(session.queue.usage());
        self.touched.push(session.client().clone());
        for removed in moved {
            self.redispatch(group.clone(), removed.message, removed.bytes);
        }
        Ok(Reply::Reassigned(Reassigned { positions }))
    }

    fn offline_session(&self, client_id: &str) -> Result<u64, Refusal> {
        let entry = self.clients.get(client_id).ok_or(Refusal::UnknownClient)?;
        if entry.owner.connected {
            return Err(Refusal::StaleEpoch);
        }
        entry.session.ok_or(Refusal::NoSession)
    }
}

/// Returns how much of a queue's limit (0 for unlimited) one of `members` members may move at a time, from 1 to `max`.
fn share(limit: u64, members: u32, max: u64) -> u64 {
    if limit == 0 { max } else { (limit / (LIMIT_DIVISOR * u64::from(members.max(1)))).clamp(1, max) }
}
