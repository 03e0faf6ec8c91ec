//! Checks P17: a stream keeps every acknowledged message until a limit removes it, all readers get the same order, an ID
//! identifies one message, and each gap is reported exactly.
//!
//! The second half of an ID is the message's position, so consecutive deliveries show what lies between them. Start at
//! [`check`].

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use crate::access::denied_topics;
use crate::history::{EventKind, StreamEvent, StreamId};
use crate::index::HistoryIndex;
use crate::report::{Guarantee, Violation, ViolationKind};
use crate::topic::matches;

/// One stream, from its creation. A later one with the same name is another.
#[derive(Default)]
struct Stream<'h> {
    created: usize,
    filters: &'h [Arc<str>],
    keeps: u64,
    /// Whether it, or an earlier stream with its name, was deleted.
    was_deleted: bool,
    /// The message of each ID, and the event that first showed it.
    messages: HashMap<StreamId, (u64, usize)>,
    readers: HashMap<&'h str, Reader>,
    /// Each reported gap: its last position, and its event.
    gaps: Vec<(u64, usize)>,
}

#[derive(Default)]
struct Reader {
    /// The position that its current subscription has reached, once that is known.
    position: Option<u64>,
    received: HashSet<u64>,
    /// The number of positions that it began after, or was told that it had skipped.
    unread: u64,
}

struct Checker<'a, 'h> {
    index: &'a HistoryIndex<'h>,
    denied: HashSet<&'h str>,
    /// The topic of each published message.
    topics: HashMap<u64, &'h str>,
    violations: Vec<Violation>,
}

pub(crate) fn check(index: &HistoryIndex<'_>) -> Vec<Violation> {
    let topics = index.publications.iter().map(|published| (published.message, published.topic)).collect();
    let mut checker = Checker { index, denied: denied_topics(index.events), topics, violations: Vec::new() };
    let mut streams: BTreeMap<&str, Stream<'_>> = BTreeMap::new();
    for (at, event) in index.events.iter().enumerate() {
        let EventKind::Stream { stream, event: happened } = &event.kind else { continue };
        let stream = streams.entry(stream).or_default();
        let client = &*event.client;
        match happened {
            StreamEvent::Created { filters, keeps } => {
                let was_deleted = stream.was_deleted;
                let new = Stream { created: at, filters, keeps: *keeps, was_deleted, ..Stream::default() };
                checker.check_gaps(&std::mem::replace(stream, new));
            }
            StreamEvent::Deleting => stream.was_deleted = true,
            StreamEvent::Subscribed { after } => {
                if after.is_some_and(|id| !stream.messages.contains_key(&id)) {
                    checker.report(
                        ViolationKind::Forged,
                        None,
                        "resumed with the ID of another stream",
                        vec![at],
                    );
                }
                stream.readers.entry(client).or_default().position = after.map(|id| id.position);
            }
            StreamEvent::Refused if stream.was_deleted => {}
            StreamEvent::Refused => {
                checker.report(ViolationKind::Failed, None, "was refused by a stream that exists", vec![at]);
            }
            StreamEvent::Read { id, message, topic, skipped } => {
                checker.check_identity(stream, *id, *message, topic, at);
                checker.check_sequence(stream, client, id.position, *skipped, at);
                stream.readers.entry(client).or_default().received.insert(*message);
            }
            StreamEvent::Drained => checker.check_complete(stream, client, at),
        }
    }
    streams.values().for_each(|stream| checker.check_gaps(stream));
    checker.violations
}

impl<'h> Checker<'_, 'h> {
    /// The client is that of the last event.
    fn report(&mut self, kind: ViolationKind, message: Option<u64>, predicate: &str, events: Vec<usize>) {
        let client = Arc::clone(&self.index.events[events.last().copied().unwrap_or_default()].client);
        let description = format!("{client} {predicate}");
        self.violations.push(Violation {
            guarantee: Guarantee::P17,
            kind,
            client,
            message,
            description,
            events,
        });
    }

    fn check_identity(
        &mut self,
        stream: &mut Stream<'h>,
        id: StreamId,
        message: u64,
        topic: &str,
        at: usize,
    ) {
        if self.topics.get(&message) != Some(&topic) {
            let predicate = format!("read message {message} on {topic}, where no client published it");
            self.report(ViolationKind::Forged, Some(message), &predicate, vec![at]);
        }
        let (known, first) = *stream.messages.entry(id).or_insert((message, at));
        if known != message {
            let predicate = format!("read message {message} with the ID of message {known}");
            self.report(ViolationKind::Forged, Some(message), &predicate, vec![first, at]);
        }
    }

    fn check_sequence(
        &mut self,
        stream: &mut Stream<'h>,
        client: &'h str,
        position: u64,
        skipped: u64,
        at: usize,
    ) {
        let is_kept = |topic: &str| stream.filters.iter().any(|filter| matches(filter, topic));
        // The ACL may withhold messages without a report.
        let may_withhold = self.denied.iter().any(|topic| is_kept(topic));
        let reader = stream.readers.entry(client).or_default();
        let previous = reader.position.replace(position);
        reader.unread += if previous.is_none() && !may_withhold { position - 1 } else { skipped };
        if skipped > 0 {
            stream.gaps.push((if may_withhold { skipped } else { position - 1 }, at));
        }
        let expected = previous.unwrap_or_default() + skipped + 1;
        if position < expected {
            let predicate = format!("read position {position}, although it had reached {}", expected - 1);
            self.report(ViolationKind::Reordered, None, &predicate, vec![at]);
        } else if position > expected && previous.is_some() && !may_withhold {
            let predicate =
                format!("read position {position} instead of {expected}, and no gap explains that");
            self.report(ViolationKind::Lost, None, &predicate, vec![at]);
        }
    }

    /// A message may be skipped only once enough newer ones exist.
    fn check_gaps(&mut self, stream: &Stream<'h>) {
        let newest = stream.messages.keys().map(|id| id.position).max().unwrap_or_default();
        for (last, at) in stream.gaps.iter().filter(|(last, _)| last.saturating_add(stream.keeps) > newest) {
            let predicate = format!("skipped position {last}, which no limit can have removed");
            self.report(ViolationKind::Lost, None, &predicate, vec![*at]);
        }
    }

    fn check_complete(&mut self, stream: &Stream<'h>, client: &str, at: usize) {
        // A stream that may be empty cannot report its last gap.
        if stream.keeps == 0 {
            return;
        }
        let nothing = Reader::default();
        let reader = stream.readers.get(client).unwrap_or(&nothing);
        let missing = self.index.publications.iter().filter(|published| {
            let is_acknowledged =
                |event: usize| matches!(self.index.events[event].kind, EventKind::Acknowledged { .. });
            published.sent > stream.created
                && published.guaranteed.is_some_and(|event| event < at && is_acknowledged(event))
                && !published.expires
                && stream.filters.iter().any(|filter| matches(filter, published.topic))
                && !reader.received.contains(&published.message)
        });
        let missing: Vec<_> = missing.map(|published| (published.message, published.sent)).collect();
        let removable = reader.position.unwrap_or_default().saturating_sub(stream.keeps);
        if let Some((message, sent)) =
            missing.last().filter(|_| missing.len() as u64 > reader.unread.min(removable))
        {
            let predicate =
                format!("never read {} acknowledged messages, the last of them {message}", missing.len());
            self.report(ViolationKind::Lost, Some(*message), &predicate, vec![*sent, at]);
        }
    }
}
