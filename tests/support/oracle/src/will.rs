//! Checks P6: a will is published if and only if its client loses its connection for longer than the will delay.
//!
//! The `duplicate` module checks that it is published only once. A will counts as missed only if a drained session with a
//! matching subscription had to receive it. Start at [`check`].

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use crate::history::{CheckOptions, Ending, Will};
use crate::index::{Arrival, Connection, HistoryIndex};
use crate::report::{Guarantee, Violation, ViolationKind};
use crate::timeline::Timeline;

/// Finds wills that were missed, and wills that should not have been published.
pub(crate) fn check(index: &HistoryIndex<'_>, options: &CheckOptions) -> Vec<Violation> {
    let mut deliveries: HashMap<u64, Vec<&Arrival>> = HashMap::new();
    for arrival in index.arrivals.iter().filter(|arrival| arrival.publication.is_none()) {
        deliveries.entry(arrival.message).or_default().push(arrival);
    }
    let timeline = &Timeline::build(index.events);
    let mut later: HashMap<&str, Vec<&Connection>> = HashMap::new();
    let mut violations = Vec::new();
    for connection in index.connections.iter().rev() {
        let later = later.entry(&connection.client).or_default();
        if let Some(will) = &connection.will {
            let arrivals = deliveries.remove(&will.message).unwrap_or_default();
            let context = WillContext { index, options, timeline, connection, will, later };
            violations.extend(context.check(&arrivals));
        }
        later.push(connection);
    }
    violations.extend(deliveries.into_iter().filter_map(|(message, arrivals)| {
        let arrival = arrivals.first()?;
        let client = Arc::clone(&index.sessions[arrival.session].client);
        let description = format!("{client} received message {message}, which no client published");
        let guarantee = Guarantee::P1;
        let events = vec![arrival.event];
        Some(Violation {
            guarantee,
            kind: ViolationKind::Forged,
            client,
            message: Some(message),
            description,
            events,
        })
    }));
    violations.sort_by(|one, other| one.events.cmp(&other.events));
    violations
}

/// A will and the context that determines whether it must be published.
struct WillContext<'a, 'h> {
    index: &'a HistoryIndex<'h>,
    options: &'a CheckOptions,
    timeline: &'a Timeline,
    connection: &'a Connection,
    will: &'a Will,
    /// The later connections of the same client, newest first.
    later: &'a [&'a Connection],
}

impl WillContext<'_, '_> {
    fn check(&self, arrivals: &[&Arrival]) -> Option<Violation> {
        let connack = self.connection.connack?;
        if let (Some(arrival), Some(reason)) = (arrivals.first(), self.reason_not_to_publish(connack)) {
            let description = format!(
                "will {} of {} was delivered although {reason}",
                self.will.message, self.connection.client
            );
            let events =
                [Some(connack), self.connection.ended.map(|(position, _)| position), Some(arrival.event)];
            return Some(self.violation(
                ViolationKind::WillWrong,
                &self.connection.client,
                description,
                &events,
            ));
        }
        let due = self.due()?;
        let timeout = self.options.will_timeout + self.options.clock_slack;
        let missed = self.index.subscriptions.iter().find(|sub| {
            let session = &self.index.sessions[sub.session];
            let drained = session.drained.filter(|drained| self.index.at(*drained) >= due + timeout);
            sub.share.is_none()
                && !sub.no_local
                && sub.acked.is_some_and(|(acked, qos)| {
                    // A subscription that was acknowledged after another client received the will is too late.
                    let is_before = arrivals.iter().all(|arrival| arrival.event > acked);
                    is_before
                        && self.subscribed_in_time(acked, !arrivals.is_empty())
                        && qos.min(self.will.qos) > 0
                })
                && drained.is_some_and(|drained| sub.until.is_none_or(|until| until > drained))
                && sub.matches(&self.will.topic)
                && !arrivals.iter().any(|arrival| arrival.session == sub.session)
        })?;
        let watcher = &self.index.sessions[missed.session];
        let description = format!(
            "will {} of {} was due at {:.3} s but never reached {}",
            self.will.message,
            self.connection.client,
            due.as_secs_f64(),
            watcher.client
        );
        let ended = self.connection.ended.map(|(position, _)| position);
        let events = [missed.acked.map(|(acked, _)| acked), Some(connack), ended, watcher.drained];
        Some(self.violation(ViolationKind::WillMissed, &watcher.client, description, &events))
    }

