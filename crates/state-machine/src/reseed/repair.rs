//! Repairs of states that are recovered from damaged or incomplete storage. No running node uses them.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::control::Cluster;
use crate::level::NEWEST;
use crate::records::shard_command::Command;
use crate::records::{ControlCommand, ShardBatch, control_command, set_connector, set_credentials};
use crate::session::Session;
use crate::{Control, Shard};

/// Counts of the messages that [`Shard::drop_messages`] removed. A message counts once for each place that had it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DroppedMessages {
    /// Messages that were queued for a client, by client ID.
    pub queued: BTreeMap<String, u64>,
    /// QoS 2 messages that a client had published but not yet released, by client ID.
    pub unreleased: BTreeMap<String, u64>,
    /// The topics of retained messages.
    pub retained: Vec<String>,
    /// Delayed messages.
    pub delayed: u64,
    /// Messages that the shard still had to publish, such as wills and released QoS 2 messages.
    pub outbox: u64,
}

impl Control {
    /// Applies a command that follows lost log entries.
    ///
    /// A change of users, roles or bans is normally refused unless it follows the previous change directly, so one lost entry
    /// would also discard all later changes. The entries that formed the cluster and raised its level may be lost too.
    /// If the name of a new API token is taken, the revocation of the earlier token is assumed to be lost.
    pub fn apply_after_gap(&mut self, command: &ControlCommand) {
        let mut access = Arc::clone(&self.access);
        let mut credentials = Arc::clone(&self.credentials);
        let mut connectors = Arc::clone(&self.connectors);
        match &command.command {
            Some(control_command::Command::SetAccess(set)) => {
                Arc::make_mut(&mut access).version = self.access.version.max(set.base);
            }
            Some(control_command::Command::SetCredentials(set)) => {
                if let Some(set_credentials::Change::AddToken(token)) = &set.change {
                    Arc::make_mut(&mut credentials).remove_namesake(token);
                }
            }
            Some(control_command::Command::SetConnector(set)) => {
                if let Some(set_connector::Change::Put(_)) = &set.change {
                    Arc::make_mut(&mut connectors).forget_cleanup(&set.name);
                }
            }
            _ => {
                self.apply(command);
                return;
            }
        }
        let cluster = Some(Arc::new(Cluster::new(String::new(), Vec::new(), NEWEST, 0)));
        let mut formed = Self { cluster, access, credentials, connectors, ..Self::default() };
        formed.apply(command);
        self.access = formed.access;
        self.credentials = formed.credentials;
        self.connectors = formed.connectors;
    }
}

impl Shard {
    /// Applies a batch that follows lost log entries.
    ///
    /// The lost entries may have used up epochs and queue positions, so later commands refer to the wrong ones. A command of a
    /// client is therefore attributed to its current connection. Acknowledgments and removals are skipped because they could
    /// remove a message that was never delivered; a duplicate is better than a loss. Routes are skipped too, because they
    /// could be pinned to the wrong outbox entry.
    pub fn apply_batch_after_gap(&mut self, mut batch: ShardBatch) {
        batch.commands.retain(|command| {
            !matches!(
                command.command,
                Some(
                    Command::Acknowledge(_)
                        | Command::RemoveQueued(_)
                        | Command::TrimStream(_)
                        | Command::PinRoute(_)
                )
            )
        });
        for command in &mut batch.commands {
            let (client_id, epoch) = match &mut command.command {
                Some(Command::Subscribe(command)) => (&command.client_id, &mut command.epoch),
                Some(Command::Unsubscribe(command)) => (&command.client_id, &mut command.epoch),
                Some(Command::Receive(command)) => (&command.client_id, &mut command.epoch),
                Some(Command::Complete(command)) => (&command.client_id, &mut command.epoch),
                _ => continue,
            };
            if let Some(entry) = self.owner(client_id) {
                *epoch = entry.owner.epoch.min(*epoch);
            }
        }
        self.apply_batch(&batch);
    }

