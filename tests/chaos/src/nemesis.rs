//! Injects one fault at a time at regular intervals, and heals each before the next.
//!
//! A fault is injected only when the whole cluster is ready, because two faults in three nodes would affect a majority.
//! After a membership change, the shards must also have been rebalanced. Start at `inject_faults`.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::fault::{Fault, Kind};
use crate::network::Side;
use crate::watchdog;
use crate::world::World;

/// How long a flapping fault is active each time, which is long enough for a suspension, and how long it is healed.
const FLAP_ACTIVE: Duration = Duration::from_secs(3);
const FLAP_HEALED: Duration = Duration::from_secs(2);

/// The record of an injected fault. Times are relative to the start of the run.
#[derive(Debug, Clone)]
pub(crate) struct Incident {
    pub(crate) fault: Fault,
    /// The leader of the control group before the fault.
    pub(crate) leader: Side,
    pub(crate) at: Duration,
    /// When the fault was healed.
    pub(crate) healed: Duration,
    /// When all nodes were ready again.
    pub(crate) ready: Duration,
    /// Other events during the fault.
    pub(crate) notes: Vec<String>,
}

/// The timing of the faults.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Schedule {
    pub(crate) every: Duration,
    /// No fault starts that would not be healed by this time. With `None`, all faults are injected.
    pub(crate) until: Option<Duration>,
    /// The minimum number of faults, which overrides `until` on a slow host.
    pub(crate) min_faults: usize,
    /// The minimum time from the recovery from one fault to the next fault.
    pub(crate) rest: Duration,
    /// Whether node 1 in a fault stands for the current leader of the control group.
    pub(crate) counts_from_leader: bool,
}

/// Injects and heals faults according to the schedule. The cluster is healed and ready afterward.
///
/// # Errors
/// A fault cannot be injected or healed, or a node panics, exits unexpectedly or hangs.
pub(crate) async fn inject_faults(
    cluster: &mut Cluster,
    world: &Rc<World>,
    faults: impl IntoIterator<Item = Fault>,
    schedule: Schedule,
) -> Result<Vec<Incident>> {
    let begin = Instant::now();
    let mut incidents = Vec::new();
    // Let the load start first.
    let mut next = begin + schedule.every.min(Duration::from_secs(5));
    for fault in faults {
        let is_late =
            schedule.until.is_some_and(|until| (next + fault.duration).duration_since(begin) > until);
        if is_late && incidents.len() >= schedule.min_faults {
            break;
        }
        watchdog::watch_until(cluster.nodes(), next).await?;
        watchdog::wait_serving(cluster.nodes()).await?;
        let leader = cluster.control_leader().await?;
        let nodes = Side::try_from(cluster.nodes().len())?;
        let fault = if schedule.counts_from_leader { fault.counted_from(leader, nodes) } else { fault };
        incidents.push(run_fault(cluster, world, fault, leader).await.with_context(|| fault.to_string())?);
        next = (next + schedule.every).max(Instant::now() + schedule.rest);
    }
    // Keep the load running, to show that the last fault has no lasting effect.
    let end = schedule.until.map_or(next, |until| (begin + until).max(Instant::now() + schedule.rest));
    watchdog::watch_until(cluster.nodes(), end).await?;
    watchdog::wait_serving(cluster.nodes()).await?;
    Ok(incidents)
}

/// Runs one fault, from its injection until all nodes are ready again.
async fn run_fault(cluster: &mut Cluster, world: &Rc<World>, fault: Fault, leader: Side) -> Result<Incident> {
    println!("{:8.1} s  {fault}", world.now().as_secs_f64());
    world.record_fault(&fault.to_string(), true);
    let at = world.now();
    if fault.kind == Kind::Leave {
        // Clients must not choose these nodes any more. The nodes disconnect their current clients.
        world.mark_unavailable(fault.nodes());
    }
    let mut notes = inject(cluster, world, &fault).await?;
    let end = Instant::now() + fault.duration;
    while fault.kind.flaps() && Instant::now() + FLAP_ACTIVE + FLAP_HEALED < end {
        watchdog::watch_until(cluster.nodes(), Instant::now() + FLAP_ACTIVE).await?;
        cluster.heal(&fault).await?;
        watchdog::watch_until(cluster.nodes(), Instant::now() + FLAP_HEALED).await?;
        notes.extend(inject(cluster, world, &fault).await?);
    }
    watchdog::watch_until(cluster.nodes(), end).await?;
    notes.extend(cluster.check_during_fault(&fault).await?);
    if fault.kind == Kind::RollBack {
        // So far there is only a snapshot. The oracle must know when the node's process ends.
        world.record_fault(&format!("kill -9 to restore the snapshot: node {}", fault.node), true);
    }
    cluster.heal(&fault).await?;
    let healed = world.now();
    watchdog::wait_ready(cluster.nodes()).await?;
    let ready = world.now();
    if fault.moves_shards() {
        let leaders = cluster.wait_balanced().await?;
        let moved = world.now().saturating_sub(ready).as_secs_f64();
        notes.push(format!("shards rebalanced {moved:.1} s after all nodes were ready; {leaders}"));
    }
    if fault.kind == Kind::Join {
        world.mark_available(fault.nodes());
    }
    world.record_fault(&format!("healed: {fault}"), false);
    for note in &notes {
        println!("            {note}");
    }
    Ok(Incident { fault, leader, at, healed, ready, notes })
}

/// Injects a fault, and records the connections that it stalls. Returns notes for the report.
async fn inject(cluster: &mut Cluster, world: &World, fault: &Fault) -> Result<Vec<String>> {
    let notes = cluster.inject(fault).await?;
    if fault.stalls_clients() {
        cluster.affected(fault).into_iter().for_each(|node| world.record_stall(node));
    }
    Ok(notes)
}
