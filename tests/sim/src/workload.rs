//! Generates the clients of a run from its seed.
//!
//! Except in `changes.rs`, the filters of one client never overlap, so it should receive each message once. Start at
//! [`clients`].

mod changes;
mod devices;
mod impatient;
mod observer;
mod probes;
mod streams;
mod workers;

use zwerm_oracle::RetainedRead;
use zwerm_wire::{Protocol, QoS};

pub(crate) use self::changes::changes;
pub(crate) use self::devices::devices;
pub(crate) use self::impatient::impatient;
pub(crate) use self::observer::{has_observer, observer};
pub(crate) use self::probes::{ProbeWorkload, probes};
pub(crate) use self::streams::{StreamPlan, StreamWorkload, streams};
pub(crate) use self::workers::{Workers, workers};
use crate::acl_mutator::{AclMutator, GUARDED_TOPIC};
use crate::client::{
    BEAT_TOPIC, BackEnd, Behavior, Browser, Caller, Client, DISCONNECT_FILTER, Hijacker, OneShotClient,
    OneShotPlan, Plan, PublishPlan, SubscriptionPlan,
};
use crate::net::HostId;
use crate::rng::Rng;

/// The first host ID of the clients. Nodes have lower ones.
const FIRST_CLIENT_HOST: HostId = 1_000;
const FIRST_PIPELINING_HOST: HostId = 2_000;
const FIRST_ONE_SHOT_HOST: HostId = 3_000;
const FIRST_ACL_HOST: HostId = 4_000;
const HIJACKER_HOST: HostId = 5_000;
const FIRST_WEB_HOST: HostId = 6_000;
const FIRST_BROWSER_HOST: HostId = 7_000;
const BACK_END_HOST: HostId = 7_500;
const FIRST_BACKLOG_HOST: HostId = 8_000;
const TOPICS: [&str; 4] = ["t/0", "t/1", "t/2", "t/3"];
const RETAINED_TOPICS: [&str; 3] = ["r/0", "r/1", "r/2"];
const ALL_QOS: [QoS; 4] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce, QoS::AtLeastOnce];
/// The request and response topics of each pipelining requester.
const REQUEST_TOPICS: [(&str, &str); 3] = [("q/0", "a/0"), ("q/1", "a/1"), ("q/2", "a/2")];
/// The percentage of runs in which the ACL rules change.
const ACL_PERCENT: u64 = 40;
/// The percentage of runs that have clients that do not wait for acknowledgments.
const PIPELINING_PERCENT: u64 = 60;
/// The percentage of runs that have Socket.IO clients.
const WEB_PERCENT: u64 = 25;
const ACKED_QOS: [QoS; 2] = [QoS::AtLeastOnce, QoS::ExactlyOnce];

/// The types of session that a run uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sessions {
    /// Only clean sessions.
    Transient,
    /// Both clean and persistent sessions.
    Mixed,
}

struct WorkloadBuilder {
    rng: Rng,
    sessions: Sessions,
    first_host: HostId,
    clients: Vec<Client>,
}

/// Returns the basic clients of a run.
pub(crate) fn clients(rng: Rng, sessions: Sessions) -> Vec<Client> {
    let mut builder = WorkloadBuilder { rng, sessions, first_host: FIRST_CLIENT_HOST, clients: Vec::new() };
    let publishers = builder.rng.within(2..5);
    (0..publishers).for_each(|_| builder.add_publisher());
    let subscribers = builder.rng.within(2..5);
    (0..subscribers).for_each(|_| builder.add_subscriber());
    if builder.rng.percent(60) {
        builder.add_shared_group();
    }
    if builder.rng.percent(60) {
        builder.add_retained_clients();
    }
    if builder.rng.percent(60) {
        builder.add_will_clients();
    }
    if builder.rng.percent(60) {
        builder.add_exclusive_subscribers();
    }
    builder.clients
}

/// Returns a publisher, and a persistent session that is offline for `offline_ms` at a time, so that its messages are
/// stored on disk.
pub(crate) fn backlog(seed: u64, offline_ms: (u64, u64)) -> Vec<Client> {
    let rng = Rng::new(seed.rotate_left(16)).fork();
    let mut builder = WorkloadBuilder {
        rng,
        sessions: Sessions::Mixed,
        first_host: FIRST_BACKLOG_HOST,
        clients: Vec::new(),
    };
    let publishing = PublishPlan {
        topics: vec!["b/0"],
        qos: ACKED_QOS.to_vec(),
        every_ms: (10, 40),
        retain_percent: 0,
        delete_percent: 0,
    };
    let plan = Plan { publishing: Some(publishing), ..builder.plan() };
    builder.add("feed", plan);
    let subscriptions = vec![builder.subscription("b/#")];
    let behavior = Behavior::Disconnects { every_ms: (700, 1_200), offline_ms };
    let plan = Plan {
        protocol: Protocol::V5,
        clean: false,
        expiry_s: 3_600,
        subscriptions,
        behavior,
        ..builder.plan()
    };
    builder.add("away", plan);
    builder.clients
}

