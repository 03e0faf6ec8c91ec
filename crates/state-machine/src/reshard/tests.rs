//! Tests of resharding on a model of a cluster, whose shards apply commands and publish their outboxes directly.

use super::*;
use crate::records::shard_command::Command;
use crate::records::shard_reply::Reply;
use crate::records::{
    Acknowledge, AcquireExclusive, Claim, Complete, Delay, Enqueue, Holder, Origin, OutboxPublished,
    OwnerLost, Pick, PinRoute, PinnedRoute, Receive, Retain, ShardCommand, Subscribe, Subscription, Tick,
    Will,
};
use crate::{PickLocation, Picked, Target as OutboxTarget};

const CLIENTS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const GROUP: &str = "$share/g/t/#";
const LAYOUTS: [(u32, u32); 5] = [(4, 1), (4, 3), (1, 5), (3, 16), (6, 2)];

fn shard_of(name: &str, shards: u32) -> u32 {
    (xxhash_rust::xxh3::xxh3_64(name.as_bytes()) % u64::from(shards)) as u32
}

fn message(topic: &str, payload: &str) -> Message {
    Message { topic: topic.into(), payload: payload.to_owned().into(), qos: 2, ..Message::default() }
}

fn text(message: &Message) -> String {
    String::from_utf8(message.payload.to_vec()).unwrap()
}

struct Model {
    shards: Vec<Shard>,
    stored: BTreeMap<(u32, u64), Message>,
    now_ms: u64,
}

impl Model {
    fn new(shards: u32) -> Self {
        Self { shards: vec![Shard::new(); shards as usize], stored: BTreeMap::new(), now_ms: 1 }
    }

    fn all(&self) -> std::ops::Range<u32> {
        0..self.shards.len() as u32
    }

    fn of(&self, name: &str) -> u32 {
        shard_of(name, self.all().end)
    }

    fn state(&self, name: &str) -> &Shard {
        &self.shards[self.of(name) as usize]
    }

    fn apply(&mut self, shard: u32, command: Command) -> Reply {
        let state = &mut self.shards[shard as usize];
        let reply = state.apply(&ShardCommand { command: Some(command), at_ms: self.now_ms }).reply.unwrap();
        assert!(!matches!(reply, Reply::Ignored(_)), "{reply:?}");
        for (number, message) in state.take_effects().stored {
            assert!(self.stored.insert((shard, number), message).is_none(), "a number is used twice");
        }
        reply
    }

    fn epoch(&self, client: &str) -> u64 {
        self.state(client).owner(client).unwrap().owner.epoch
    }

    fn connect(&mut self, client: &str, will: Option<Will>) -> crate::records::Claimed {
        let claim = Claim {
            client_id: client.into(),
            node: 7,
            incarnation: 1,
            expiry_s: 600,
            will,
            ..Claim::default()
        };
        let Reply::Claimed(claimed) = self.apply(self.of(client), Command::Claim(claim)) else { panic!() };
        claimed
    }

    fn subscribe(&mut self, client: &str, filter: &str) {
        let client_id = client.into();
        let epoch = self.connect(client, None).epoch;
        let subscriptions = vec![Subscription { filter: filter.into(), qos: 2, ..Subscription::default() }];
        self.apply(
            self.of(client),
            Command::Subscribe(Subscribe { client_id, epoch, subscriptions, ..Subscribe::default() }),
        );
    }

    fn enqueue(&mut self, shard: u32, message: &Message, origin: Option<Origin>, groups: &[&str]) {
        let plain = groups.is_empty();
        let groups = groups.iter().map(ToString::to_string).collect();
        let enqueue = Enqueue { message: Some(message.clone()), plain, groups, origin, ..Enqueue::default() };
        self.apply(shard, Command::Enqueue(enqueue));
    }

    fn receive(&mut self, client: &str, packet_id: u32, message: Message) {
        let message = Some(Message { publisher: client.into(), ..message });
        let receive = Receive { client_id: client.into(), epoch: self.epoch(client), packet_id, message };
        self.apply(self.of(client), Command::Receive(receive));
    }

    fn complete(&mut self, client: &str, packet_id: u32) {
        let complete = Complete { client_id: client.into(), epoch: self.epoch(client), packet_id };
        self.apply(self.of(client), Command::Complete(complete));
    }

