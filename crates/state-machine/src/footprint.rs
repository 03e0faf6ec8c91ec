//! Measures what a fleet of devices costs a shard: the memory by structure, and the allocations of a join.
//!
//! The figures are the bytes requested from the allocator, which rounds them up by about a tenth. Run the tests with
//! `--nocapture` to see them.

use allocation_counter::measure;
use bytes::Bytes;

use crate::Shard;
use crate::records::shard_command::Command;
use crate::records::shard_reply::Reply;
use crate::records::{
    Acknowledge, AcquireExclusive, Claim, EndReplay, Enqueue, Holder, Message, Release, ReleaseExclusive,
    Retain, ShardCommand, Subscribe, Subscription, Will,
};

const DEVICES: u64 = 4_000;
const NOW_MS: u64 = 1_800_000_000_000;
const NEVER_EXPIRES: u32 = u32::MAX;

/// A shard that, like a replica with little load, publishes a view after every command.
#[derive(Default)]
struct Replica {
    shard: Shard,
    view: Shard,
    /// The number of allocations of all commands.
    allocations: u64,
    allocated_bytes: u64,
}

/// Returns a client ID. Consecutive devices are far apart in key order.
fn name(device: u64) -> String {
    format!("device-{:012x}", device.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16)
}

fn status(name: &str, payload: &'static str) -> Message {
    Message {
        topic: format!("tele/{name}/status"),
        payload: Bytes::from_static(payload.as_bytes()),
        qos: 1,
        retain: true,
        publisher: name.to_owned(),
        ..Message::default()
    }
}

impl Replica {
    fn apply(&mut self, command: Command) -> Reply {
        let command = ShardCommand { at_ms: NOW_MS, command: Some(command) };
        let mut reply = None;
        let info = measure(|| {
            reply = self.shard.apply(&command).reply;
            drop(self.shard.take_effects());
            self.view = self.shard.clone();
        });
        self.allocations += info.count_total;
        self.allocated_bytes += info.bytes_total;
        assert!(!matches!(reply, Some(Reply::Ignored(_))), "{command:?}: {reply:?}");
        reply.unwrap()
    }

    /// Connects with a will, subscribes to two filters, publishes a retained status, and returns the epoch.
    fn join(&mut self, name: &str, expiry_s: u32) -> u64 {
        let client_id = || name.to_owned();
        let will = Some(Will { message: Some(status(name, "offline")), ..Will::default() });
        let claim =
            Claim { client_id: client_id(), node: 1, incarnation: 1, expiry_s, will, ..Claim::default() };
        let Reply::Claimed(claimed) = self.apply(Command::Claim(claim)) else { panic!("not claimed") };
        let epoch = claimed.epoch;
        if expiry_s > 0 {
            let filters = [format!("cmnd/{name}/#"), format!("config/{name}")];
            let subscriptions =
                filters.map(|filter| Subscription { filter, qos: 1, ..Subscription::default() }).into();
            self.apply(Command::Subscribe(Subscribe {
                only_keeps: false,
                client_id: client_id(),
                epoch,
                subscriptions,
                replay: true,
            }));
            self.apply(Command::EndReplay(EndReplay { client_id: client_id(), epoch }));
        }
        let message = Some(Message { publisher_epoch: epoch, received_ms: NOW_MS, ..status(name, "online") });
        self.apply(Command::Retain(Retain { message, track_superseded: true, ..Retain::default() }));
        epoch
    }

    fn leave(&mut self, name: &str, epoch: u64) {
        self.apply(Command::Release(Release { client_id: name.to_owned(), epoch, ..Release::default() }));
    }

    /// Queues one message for a connected device, and acknowledges it.
    fn command(&mut self, name: &str, epoch: u64) {
        let message = Message { topic: format!("cmnd/{name}/power"), qos: 1, ..Message::default() };
        self.apply(Command::Enqueue(Enqueue { message: Some(message), plain: true, ..Enqueue::default() }));
        let client_id = name.to_owned();
        let done = vec![1];
        self.apply(Command::Acknowledge(Acknowledge { client_id, epoch, done, received: Vec::new() }));
    }

    /// Runs `act` for every device, and returns the allocated bytes per device.
    fn each(&mut self, title: &str, mut act: impl FnMut(&mut Self, &str)) -> u64 {
        self.allocations = 0;
        self.allocated_bytes = 0;
        (0..DEVICES).for_each(|device| act(self, &name(device)));
        let count = self.allocations / DEVICES;
        let bytes = self.allocated_bytes / DEVICES;
        println!("{title}: {count} allocations of {bytes} B in total");
        bytes
    }