/// The clients that do not wait for acknowledgments.
#[derive(Default)]
pub(crate) struct PipeliningWorkload {
    pub(crate) clients: Vec<Client>,
    pub(crate) one_shots: Vec<OneShotClient>,
}

/// Returns the pipelining clients of a run. They use their own generator, so the other clients are the same with and
/// without them.
pub(crate) fn pipelining(seed: u64, sessions: Sessions) -> PipeliningWorkload {
    let mut rng = Rng::new(seed).fork();
    if !rng.percent(PIPELINING_PERCENT) {
        return PipeliningWorkload::default();
    }
    let one_shots = (0..rng.within(1..4)).map(|number| {
        let plan = OneShotPlan {
            protocol: if rng.percent(50) { Protocol::V5 } else { Protocol::V311 },
            topics: if rng.percent(50) { TOPICS.to_vec() } else { RETAINED_TOPICS.to_vec() },
            retain_percent: rng.pick(&[0, 50, 100]).unwrap_or_default(),
            has_unique_id: rng.percent(50),
        };
        OneShotClient::new(&format!("visit{number}"), FIRST_ONE_SHOT_HOST + number, plan, rng.fork())
    });
    let one_shots = one_shots.collect();
    let mut builder =
        WorkloadBuilder { rng, sessions, first_host: FIRST_PIPELINING_HOST, clients: Vec::new() };
    if builder.rng.percent(60) {
        builder.add_requesters();
    }
    if builder.rng.percent(60) {
        builder.add_early_disconnectors();
    }
    PipeliningWorkload { clients: builder.clients, one_shots }
}

/// The clients of a topic that is denied at times, the ACL mutator, and a client that tries to hijack a session.
#[derive(Default)]
pub(crate) struct AclWorkload {
    pub(crate) clients: Vec<Client>,
    pub(crate) acl_mutator: Option<AclMutator>,
    pub(crate) hijacker: Option<Hijacker>,
}

/// Returns the ACL workload of a run, which depends on the seed alone.
pub(crate) fn acl(seed: u64, sessions: Sessions) -> AclWorkload {
    let mut rng = Rng::new(!seed).fork();
    if !rng.percent(ACL_PERCENT) {
        return AclWorkload::default();
    }
    let acl_mutator = AclMutator::new(rng.fork());
    let hijacker_rng = rng.fork();
    let mut builder = WorkloadBuilder { rng, sessions, first_host: FIRST_ACL_HOST, clients: Vec::new() };
    builder.add_acl_clients();
    let owner = builder.clients.iter().find(|client| client.is_durable());
    let hijacker = owner.map(|owner| Hijacker::new(owner.name.clone(), HIJACKER_HOST, hijacker_rng));
    AclWorkload { clients: builder.clients, acl_mutator: Some(acl_mutator), hijacker }
}

/// The Socket.IO clients, and the MQTT clients that communicate with them.
#[derive(Default)]
pub(crate) struct WebWorkload {
    pub(crate) clients: Vec<Client>,
    pub(crate) browsers: Vec<Browser>,
    pub(crate) back_end: Option<BackEnd>,
    pub(crate) callers: Vec<Caller>,
}

/// Returns the Socket.IO workload of a run, which depends on the seed alone.
pub(crate) fn web(seed: u64, sessions: Sessions) -> WebWorkload {
    let mut rng = Rng::new(seed.rotate_left(32)).fork();
    if sessions == Sessions::Transient || !rng.percent(WEB_PERCENT) {
        return WebWorkload::default();
    }
    let browsers = (0..rng.within(1..5))
        .map(|number| Browser::new(&format!("browser{number}"), FIRST_BROWSER_HOST + number, rng.fork()));
    let browsers = browsers.collect();
    let mut builder = WorkloadBuilder { rng, sessions, first_host: FIRST_WEB_HOST, clients: Vec::new() };
    let publishing = PublishPlan {
        topics: vec![BEAT_TOPIC],
        // QoS 1 allows duplicates, but browsers are checked for exactly-once delivery.
        qos: vec![QoS::ExactlyOnce],
        every_ms: (20, 200),
        retain_percent: 0,
        delete_percent: 0,
    };
    let behavior = builder.behavior();
    let plan = Plan { publishing: Some(publishing), behavior, ..builder.plan() };
    builder.add("beat", plan);
    let watcher = Plan { subscriptions: vec![builder.subscription(DISCONNECT_FILTER)], ..builder.plan() };
    builder.add("back", watcher);
    let back_end = Some(BackEnd::new(BACK_END_HOST, builder.rng.fork()));
    let callers = [(1, true), (2, false)].map(|(number, is_recoverable)| {
        Caller::new(BACK_END_HOST + number, is_recoverable, builder.rng.fork())
    });
    WebWorkload { clients: builder.clients, browsers, back_end, callers: callers.into() }
}