    /// Removes every reference to the messages whose numbers are lost, so that queues continue with their other messages.
    pub fn drop_messages(&mut self, is_lost: impl Fn(u64) -> bool) -> DroppedMessages {
        let mut dropped = DroppedMessages::default();
        let mut released = Vec::new();
        for (sessions, is_live) in [(&mut self.sessions, true), (&mut self.ended, false)] {
            let numbers: Vec<u64> = sessions.keys().copied().collect();
            for number in numbers {
                let Some(session) = sessions.get_mut(&number).map(Arc::make_mut) else { continue };
                let before = session.queue.usage();
                self.tally.received -= session.received.len();
                released.extend(drop_from_session(session, &is_lost, &mut dropped));
                self.tally.received += session.received.len();
                if is_live {
                    self.queued.subtract(before);
                    self.queued.add(session.queue.usage());
                }
            }
        }
        let outbox = std::mem::take(&mut self.outbox);
        self.outbox.restore_last(outbox.last());
        for (sequence, entry) in outbox.iter() {
            if is_lost(entry.message) {
                released.push(entry.message);
                dropped.outbox += 1;
            } else {
                self.outbox.restore(&entry.record(sequence));
            }
        }
        for record in std::mem::take(&mut self.delayed).records() {
            if is_lost(record.number) {
                released.push(record.number);
                dropped.delayed += 1;
            } else {
                self.delayed.restore(record);
            }
        }
        released.into_iter().for_each(|number| self.messages.release(number));
        let retained = (&self.retained).into_iter();
        let retained =
            retained.filter(|(_, entry)| entry.out_of_line.is_some_and(|number| is_lost(number.get())));
        for topic in retained.map(|(topic, _)| topic.clone()).collect::<Vec<_>>() {
            dropped.retained.push(topic.to_string());
            self.set_retained(topic, None);
        }
        dropped
    }

    /// Returns the sequence number of the last message that entered the outbox.
    #[must_use]
    pub fn last_outbox_sequence(&self) -> u64 {
        self.outbox.last()
    }

    /// Returns, for each shard that has sent messages to this one, the highest sequence number that arrived.
    pub fn newest_arrivals(&self) -> impl Iterator<Item = (u32, u64)> {
        self.outbox_dedup.records().map(|record| (record.shard, record.newest))
    }

    /// Forgets the arrivals from each shard after the sequence number that `last_sequence` returns for it.
    ///
    /// A shard that is recovered from an older copy uses those numbers again, and its new messages would be taken for repeats.
    pub fn forget_arrivals_after(&mut self, last_sequence: impl Fn(u32) -> u64) {
        for mut record in std::mem::take(&mut self.outbox_dedup).records() {
            let last = last_sequence(record.shard);
            record.newest = record.newest.min(last);
            record.seen.retain(|arrival| arrival.sequence <= last);
            self.outbox_dedup.restore(record);
        }
    }

    /// Returns the last epoch that was given to a connection.
    #[must_use]
    pub fn last_epoch(&self) -> u64 {
        self.epoch
    }

    /// Makes all later epochs greater than `epoch`.
    ///
    /// Retained messages in other shards remember the epoch of their publisher, and a lower epoch cannot replace them.
    pub fn skip_epochs(&mut self, epoch: u64) {
        self.epoch = self.epoch.max(epoch);
    }
}

