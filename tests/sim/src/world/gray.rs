//! A run with gray faults, which checks P15 in addition to the other guarantees.
//!
//! The faults come one after another, and the cluster recovers in between, so that each is a single interruption as P15
//! defines it. Some of them flap. Others are accompanied by the seed's ordinary faults, and then only safety and the
//! recovery are checked. Start at [`World::run_gray_faults`].

use std::ops::Range;
use std::sync::Arc;

use anyhow::ensure;
use zwerm_cluster::{GroupId, Role};
use zwerm_oracle::{EventKind, Impairment};

use super::{SETTLE_TIMEOUT_MS, World};
use crate::nemesis::{GrayFault, Targets};
use crate::node::Node;

/// The time before the first fault, in which the witnesses connect.
const WARMUP_MS: Range<u64> = 1_500..3_000;
/// The time within which new faults begin.
const RUN_MS: Range<u64> = 10_000..30_000;
/// The time between a recovery and the next fault. The oracle takes faults for one if they are less than 5 s apart.
const GAP_MS: Range<u64> = 5_100..6_500;
/// The length of a fault around the time at which a node is suspended.
const BRIEF_MS: Range<u64> = 500..3_500;
/// The length of the longest faults, which are rare because they take long to simulate.
const LONGEST_MS: Range<u64> = 20_000..60_001;
/// How long a flapping fault is absent between two of its cycles.
const FLAP_GAP_MS: Range<u64> = 200..3_000;
const FLAP_CYCLES: Range<u64> = 2..6;
const FLAPPING_PERCENT: u64 = 20;
/// The percentage of gray faults that ordinary faults accompany.
const MIXED_PERCENT: u64 = 25;
/// What a mix of faults may do.
const MIXED: Impairment =
    Impairment { has_majority: false, is_interruption: false, max_unready: None, max_wait: None };

impl World {
    /// Runs the workload under a series of gray faults.
    pub(super) fn run_gray_faults(&mut self) -> anyhow::Result<()> {
        let mut gap_ms = self.rng.within(WARMUP_MS);
        let end_ms = self.now_ms + self.rng.within(RUN_MS);
        while self.now_ms + gap_ms < end_ms {
            self.run_clients(gap_ms)?;
            let is_mixed = self.rng.percent(MIXED_PERCENT);
            let fault = self.draw_fault(is_mixed);
            if is_mixed {
                self.run_mixed_faults(&fault)?;
            } else {
                self.run_gray_fault(&fault)?;
            }
            gap_ms = self.rng.within(GAP_MS);
        }
        Ok(())
    }

    /// Records the changes in the readiness of the nodes.
    pub(super) fn record_readiness(&mut self) {
        let Some(readiness) = &mut self.readiness else { return };
        for node in &self.nodes {
            let ready = node.not_ready().is_empty();
            if readiness.insert(node.host, ready) != Some(ready) {
                let kind = EventKind::Readiness { node: node.host, ready };
                self.recorder.push(self.now_ms, &Arc::from("nemesis"), 0, kind);
            }
        }
    }

    /// Draws a fault. In a mix it is no crash, because the ordinary faults could restart the same node.
    fn draw_fault(&mut self, is_mixed: bool) -> GrayFault {
        let leads = |node: &&Node| node.group(GroupId(0)).is_some_and(|status| status.state == Role::Leader);
        let leader = self.nodes.iter().find(leads).map(|node| node.host);
        loop {
            let fault = GrayFault::random(&mut self.rng, self.topology.nodes, leader);
            if !is_mixed || fault.impairment().is_interruption {
                return fault;
            }
        }
    }

    fn run_gray_fault(&mut self, fault: &GrayFault) -> anyhow::Result<()> {
        let impairment = fault.impairment();
        for (gap_ms, length_ms) in self.draw_cycles(fault) {
            self.run_clients(gap_ms)?;
            self.record_condition(EventKind::Impaired(impairment));
            self.inject_gray(fault, length_ms);
            self.run_clients(length_ms)?;
            self.record_condition(EventKind::Repaired);
        }
        self.await_recovery(fault)
    }

    fn run_mixed_faults(&mut self, fault: &GrayFault) -> anyhow::Result<()> {
        self.record_condition(EventKind::Impaired(MIXED));
        self.nemesis.begin(self.now_ms + self.rng.within(0..BRIEF_MS.end));
        for (gap_ms, length_ms) in self.draw_cycles(fault) {
            self.run_clients(gap_ms)?;
            self.inject_gray(fault, length_ms);
            self.run_clients(length_ms)?;
        }
        self.end_faults()?;
        self.await_recovery(fault)?;
        self.record_condition(EventKind::Repaired);
        Ok(())
    }

    /// Returns the cycles of a fault, each as the time before it and its length. Only a flapping fault has several.
    fn draw_cycles(&mut self, fault: &GrayFault) -> Vec<(u64, u64)> {
        if fault.impairment().is_interruption && self.rng.percent(FLAPPING_PERCENT) {
            let cycles = 0..self.rng.within(FLAP_CYCLES);
            return cycles.map(|_| (self.rng.within(FLAP_GAP_MS), self.rng.within(BRIEF_MS))).collect();
        }
        let timeout_ms = self.failure_timeout_ms;
        let lengths = match self.rng.within(0..20) {
            0..5 => BRIEF_MS,
            5..12 => timeout_ms / 2..timeout_ms,
            // A node is declared down about 2 s after the timeout, so the repair races with that.
            12..16 => timeout_ms..timeout_ms + 3_000,
            16..19 => timeout_ms + 3_000..LONGEST_MS.start,
            _ => LONGEST_MS,
        };
        vec![(0, self.rng.within(lengths))]
    }

    fn inject_gray(&mut self, fault: &GrayFault, length_ms: u64) {
        let mut targets = Targets {
            nodes: &mut self.nodes,
            clients: &self.hosts,
            net: &self.net,
            recorder: &mut self.recorder,
        };
        self.nemesis.inject_gray(fault, self.now_ms, self.now_ms + length_ms, &mut targets);
        self.record_readiness();
    }

    fn record_condition(&mut self, kind: EventKind) {
        self.recorder.push(self.now_ms, &Arc::from("nemesis"), 0, kind);
    }

    fn run_clients(&mut self, ms: u64) -> anyhow::Result<()> {
        (0..ms).try_for_each(|_| self.step(true))
    }

    fn await_recovery(&mut self, fault: &GrayFault) -> anyhow::Result<()> {
        ensure!(
            self.run_until(SETTLE_TIMEOUT_MS, Self::is_ready)?,
            "the cluster did not recover ({fault}): {:?}",
            self.unready_nodes()
        );
        Ok(())
    }
}
