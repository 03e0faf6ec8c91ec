//! Impatient clients, and the patient ones that observe them. Also sessions that expire or overflow.
//!
//! Each group has its own topics. Start at [`impatient`].

use std::num::NonZeroU16;

use zwerm_oracle::RetainedRead;
use zwerm_wire::{Protocol, QoS};

use super::{ACKED_QOS, Sessions, WorkloadBuilder};
use crate::client::{Behavior, Client, Impatience, Plan, PublishPlan, SubscriptionPlan};
use crate::net::HostId;
use crate::rng::Rng;

const FIRST_IMPATIENT_HOST: HostId = 16_000;
/// The percentage of runs that have impatient clients.
const IMPATIENT_PERCENT: u64 = 80;
/// The percentage of runs with members whose sessions expire, and that of runs with a queue that overflows.
const EXPIRY_PERCENT: u64 = 35;
const OVERFLOW_PERCENT: u64 = 30;
const TIMEOUT_MS: (u64, u64) = (500, 4_000);
/// The topic for the messages of each device.
const DATA_TOPICS: [&str; 4] = ["d/0", "d/1", "d/2", "d/3"];
const TASK_TOPICS: [&str; 4] = ["e/0", "e/1", "e/2", "e/3"];

/// Returns these clients of a run, which depend on the seed alone.
pub(crate) fn impatient(seed: u64, sessions: Sessions) -> Vec<Client> {
    let rng = Rng::new(seed.rotate_left(12)).fork();
    let mut builder =
        WorkloadBuilder { rng, sessions, first_host: FIRST_IMPATIENT_HOST, clients: Vec::new() };
    if builder.rng.percent(IMPATIENT_PERCENT) {
        builder.add_impatient_devices();
    }
    if sessions == Sessions::Mixed && builder.rng.percent(EXPIRY_PERCENT) {
        builder.add_expiring_members();
    }
    if sessions == Sessions::Mixed && builder.rng.percent(OVERFLOW_PERCENT) {
        builder.add_overflowing_queue();
    }
    builder.clients
}

fn publishing(topics: &[&'static str], qos: &[QoS], every_ms: (u64, u64)) -> Option<PublishPlan> {
    Some(PublishPlan {
        topics: topics.to_vec(),
        qos: qos.to_vec(),
        every_ms,
        retain_percent: 0,
        delete_percent: 0,
    })
}

impl WorkloadBuilder {
    fn impatient_plan(&mut self) -> Plan {
        let leak_percent = self.rng.pick(&[0, 0, 50]).unwrap_or_default();
        // Frequent reconnects put an attempt into most faults.
        let behavior = match self.rng.within(0..4) {
            0 => Behavior::StaysConnected,
            1 => Behavior::Disconnects { every_ms: (300, 3_000), offline_ms: (10, 500) },
            _ => Behavior::DropsConnection { every_ms: (300, 3_000), offline_ms: (1, 500) },
        };
        Plan {
            impatience: Some(Impatience { timeout_ms: TIMEOUT_MS, leak_percent }),
            behavior,
            ..self.plan()
        }
    }

    /// Adds devices that report their status with a retained will, a dashboard that stays subscribed, and one that keeps
    /// reading the retained values.
    fn add_impatient_devices(&mut self) {
        let devices = usize::try_from(self.rng.within(2..5)).unwrap_or_default();
        for (number, topic) in DATA_TOPICS.into_iter().enumerate().take(devices) {
            let plan = Plan {
                status_topic: Some(format!("s/{number}").into()),
                will_delay_s: Some(self.rng.pick(&[0, 0, 0, 1]).unwrap_or_default()),
                publishing: publishing(&[topic], &ACKED_QOS, (60, 400)),
                // Some devices receive their own will.
                subscriptions: vec![self.subscription(if number % 2 == 0 { "s/+" } else { "d/0" })],
                ..self.impatient_plan()
            };
            self.add("hasty", plan);
        }
        let plan = self.plan().subscribed("s/+", QoS::AtLeastOnce).subscribed("d/+", QoS::ExactlyOnce);
        self.add("dashboard", plan);
        let behavior = Behavior::Disconnects { every_ms: (200, 1_500), offline_ms: (1, 500) };
        let subscriptions = vec![self.subscription("s/+")];
        let plan = Plan { subscriptions, behavior, clean: true, expiry_s: 0, ..self.impatient_plan() };
        self.add("glance", plan);
    }

    /// Adds a shared subscription with one reliable member, and others that take few messages at a time and may stay away
    /// for longer than their sessions last.
    fn add_expiring_members(&mut self) {
        let plan = Plan { publishing: publishing(&TASK_TOPICS, &ACKED_QOS, (20, 100)), ..self.plan() };
        self.add("tasks", plan);
        let subscription = SubscriptionPlan {
            filter: "$share/e/e/+".into(),
            qos: QoS::ExactlyOnce,
            retained: RetainedRead::Never,
        };
        let member = Plan { subscriptions: vec![subscription], ..Plan::persistent() };
        self.add("reliable", member.clone());
        for _ in 0..self.rng.within(1..3) {
            let offline_ms = if self.rng.percent(50) { (500, 5_000) } else { (600_000, 600_001) };
            let plan = Plan {
                expiry_s: self.rng.pick(&[1, 2]).unwrap_or(1),
                receive_maximum: self.rng.pick(&[1, 2, 5]).and_then(NonZeroU16::new),
                behavior: Behavior::DropsConnection { every_ms: (1_000, 9_000), offline_ms },
                ..member.clone()
            };
            self.add("expiring", plan);
        }
    }

    /// Adds a persistent subscriber that loses its connection in the middle of a stream, which then overflows its queue.
    fn add_overflowing_queue(&mut self) {
        let source = Plan { protocol: Protocol::V5, clean: true, expiry_s: 0, ..self.plan() };
        self.add("flood", Plan { publishing: publishing(&["o/0"], &[QoS::ExactlyOnce], (10, 60)), ..source });
        let behavior = Behavior::DropsConnection { every_ms: (300, 2_000), offline_ms: (100, 2_000) };
        let plan = Plan { behavior, ..Plan::persistent().with_small_queue() };
        self.add("meter", plan.subscribed("o/0", QoS::ExactlyOnce));
    }
}