/// Removes lost messages from a session, and returns the number of each one.
fn drop_from_session(
    session: &mut Session,
    is_lost: impl Fn(u64) -> bool,
    dropped: &mut DroppedMessages,
) -> Vec<u64> {
    let queued = session.queue.queued(0).filter(|queued| is_lost(queued.message));
    let positions: Vec<u64> = queued.map(|queued| queued.position).collect();
    let received = session.received.iter().filter(|(_, received)| is_lost(received.message));
    let packet_ids: Vec<u16> = received.map(|(packet_id, _)| *packet_id).collect();
    for (counts, count) in
        [(&mut dropped.queued, positions.len()), (&mut dropped.unreleased, packet_ids.len())]
    {
        if count > 0 {
            *counts.entry(session.client_id().to_owned()).or_default() += count as u64;
        }
    }
    let queued = positions.into_iter().filter_map(|position| Some(session.queue.finish(position)?.message));
    let received =
        packet_ids.iter().filter_map(|packet_id| Some(session.received.remove(packet_id)?.message));
    queued.chain(received).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::{
        Acknowledge, Claim, Complete, Delay, Deliver, Message, Origin, Receive, Retain, ShardCommand,
        Subscribe, Subscription,
    };

    fn batch(commands: impl IntoIterator<Item = Command>) -> ShardBatch {
        let commands = commands.into_iter().map(|command| ShardCommand { command: Some(command), at_ms: 1 });
        ShardBatch { commands: commands.collect(), ..ShardBatch::default() }
    }

    fn message() -> Option<Message> {
        Some(Message { topic: "t".to_owned(), payload: "x".into(), qos: 2, ..Message::default() })
    }

    fn deliver() -> Command {
        Command::Deliver(Deliver {
            client_id: "a".to_owned(),
            message: message(),
            qos: 1,
            ..Deliver::default()
        })
    }

    fn with_session() -> Shard {
        let claim =
            Claim { client_id: "a".to_owned(), node: 1, incarnation: 1, expiry_s: 60, ..Claim::default() };
        let mut shard = Shard::new();
        shard.apply_batch(&batch([Command::Claim(claim)]));
        shard
    }

    #[test]
    fn lost_messages_are_dropped_from_every_place() {
        let receive = |packet_id| {
            Command::Receive(Receive { client_id: "a".to_owned(), epoch: 1, packet_id, message: message() })
        };
        let mut shard = with_session();
        shard.apply_batch(&batch([
            deliver(),
            deliver(),
            deliver(),
            receive(1),
            receive(2),
            Command::Complete(Complete { client_id: "a".to_owned(), epoch: 1, packet_id: 2 }),
            Command::Delay(Delay { message: message(), delay_s: 60, ..Delay::default() }),
            Command::Retain(Retain { message: message(), out_of_line: true, ..Retain::default() }),
        ]));
        let dropped = shard.drop_messages(|number| ![1, 3].contains(&number));
        let one = BTreeMap::from([("a".to_owned(), 1)]);
        let retained = vec!["t".to_owned()];
        assert_eq!(
            dropped,
            DroppedMessages { queued: one.clone(), unreleased: one, retained, delayed: 1, outbox: 1 }
        );
        for shard in [&shard, &Shard::decode_snapshot(&shard.encode_snapshot()).unwrap()] {
            assert!(shard.message_numbers(0).eq([1, 3]) && shard.queued_messages() == 2);
        }
    }

    #[test]
    fn after_a_gap_subscriptions_apply_and_acknowledgments_do_not() {
        let mut shard = with_session();
        let subscriptions = vec![Subscription { filter: "t".to_owned(), qos: 1, ..Subscription::default() }];
        let client_id = "a".to_owned();
        shard.apply_batch_after_gap(batch([
            Command::Subscribe(Subscribe {
                client_id: client_id.clone(),
                epoch: 5,
                subscriptions,
                ..Subscribe::default()
            }),
            deliver(),
            Command::Acknowledge(Acknowledge {
                client_id,
                epoch: 1,
                done: vec![1],
                ..Acknowledge::default()
            }),
        ]));
        assert_eq!((shard.routes().len(), shard.queued_messages()), (1, 1));
    }

    #[test]
    fn an_access_change_of_the_newest_level_is_applied_after_a_gap() {
        use crate::records::{AccessChange, AccessSettings, SetAccess, access_change::Change};
        let settings = AccessSettings { refuses_unverified_names: true, ..AccessSettings::default() };
        let changes = vec![AccessChange { change: Some(Change::Settings(settings)) }];
        let set = SetAccess { changes, base: 7, id: 1, ..SetAccess::default() };
        let mut control = Control::new();
        control.apply_after_gap(&control_command::Command::SetAccess(set).into());
        assert!(!control.access.policy.admits_unverified_names());
    }

    #[test]
    fn forgotten_arrivals_are_not_taken_for_repeats() {
        let delay = |sequence| {
            Command::Delay(Delay {
                incarnation: 0,
                message: message(),
                delay_s: 60,
                origin: Some(Origin { shard: 3, sequence }),
            })
        };
        let mut shard = Shard::new();
        shard.apply_batch(&batch([delay(1), delay(2)]));
        shard.forget_arrivals_after(|_| 1);
        shard.apply_batch(&batch([delay(1), delay(2)]));
        assert_eq!(shard.delayed_messages(), 3);
    }
}