impl WorkloadBuilder {
    fn plan(&mut self) -> Plan {
        let protocol = if self.rng.percent(50) { Protocol::V5 } else { Protocol::V311 };
        let is_durable = self.sessions == Sessions::Mixed && self.rng.percent(65);
        let expiry_s = match (is_durable, protocol) {
            (false, _) => 0,
            (true, Protocol::V5) => 3_600,
            (true, _) => u32::MAX,
        };
        Plan {
            protocol,
            clean: !is_durable && (protocol != Protocol::V5 || self.rng.percent(50)),
            expiry_s,
            start_within_ms: 500,
            ..Plan::clean()
        }
    }

    fn add(&mut self, kind: &str, plan: Plan) {
        let number = self.clients.len();
        let suffix = if plan.expiry_s > 0 { "durable" } else { "transient" };
        let name = format!("{kind}{number}-{suffix}");
        let host = self.first_host + u64::try_from(number).unwrap_or_default();
        let rng = self.rng.fork();
        self.clients.push(Client::new(&name, host, plan, rng));
    }

    /// Picks a random behavior. Half of the clients stay connected.
    fn behavior(&mut self) -> Behavior {
        match self.rng.within(0..8) {
            0 => Behavior::TakesOver { every_ms: (800, 6_000) },
            1 => Behavior::Disconnects { every_ms: (1_000, 8_000), offline_ms: (10, 3_000) },
            2 => Behavior::DropsConnection { every_ms: (1_000, 8_000), offline_ms: (10, 3_000) },
            3 => Behavior::Resubscribes { every_ms: (1_000, 5_000) },
            _ => Behavior::StaysConnected,
        }
    }

    /// Adds clients of the topic that is denied at times. All of them have a user name.
    fn add_acl_clients(&mut self) {
        let publishing = PublishPlan {
            topics: vec![GUARDED_TOPIC, "f/1"],
            qos: ALL_QOS.to_vec(),
            every_ms: (10, 90),
            retain_percent: 10,
            delete_percent: 0,
        };
        // The publisher uses MQTT 5, because earlier versions acknowledge a denied PUBLISH (MQTT 3.1.1 section 3.3.5).
        let protocol = Protocol::V5;
        let plan = Plan { publishing: Some(publishing), protocol, expiry_s: 0, ..self.plan() };
        self.add("say", Plan { username: Some("bert"), ..plan });
        for _ in 0..self.rng.within(1..4) {
            let filter = if self.rng.percent(50) { "f/+" } else { GUARDED_TOPIC };
            let subscriptions = vec![self.subscription(filter)];
            let behavior = self.behavior();
            let plan = Plan { subscriptions, behavior, username: Some("anna"), ..self.plan() };
            self.add("hear", plan);
        }
    }

    fn add_publisher(&mut self) {
        let first = self.rng.pick(&TOPICS);
        let second = self.rng.pick(&TOPICS);
        let mut topics: Vec<&str> = first.into_iter().chain(second).collect();
        topics.dedup();
        let fastest_ms = self.rng.within(5..80);
        let publishing = PublishPlan {
            topics,
            qos: ALL_QOS.to_vec(),
            every_ms: (fastest_ms, fastest_ms * 3),
            retain_percent: 0,
            delete_percent: 0,
        };
        let behavior = self.behavior();
        let plan = Plan { publishing: Some(publishing), behavior, ..self.plan() };
        self.add("pub", plan);
    }

    fn subscription(&mut self, filter: &str) -> SubscriptionPlan {
        let qos = self.rng.pick(&[QoS::AtLeastOnce, QoS::ExactlyOnce, QoS::ExactlyOnce]).unwrap_or_default();
        SubscriptionPlan { filter: filter.into(), qos, retained: RetainedRead::Always }
    }

    fn add_subscriber(&mut self) {
        let filters: &[&str] = match self.rng.within(0..4) {
            0 => &["t/#", "w/#"],
            1 => &["t/+", "r/+"],
            2 => &["t/0", "t/1", "w/+"],
            _ => &["t/0", "+/3", "r/0"],
        };
        let subscriptions = filters.iter().map(|filter| self.subscription(filter)).collect();
        let behavior = self.behavior();
        let plan = Plan { subscriptions, behavior, ..self.plan() };
        self.add("sub", plan);
    }