    /// Publishes all outboxes as their leaders would. Only `member` has the shared subscription.
    fn publish_outboxes(&mut self) {
        for shard in self.all() {
            let entries: Vec<_> =
                self.shards[shard as usize].outbox().map(|(at, entry)| (at, entry.clone())).collect();
            for (sequence, entry) in entries {
                let message = self.stored[&(shard, entry.message)].clone();
                let origin = Some(Origin { shard, sequence });
                for to in self.all().filter(|_| entry.target == OutboxTarget::All) {
                    self.enqueue(to, &message, origin, &[]);
                }
                if self.state("member").session("member").is_some() {
                    self.enqueue(self.of("member"), &message, origin, &[GROUP]);
                }
                self.apply(shard, Command::OutboxPublished(OutboxPublished { upto: sequence }));
            }
        }
    }

    fn queue(&self, client: &str) -> Vec<(u64, String)> {
        let payload = |number| text(&self.stored[&(self.of(client), number)]);
        self.state(client).queue(client, 0).map(|queued| (queued.position, payload(queued.message))).collect()
    }

    fn payloads(&self, client: &str) -> Vec<String> {
        self.queue(client).into_iter().map(|(_, payload)| payload).collect()
    }

    fn retained(&self, topic: &str) -> (String, u64) {
        let name = zwerm_wire::TopicName::new(topic).unwrap();
        let entry = self.state(topic).retained_message(&name, 1).unwrap();
        let message = entry.message(&name);
        let whole =
            entry.out_of_line.map_or(&message, |number| &self.stored[&(self.of(topic), number.get())]);
        (text(whole), message.version)
    }

    fn resharded(&self, to: u32) -> Self {
        let mut in_flight = InFlight::default();
        self.all().zip(&self.shards).for_each(|(shard, state)| in_flight.survey(shard, state));
        for shard in self.all() {
            for (number, sequence) in in_flight.wanted(shard) {
                in_flight.provide(shard, sequence, &self.stored[&(shard, number)]);
            }
        }
        let mut resharder = Resharder::new(Layout { from: self.all().end, to, shard_of }, in_flight);
        let mut stored = BTreeMap::new();
        for (shard, state) in self.all().zip(&self.shards) {
            let added = resharder.begin(shard, state.clone(), self.now_ms).unwrap();
            let archived =
                state.message_numbers(0).map(|number| (number, self.stored[&(shard, number)].clone()));
            for (number, message) in archived.chain(added) {
                stored
                    .extend(resharder.route(number, &message).into_iter().map(|key| (key, message.clone())));
            }
            resharder.end().unwrap();
        }
        let reloaded =
            |state: Result<Shard, _>| Shard::decode_snapshot(&state.unwrap().encode_snapshot()).unwrap();
        let shards: Vec<Shard> = resharder.finish().map(reloaded).collect();
        let referenced =
            (0..).zip(&shards).flat_map(|(shard, state)| state.message_numbers(0).map(move |at| (shard, at)));
        assert!(referenced.eq(stored.keys().copied()), "exactly the referenced messages are stored");
        Self { shards, stored, now_ms: self.now_ms }
    }
}

#[test]
fn queues_keep_their_positions_and_qos_2_state() {
    for (from, to) in LAYOUTS {
        let mut old = Model::new(from);
        CLIENTS.iter().for_each(|client| old.subscribe(client, "t/#"));
        for number in 0..150 {
            old.all().for_each(|shard| old.enqueue(shard, &message("t/x", &number.to_string()), None, &[]));
        }
        for (skip, client) in (1..).zip(CLIENTS) {
            let done = (1..=150).filter(|position| position % 7 == skip || *position < 20 * skip).collect();
            let client_id = client.into();
            let epoch = old.epoch(client);
            old.apply(
                old.of(client),
                Command::Acknowledge(Acknowledge { client_id, epoch, done, received: vec![147] }),
            );
            old.receive(client, 9, message("t/x", client));
        }
        let mut new = old.resharded(to).resharded(to + 1);
        for client in CLIENTS {
            assert_eq!(new.queue(client), old.queue(client), "{client} from {from} to {to}");
            let claimed = new.connect(client, None);
            let resumed = claimed.resumed.unwrap();
            assert!(claimed.epoch > old.epoch(client));
            assert_eq!((resumed.received, resumed.released), (vec![9], vec![147]));
        }
        new.subscribe("later", "t/#");
        new.complete("c", 9);
        new.publish_outboxes();
        for client in CLIENTS {
            assert_eq!(new.queue(client), [old.queue(client), vec![(151, "c".into())]].concat());
        }
        assert_eq!(new.payloads("later"), ["c"]);
    }
}