    fn violation(
        &self,
        kind: ViolationKind,
        client: &Arc<str>,
        description: String,
        events: &[Option<usize>],
    ) -> Violation {
        let mut events: Vec<usize> = events.iter().copied().flatten().collect();
        events.sort_unstable();
        let message = Some(self.will.message);
        Violation { guarantee: Guarantee::P6, kind, client: Arc::clone(client), message, description, events }
    }

    /// Returns whether a subscription acknowledged at `acked` existed before the will could have been published. The
    /// cluster may declare a node down before its clients notice, so a published will may date from any time after its
    /// client last received a packet.
    fn subscribed_in_time(&self, acked: usize, has_fired: bool) -> bool {
        let ended = self.connection.ended.map(|(position, _)| position);
        let alive = if has_fired { self.connection.last_received.or(ended) } else { ended };
        let alive = alive.map_or(Duration::MAX, |position| self.index.at(position));
        acked < self.connection.connect || self.index.at(acked) + self.options.in_flight_grace < alive
    }

    /// Returns the effective will delay, which is capped by the session expiry.
    fn delay(&self) -> Duration {
        Duration::from_secs(self.will.delay.min(self.connection.expiry).into())
    }

    /// Returns the reason the will must not be published, if there is one.
    fn reason_not_to_publish(&self, connack: usize) -> Option<&'static str> {
        let is_superseded = self.later.iter().any(|later| later.connack.is_some());
        match self.connection.ended {
            Some((_, Ending::Disconnected { confirmed: true, .. })) => {
                // If the connection was taken over before the DISCONNECT, the will may already have been published.
                let ended = self.connection.ended.map_or(0, |(position, _)| position);
                let before = self.later.iter().any(|later| later.connect < ended);
                (!before).then_some("the client disconnected normally")
            }
            Some((_, Ending::Disconnected { .. })) => None,
            None => (self.connection.drained.is_some() && !is_superseded)
                .then_some("the client is still connected"),
            Some((_, Ending::Lost)) => {
                let last_received = self.index.at(self.connection.last_received.unwrap_or(connack));
                let in_time = |later: &&&Connection| {
                    let reconnected =
                        later.connack.map(|connack| self.index.at(connack) + self.options.clock_slack);
                    later.session == self.connection.session
                        && reconnected.is_some_and(|reconnected| reconnected < last_received + self.delay())
                };
                // A clean start in between would have ended the session, which publishes the will.
                let cleaned = self.later.iter().any(|later| later.clean || later.expiry == 0);
                (!cleaned && self.later.iter().any(|later| in_time(&later)))
                    .then_some("the client reconnected in time")
            }
        }
    }

    /// Returns whether an older CONNECT of the client may have been processed after this one. It would then count as a
    /// reconnect.
    fn may_be_overtaken(&self) -> bool {
        let is_older = |other: &&Connection| {
            other.client == self.connection.client && other.connect < self.connection.connect
        };
        let mut older = self.index.connections.iter().filter(is_older);
        older.any(|older| self.index.may_overtake(older, self.connection, self.options))
    }

    /// Returns when the will was due, or `None` if its publication is not certain.
    fn due(&self) -> Option<Duration> {
        let (position, ending) = self.connection.ended?;
        if ending != Ending::Lost {
            return None;
        }
        let lost = self.index.at(position);
        let due = lost + self.delay();
        // The delay starts when the cluster notices the loss, which a paused or suspended node postpones.
        let noticed = self.timeline.delayed_until(&(lost..due), self.options);
        let deadline =
            noticed.saturating_add(self.delay() + self.options.will_timeout + self.options.clock_slack);
        // If the client reconnected near the deadline, the history cannot show whether it was in time.
        let reconnected =
            self.later.iter().any(|later| self.index.at(later.connect) < deadline) || self.may_be_overtaken();
        (self.delay().is_zero() || !reconnected).then_some(due)
    }
}