    fn add_shared_group(&mut self) {
        let qos = self.rng.pick(&ACKED_QOS).unwrap_or_default();
        for _ in 0..self.rng.within(2..4) {
            let subscription =
                SubscriptionPlan { filter: "$share/g/t/+".into(), qos, retained: RetainedRead::Never };
            // MQTT 3.1.1 has no Retain Handling, but a shared subscription receives no retained messages anyway.
            let behavior = self.behavior();
            let plan = Plan { subscriptions: vec![subscription], behavior, ..self.plan() };
            self.add("member", plan);
        }
    }

    /// Adds clients that compete for one exclusive subscription.
    fn add_exclusive_subscribers(&mut self) {
        for _ in 0..self.rng.within(2..5) {
            let subscriptions = vec![self.subscription("$exclusive/t/+")];
            let behavior = self.behavior();
            let plan = Plan { subscriptions, behavior, ..self.plan() };
            self.add("rival", plan);
        }
    }

    fn add_retained_clients(&mut self) {
        let publishing = PublishPlan {
            topics: RETAINED_TOPICS.to_vec(),
            qos: ACKED_QOS.to_vec(),
            every_ms: (30, 300),
            retain_percent: 90,
            delete_percent: if self.rng.percent(30) { 10 } else { 0 },
        };
        for _ in 0..self.rng.within(1..3) {
            let plan = Plan { publishing: Some(publishing.clone()), ..self.plan() };
            self.add("keep", plan);
        }
        for _ in 0..self.rng.within(1..4) {
            let subscriptions = vec![self.subscription("r/+")];
            let behavior = Behavior::Disconnects { every_ms: (100, 2_000), offline_ms: (1, 500) };
            let plan = Plan { subscriptions, behavior, clean: true, expiry_s: 0, ..self.plan() };
            self.add("read", plan);
        }
    }

    fn add_will_clients(&mut self) {
        let watcher = Plan { subscriptions: vec![self.subscription("w/#")], ..self.plan() };
        self.add("watch", watcher);
        for number in 0..self.rng.within(1..5) {
            let will_delay_s = Some(self.rng.pick(&[0, 0, 1, 2, 3]).unwrap_or_default());
            let behavior = if self.rng.percent(25) {
                Behavior::Disconnects { every_ms: (300, 4_000), offline_ms: (10, 5_000) }
            } else {
                Behavior::DropsConnection { every_ms: (300, 5_000), offline_ms: (10, 6_000) }
            };
            let will_qos = if number == 2 { QoS::AtMostOnce } else { QoS::AtLeastOnce };
            let plan = Plan { will_delay_s, will_qos, behavior, ..self.plan() };
            self.add("mortal", plan);
        }
    }

    /// Adds clients that send a request right after their SUBSCRIBE, and one that responds.
    fn add_requesters(&mut self) {
        let responder = Plan { subscriptions: vec![self.subscription("q/+")], responds: true, ..self.plan() };
        self.add("reply", responder);
        let askers = usize::try_from(self.rng.within(1..4)).unwrap_or_default();
        for (request, response) in REQUEST_TOPICS.into_iter().take(askers) {
            let publishing = PublishPlan {
                topics: if self.rng.percent(50) { vec![request] } else { vec![request, response] },
                qos: vec![QoS::AtLeastOnce],
                every_ms: (20, 200),
                retain_percent: 0,
                delete_percent: 0,
            };
            let subscriptions = vec![self.subscription(response)];
            let behavior = if self.rng.percent(50) {
                Behavior::DisconnectsEarly { every_ms: (100, 1_500), offline_ms: (12, 300) }
            } else {
                Behavior::Disconnects { every_ms: (100, 1_500), offline_ms: (12, 300) }
            };
            let plan = Plan { publishing: Some(publishing), subscriptions, behavior, ..self.plan() };
            self.add("ask", plan);
        }
    }

    /// Adds a publisher and a subscriber that disconnect right after their last packet and reconnect soon.
    fn add_early_disconnectors(&mut self) {
        let behavior = Behavior::DisconnectsEarly { every_ms: (100, 3_000), offline_ms: (12, 1_000) };
        let publishing = PublishPlan {
            topics: vec!["t/0", "r/0"],
            qos: ALL_QOS.to_vec(),
            every_ms: (50, 300),
            retain_percent: 30,
            delete_percent: 0,
        };
        let plan = Plan { publishing: Some(publishing), behavior, ..self.plan() };
        self.add("rushpub", plan);
        let subscriptions = vec![self.subscription("t/+"), self.subscription("r/+")];
        let plan = Plan { subscriptions, behavior, ..self.plan() };
        self.add("rushsub", plan);
    }
}