#[test]
fn topics_filters_and_wills_move_to_their_new_shards() {
    let retain = |model: &mut Model, topic: &str, payload: &str, out_of_line| {
        let message = Some(message(topic, payload));
        let retain = Retain { message, track_superseded: true, out_of_line, ..Retain::default() };
        model.apply(model.of(topic), Command::Retain(retain));
    };
    for (from, to) in LAYOUTS {
        let mut old = Model::new(from);
        old.subscribe("reader", "t/#");
        for (index, name) in CLIENTS.into_iter().enumerate() {
            retain(&mut old, name, name, index % 2 == 0);
            let will = Will { message: Some(message("t/will", name)), ..Will::default() };
            let by = Some(Holder { client_id: name.into(), epoch: old.connect(name, Some(will)).epoch });
            let filter = format!("$exclusive/{name}");
            old.apply(
                old.of(&filter),
                Command::AcquireExclusive(AcquireExclusive { filter, by, gone: None }),
            );
            let delay = Delay {
                message: Some(message("t/late", &format!("late {name}"))),
                delay_s: 5,
                ..Delay::default()
            };
            old.apply(old.of("t/late"), Command::Delay(delay));
        }
        // Only one shard has learned that the node is lost.
        let lost = || Command::OwnerLost(OwnerLost { node: 7, incarnation: 1, presence: None });
        old.apply(old.of("a"), lost());
        let mut new = old.resharded(to);
        assert!(new.state("a").outbox.has_will("a"), "the client waits for its will");
        assert_eq!(new.state("t/late").delayed_messages(), CLIENTS.len());
        for name in CLIENTS {
            assert_eq!(new.retained(name), old.retained(name));
            retain(&mut new, name, "newer", true);
            assert!(new.retained(name).1 > old.retained(name).1);
            let filter = format!("$exclusive/{name}");
            assert!(
                new.state(&filter).exclusives("").any(|(held, by)| held == filter && by.client_id == name)
            );
        }
        new.all().for_each(|shard| drop(new.apply(shard, lost())));
        new.publish_outboxes();
        new.now_ms += 5_000;
        new.apply(new.of("t/late"), Command::Tick(Tick {}));
        new.publish_outboxes();
        let mut seen = new.payloads("reader");
        assert_eq!(seen.split_off(CLIENTS.len()), CLIENTS.map(|name| format!("late {name}")));
        seen.sort();
        assert_eq!(seen, CLIENTS, "each will is published once");
    }
}

#[test]
fn a_partly_published_outbox_reaches_everyone_once_and_in_order() {
    for (from, to) in LAYOUTS {
        let mut old = Model::new(from);
        CLIENTS.iter().for_each(|client| old.subscribe(client, "t/#"));
        old.subscribe("member", GROUP);
        old.connect("publisher", None);
        let sent: Vec<Message> = (1..=5)
            .map(|number| Message { retain: number == 2, ..message("t/x", &number.to_string()) })
            .collect();
        for (packet_id, message) in (1..).zip(&sent) {
            old.receive("publisher", packet_id, message.clone());
            old.complete("publisher", packet_id);
        }
        // One shard has three messages, and the group has the first. The second may have reached it through a node.
        let shard = old.of("publisher");
        for (sequence, message) in (1..=3).zip(&sent) {
            old.enqueue(old.of("a"), message, Some(Origin { shard, sequence }), &[]);
        }
        old.enqueue(old.of("member"), &sent[0], Some(Origin { shard, sequence: 1 }), &[GROUP]);
        let node = PickLocation::Node { id: 7, incarnation: 1 };
        for (sequence, location) in [(2, node), (3, PickLocation::Shard(old.of("member")))] {
            let picked = Picked { group: zwerm_wire::TopicFilter::new(GROUP).unwrap(), location };
            old.apply(shard, Command::Pick(Pick { sequence, picks: vec![picked.record()] }));
        }
        let route = Some(PinnedRoute { nodes: Vec::new(), shards: vec![old.of("a")] });
        old.apply(shard, Command::PinRoute(PinRoute { sequence: 5, route }));
        let mut new = old.resharded(to);
        assert!(new.shards.iter().flat_map(Shard::outbox).all(|(_, entry)| entry.picks.is_empty()));
        assert!(new.shards.iter().flat_map(Shard::outbox).all(|(_, entry)| entry.route.is_none()));
        assert_eq!(new.state("publisher").outbox_len(), 3);
        new.publish_outboxes();
        for client in CLIENTS {
            assert_eq!(new.payloads(client), ["1", "2", "3", "4", "5"], "{client} from {from} to {to}");
        }
        assert_eq!(new.payloads("member"), ["1", "3", "4", "5"]);
        assert_eq!(new.retained("t/x").0, "2");
    }
}
