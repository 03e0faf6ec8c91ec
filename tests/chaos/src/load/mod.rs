//! The workload: the publishers, subscribers and other clients that run while faults are injected.
//!
//! Each client is a task that is unaware of the faults. Like a real application, it reconnects, to another node if
//! necessary. Start at `spawn`.

mod acl_mutator;
mod browsers;
mod ctl;
mod health_check;
mod impatient;
mod newcomers;
mod profiles;
mod publisher;
mod reader;
mod resident;
mod role;
mod subscriber;
mod takeover_client;
mod will_client;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

use crate::client::Client;
use crate::library::{Options, Version};
use crate::network::Side;
use crate::world::World;

use acl_mutator::{AclMutator, GUARDED_TOPIC};
use browsers::Browsers;
pub(crate) use ctl::CtlConfig;
use impatient::ImpatientClient;
use publisher::Publisher;
use reader::Reader;
use resident::Resident;
pub(crate) use role::Role;
use subscriber::Subscriber;
use takeover_client::TakeoverClient;
use will_client::WillClient;

/// The delay between connection attempts.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The shortest keep alive that rumqttc accepts in MQTT 5.0.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// A keep alive that outlasts every fault, so that the client does not give up on its node.
const LONG_KEEP_ALIVE: Duration = Duration::from_secs(600);

/// How long a publisher waits for an acknowledgment before it reconnects.
const ACK_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for a publisher that measures interruptions. It exceeds every limit of P15.
const LONG_ACK_TIMEOUT: Duration = Duration::from_secs(20);

/// The expiry of persistent sessions in seconds, which is longer than any run.
const SESSION_EXPIRY_SECS: u32 = 3600;

/// How many times longer the interval of the beat publishers is than that of the others.
const BEAT_INTERVAL_FACTOR: u32 = 4;

/// The longest will delay, in seconds.
pub(crate) const MAX_WILL_DELAY_SECS: u32 = 3;

/// The kind of session that a client uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Session {
    Transient,
    Durable,
}

/// The client ID prefixes of the subscribers whose takeovers are measured.
const DURABLE_PREFIX: &str = "durable-";
const FOLLOWER_PREFIX: &str = "follower-";

fn options(id: &str, version: Version, session: Session) -> Options {
    let clean = session == Session::Transient;
    let expiry = match (session, version) {
        (Session::Transient, _) => 0,
        (Session::Durable, Version::V5) => SESSION_EXPIRY_SECS,
        (Session::Durable, Version::V311) => u32::MAX,
    };
    Options { id: id.into(), version, clean, expiry, keep_alive: KEEP_ALIVE, will: None }
}

/// Returns a client with a clean session that does not leave its node when that is silent.
fn pinned_client(world: &Rc<World>, id: &str) -> Client {
    Client::new(
        world,
        Options { keep_alive: LONG_KEEP_ALIVE, ..options(id, Version::V5, Session::Transient) },
    )
}

/// Returns whether a client is one of the persistent subscribers whose takeovers are measured.
pub(crate) fn is_durable_subscriber(id: &str) -> bool {
    id.starts_with(DURABLE_PREFIX) || id.starts_with(FOLLOWER_PREFIX)
}

/// The size of the workload.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LoadConfig {
    /// The interval between the messages of one publisher.
    pub(crate) pace: Duration,
    /// The number of low-traffic persistent subscribers that exist to measure takeovers.
    pub(crate) followers: u16,
    /// The number of Socket.IO clients.
    pub(crate) browsers: u16,
    /// The number of clients on each node that never leave. With 0, interruptions are not measured in detail.
    pub(crate) residents: u16,
}

/// Starts all clients.
pub(crate) fn spawn(world: &Rc<World>, nodes: Side, config: LoadConfig, ctl: CtlConfig) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    tasks.spawn_local(AclMutator::new(Rc::clone(world), ctl).run());
    if config.browsers > 0 {
        tasks.spawn_local(Browsers::new(Rc::clone(world), config.browsers).run());
    }
    spawn_publishers(&mut tasks, world, nodes, config.pace);
    spawn_subscribers(&mut tasks, world, config.followers);
    spawn_special_clients(&mut tasks, world);
    for (name, count, profile) in profiles::ALL {
        for number in 1..=count {
            tasks
                .spawn_local(ImpatientClient::new(world, &format!("{name}-{number}"), profile.clone()).run());
        }
    }
    for node in 1..=nodes {
        tasks.spawn_local(health_check::run(Rc::clone(world), node));
    }
    if config.residents > 0 {
        spawn_measuring_clients(&mut tasks, world, nodes, config);
    }
    tasks
}