    fn epoch(&self, name: &str) -> u64 {
        self.shard.owner(name).unwrap().owner.epoch
    }

    fn into_shard(self) -> Shard {
        self.shard
    }
}

/// Frees a shard one structure at a time, and returns the bytes per device. Shared text counts for its last owner.
fn footprint(title: &str, shard: Shard) -> u64 {
    fn freed<T>(structure: T) -> (u64, u64) {
        let info = measure(|| drop(structure));
        (info.bytes_current.unsigned_abs(), info.count_current.unsigned_abs())
    }
    let crate::ShardMemory { retained, sessions, subscriptions, queued, pending } = shard.memory();
    let estimate = (retained + sessions + subscriptions + queued + pending) as u64 / DEVICES;
    let routes = shard.routes().clone();
    let parts = [
        ("timers", freed(shard.timers)),
        ("subscription index", freed(shard.interest)),
        ("routes", freed(routes)),
        ("sessions and filters", freed(shard.sessions)),
        ("registry and wills", freed(shard.clients)),
        ("retained messages", freed((shard.retained, shard.superseded))),
    ];
    let total = parts.iter().map(|(_, (bytes, _))| bytes).sum::<u64>() / DEVICES;
    println!("{title}: {total} B, estimated as {estimate} B");
    assert!((total..total * 2).contains(&estimate), "the estimate must be safe, and not wasteful");
    for (structure, (bytes, count)) in parts {
        println!(
            "    {structure}: {} B in {:.1} allocations",
            bytes / DEVICES,
            count as f64 / DEVICES as f64
        );
    }
    total
}

fn join_and_leave(expiry_s: u32) -> impl FnMut(&mut Replica, &str) {
    move |replica, name| {
        let epoch = replica.join(name, expiry_s);
        replica.leave(name, epoch);
    }
}

#[test]
fn an_offline_device_is_small_and_joins_cheaply() {
    let mut replica = Replica::default();
    let first = replica.each("first persistent join", join_and_leave(NEVER_EXPIRES));
    let restored = Shard::decode_snapshot(&replica.shard.encode_snapshot()).unwrap();
    let mut rejoined = Replica { shard: restored, ..Replica::default() };
    let offline = footprint("offline device", replica.into_shard());
    let again = rejoined.each("later persistent join", |replica, name| {
        replica.join(name, 3_600);
    });
    let message = rejoined.each("queued message", |replica, name| replica.command(name, replica.epoch(name)));
    rejoined.each("leaving", |replica, name| replica.leave(name, replica.epoch(name)));
    let used = footprint("the same after a restart and a message, with an expiry", rejoined.into_shard());
    assert!(offline <= 1_400 && used <= 1_500, "{offline} B and {used} B per device");
    assert!(
        first <= 22_000 && again <= 9_500 && message <= 5_800,
        "{first}, {again} and {message} B allocated"
    );
}

#[test]
fn a_device_with_a_clean_session_is_small_and_joins_cheaply() {
    let mut replica = Replica::default();
    let join = replica.each("clean join", |replica, name| {
        replica.join(name, 0);
    });
    let connected = footprint("connected device with a clean session", replica.into_shard());
    let visit = Replica::default().each("clean join and leaving", join_and_leave(0));
    assert!(connected <= 520, "{connected} B per device");
    assert!(join <= 5_000 && visit <= 4_200, "{join} and {visit} B allocated");
}

#[test]
fn the_estimate_covers_deep_topics() {
    let mut replica = Replica::default();
    for number in 0..200 {
        let topic = format!("{}{}{}", number / 2, "/".repeat(63), number % 2);
        let message = Some(Message { topic, ..status("device", "on") });
        replica.apply(Command::Retain(Retain { message, ..Retain::default() }));
    }
    let shard = replica.into_shard();
    let estimate = shard.memory().retained as u64;
    let actual = measure(|| drop(shard.retained)).bytes_current.unsigned_abs();
    assert!(actual <= estimate, "{actual} B, estimated as {estimate} B");
}

#[test]
fn the_estimate_follows_the_holders_of_exclusive_filters() {
    let mut replica = Replica::default();
    let filter = || "$exclusive/t".to_owned();
    let by = |epoch| Some(Holder { client_id: "x".repeat(60_000), epoch });
    for epoch in [1, 2] {
        replica.apply(Command::AcquireExclusive(AcquireExclusive {
            filter: filter(),
            by: by(epoch),
            gone: None,
        }));
        assert!((60_000..70_000).contains(&replica.shard.memory().subscriptions));
    }
    replica.apply(Command::ReleaseExclusive(ReleaseExclusive { filter: filter(), by: by(2) }));
    assert_eq!(replica.shard.memory().subscriptions, 0);
}
