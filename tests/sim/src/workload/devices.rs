//! Generates devices that each have filters of their own, in many shapes, and the operators that publish to them.

use std::sync::Arc;

use zwerm_oracle::RetainedRead;
use zwerm_wire::Protocol;

use super::{Sessions, WorkloadBuilder};
use crate::client::{Behavior, Device, Devices, Plan};
use crate::net::HostId;
use crate::rng::Rng;

const FIRST_DEVICE_HOST: HostId = 10_000;
const OPERATORS: u64 = 5;
/// The number of bursts, and of the devices in each.
const BURSTS: std::ops::Range<u64> = 2..4;
const BURST_DEVICES: std::ops::Range<u64> = 3..8;
/// When a burst begins, measured from the start of the workload.
const BURST_START_MS: std::ops::Range<u64> = 0..5_000;
/// The percentage of runs with a device that has filters of dozens of shapes.
const COLLECTOR_PERCENT: u64 = 30;
const COLLECTOR_FILTERS: u64 = 60;
/// The number of levels of a filter before a final `#`. Some long filters are too complex for a compact route.
const SHORT_LEVELS: std::ops::Range<u64> = 1..4;
const LONG_LEVELS: std::ops::Range<u64> = 4..11;
/// A filter that several devices have, so that a SUBSCRIBE may find its route in place, and a topic that it matches.
const COMMON: (&str, &str) = ("all/+/config", "all/devices/config");

/// Returns the devices of a run, which depend on the seed alone.
pub(crate) fn devices(seed: u64, sessions: Sessions) -> Devices {
    let rng = Rng::new(seed.rotate_left(48)).fork();
    let mut builder = WorkloadBuilder { rng, sessions, first_host: FIRST_DEVICE_HOST, clients: Vec::new() };
    let mut schedules = Vec::new();
    for _ in 0..builder.rng.within(BURSTS) {
        let start_ms = builder.rng.within(BURST_START_MS);
        // The devices of a burst have nearly the same period, so they also come back together.
        let period_ms = builder.rng.within(400..2_000);
        for _ in 0..builder.rng.within(BURST_DEVICES) {
            let filters = builder.rng.within(1..4);
            let behavior = builder.device_behavior((period_ms, period_ms + 5));
            schedules.push((builder.add_device(filters, behavior), start_ms));
        }
    }
    if builder.rng.percent(COLLECTOR_PERCENT) {
        let behavior = Behavior::Disconnects { every_ms: (2_000, 6_000), offline_ms: (500, 3_000) };
        schedules.push((builder.add_device(COLLECTOR_FILTERS, behavior), builder.rng.within(BURST_START_MS)));
    }
    for _ in 0..OPERATORS {
        let plan = Plan { clean: true, expiry_s: 0, ..builder.plan() };
        builder.add("operator", plan);
    }
    let operators = builder.clients.split_off(schedules.len());
    let devices = builder.clients.into_iter().zip(schedules);
    let devices = devices.map(|(client, (topics, start_ms))| Device::new(client, topics, start_ms));
    Devices::new(devices.collect(), operators, builder.rng)
}

impl WorkloadBuilder {
    fn device_behavior(&mut self, every_ms: (u64, u64)) -> Behavior {
        match self.rng.within(0..8) {
            0 | 1 => Behavior::Disconnects { every_ms, offline_ms: (100, 105) },
            2 => Behavior::DropsConnection { every_ms, offline_ms: (100, 105) },
            3 => Behavior::TakesOver { every_ms },
            4..=6 => Behavior::Resubscribes { every_ms },
            _ => Behavior::StaysConnected,
        }
    }

    /// Adds a device, and returns a matching topic for each of its filters.
    fn add_device(&mut self, filters: u64, behavior: Behavior) -> Vec<Arc<str>> {
        let number = self.clients.len();
        let mut pairs: Vec<_> =
            (0..filters).map(|own| self.own_filter(&format!("d{number}-{own}"))).collect();
        if self.rng.percent(30) {
            pairs.push((COMMON.0.to_owned(), COMMON.1.to_owned()));
        }
        let subscriptions = pairs.iter().map(|(filter, _)| self.subscription(filter)).collect();
        let mut plan = Plan { subscriptions, behavior, start_within_ms: 0, ..self.plan() };
        // Only a clean session subscribes again whenever it connects.
        if self.rng.percent(40) {
            (plan.clean, plan.expiry_s) = (true, 0);
        }
        // Without a lookup, the SUBACK follows the barrier at once, which leaves a slow node no time to catch up.
        if plan.protocol == Protocol::V5 && self.rng.percent(60) {
            plan.subscriptions
                .iter_mut()
                .for_each(|subscription| subscription.retained = RetainedRead::Never);
        }
        self.add("device", plan);
        pairs.into_iter().map(|(_, topic)| topic.into()).collect()
    }

    /// Returns a filter of a random shape in which one level is `name`, and a topic that no other filter matches.
    fn own_filter(&mut self, name: &str) -> (String, String) {
        // Half of the filters have one of two shapes, as in a real fleet. Only filters of the same shape can collide.
        match self.rng.within(0..4) {
            0 => return (format!("cmnd/{name}/#"), format!("cmnd/{name}/power")),
            1 => return (format!("config/{name}"), format!("config/{name}")),
            _ => {}
        }
        let levels = if self.rng.percent(50) { SHORT_LEVELS } else { LONG_LEVELS };
        let levels = self.rng.within(levels);
        let name_level = self.rng.within(0..levels);
        let is_exact = self.rng.percent(25);
        let mut filter = Vec::new();
        let mut topic = Vec::new();
        for level in 0..levels {
            let text = if level == name_level { name } else { self.rng.pick(&["x", "y", ""]).unwrap_or("x") };
            filter.push(if level != name_level && !is_exact && self.rng.percent(40) { "+" } else { text });
            topic.push(text);
        }
        if !is_exact && self.rng.percent(50) {
            filter.push("#");
            // `#` also matches its parent level.
            topic.extend((0..self.rng.within(0..3)).map(|_| "z"));
        }
        (filter.join("/"), topic.join("/"))
    }
}