fn spawn_publishers(tasks: &mut JoinSet<()>, world: &Rc<World>, nodes: Side, pace: Duration) {
    use Session::{Durable, Transient};
    use Version::{V5, V311};
    let mut publish = |id: &str, version, session, topic: &str, qos: u8, retain, every| {
        let client = Client::new(world, options(id, version, session));
        let world = Rc::clone(world);
        let topic = Arc::from(topic);
        let pinned = Role::of(id).map(|(_, node)| node);
        let publisher =
            Publisher { world, client, topic, qos, retain, pinned, every, ack_timeout: ACK_TIMEOUT };
        tasks.spawn_local(publisher.run());
    };
    for node in 1..=nodes {
        publish(
            &Role::Probe.client_id(node, 1),
            V5,
            Transient,
            &format!("chaos/probe/{node}"),
            1,
            false,
            pace,
        );
    }
    publish("publisher-a", V5, Durable, "chaos/exact/a", 2, false, pace);
    publish("publisher-b", V5, Durable, "chaos/exact/b", 2, false, pace);
    publish("publisher-c", V311, Durable, "chaos/exact/c", 2, false, pace);
    publish("publisher-d", V311, Durable, "chaos/least/d", 1, false, pace);
    publish("publisher-e", V311, Transient, "chaos/exact/e", 2, false, pace);
    publish("publisher-f", V5, Transient, "chaos/least/f", 1, false, pace);
    publish("publisher-s", V5, Durable, "chaos/shared/s", 1, false, pace);
    publish("publisher-t", V311, Transient, "chaos/shared/t", 2, false, pace);
    publish("publisher-r", V5, Transient, "chaos/retained/r", 1, true, pace);
    publish("publisher-q", V5, Durable, "chaos/retained/q", 1, true, pace);
    publish("publisher-j", V5, Durable, profiles::JOB_TOPIC, 2, false, pace);
    // These use MQTT 5.0, because MQTT 3.1.1 acknowledges denied messages too (section 3.3.5).
    publish("publisher-g", V5, Transient, GUARDED_TOPIC, 1, false, pace);
    publish("publisher-h", V5, Transient, GUARDED_TOPIC, 2, false, pace);
    publish("publisher-w", V5, Durable, browsers::TOPIC, 2, false, pace * BEAT_INTERVAL_FACTOR);
    for (name, version) in [("a", V5), ("b", V311)] {
        let topic = format!("chaos/beat/{name}");
        publish(&format!("beat-{name}"), version, Transient, &topic, 1, false, pace * BEAT_INTERVAL_FACTOR);
    }
}

fn spawn_subscribers(tasks: &mut JoinSet<()>, world: &Rc<World>, followers: u16) {
    use Session::{Durable, Transient};
    use Version::{V5, V311};
    use subscriber::Behavior::{Intermittent, Roaming, Steady};
    let mut subscribe = |id: &str, version, session, filters: &[(&str, u8)], behavior| {
        let client = Client::new(world, options(id, version, session));
        let filters = filters.iter().map(|(filter, qos)| (Arc::from(*filter), *qos)).collect();
        tasks.spawn_local(Subscriber::new(Rc::clone(world), client, filters, behavior).run());
    };
    for (name, version) in [("a", V5), ("b", V5), ("c", V311), ("d", V5), ("e", V5), ("f", V311)] {
        let filters = [("chaos/exact/+", 2), ("chaos/probe/+", 1)];
        subscribe(&format!("{DURABLE_PREFIX}{name}"), version, Durable, &filters, Steady);
    }
    for number in 1..=followers {
        let version = if number % 2 == 0 { V311 } else { V5 };
        let qos = if number % 3 == 0 { 2 } else { 1 };
        subscribe(&format!("{FOLLOWER_PREFIX}{number}"), version, Durable, &[("chaos/beat/+", qos)], Roaming);
    }
    subscribe("nomad-a", V5, Durable, &[("chaos/exact/+", 2), ("chaos/least/#", 1)], Intermittent);
    subscribe("nomad-b", V311, Durable, &[("chaos/exact/a", 2), ("chaos/least/+", 2)], Intermittent);
    subscribe("transient-a", V5, Transient, &[("chaos/exact/+", 2), ("chaos/least/+", 1)], Steady);
    subscribe("transient-b", V311, Transient, &[("chaos/exact/#", 2)], Roaming);
    subscribe("transient-c", V5, Transient, &[("chaos/#", 1)], Steady);
    subscribe("watcher-a", V5, Durable, &[("chaos/will/#", 2)], Steady);
    subscribe("watcher-b", V311, Durable, &[("chaos/will/#", 1)], Roaming);
    subscribe("registry", V5, Durable, &[("devices/#", 2)], Steady);
    subscribe("guarded-a", V5, Durable, &[("guarded/+", 2)], Roaming);
    subscribe("guarded-b", V311, Transient, &[(GUARDED_TOPIC, 1)], Steady);
    let pool = [("$share/pool/chaos/shared/#", 2)];
    subscribe("member-a", V5, Durable, &pool, Steady);
    subscribe("member-b", V5, Durable, &pool, Intermittent);
    subscribe("member-c", V5, Transient, &pool, Steady);
    subscribe("member-d", V311, Transient, &pool, Steady);
}

/// Starts the clients that measure interruptions at each node. Their topics have no other subscribers.
fn spawn_measuring_clients(tasks: &mut JoinSet<()>, world: &Rc<World>, nodes: Side, config: LoadConfig) {
    let archive = Client::new(world, options("archive", Version::V5, Session::Durable));
    let filters = vec![(Arc::from("persistent/+"), 1)];
    tasks
        .spawn_local(Subscriber::new(Rc::clone(world), archive, filters, subscriber::Behavior::Steady).run());
    for node in 1..=nodes {
        tasks.spawn_local(newcomers::run(Rc::clone(world), node));
        for number in 1..=config.residents {
            let filter = (number == 1).then_some("clean/+");
            tasks.spawn_local(Resident::new(Rc::clone(world), node, number.into(), filter).run());
        }
        for (role, level) in [(Role::PersistentProbe, "persistent"), (Role::CleanProbe, "clean")] {
            let publisher = Publisher {
                world: Rc::clone(world),
                client: pinned_client(world, &role.client_id(node, 1)),
                topic: format!("{level}/{node}").into(),
                qos: 1,
                retain: false,
                pinned: Some(node),
                every: config.pace,
                ack_timeout: LONG_ACK_TIMEOUT,
            };
            tasks.spawn_local(publisher.run());
        }
    }
}

/// Starts the clients that exercise wills, takeovers and retained reads.
fn spawn_special_clients(tasks: &mut JoinSet<()>, world: &Rc<World>) {
    use Session::{Durable, Transient};
    use Version::{V5, V311};
    let client = |id: &str, version, session| Client::new(world, options(id, version, session));
    let will_clients = [("a", V5, Transient, 0), ("b", V311, Transient, 0), ("c", V5, Transient, 0)];
    for (name, version, session, delay) in
        will_clients.into_iter().chain([("d", V5, Durable, MAX_WILL_DELAY_SECS)])
    {
        let client = client(&format!("testator-{name}"), version, session);
        tasks.spawn_local(WillClient::new(Rc::clone(world), client, delay).run());
    }
    for name in ["a", "b"] {
        let client = client(&format!("twin-{name}"), V5, Durable);
        tasks.spawn_local(TakeoverClient::new(Rc::clone(world), client, "chaos/least/#").run());
    }
    let readers =
        [("a", V5, "chaos/retained/#"), ("b", V311, "chaos/retained/#"), ("c", V5, "devices/+/status")];
    for (name, version, filter) in readers {
        let client = client(&format!("reader-{name}"), version, Transient);
        tasks.spawn_local(Reader::new(Rc::clone(world), client, filter).run());
    }
}
