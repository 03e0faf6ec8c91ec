//! An experiment: TCP delivers a message on a superseded connection long after the takeover, without a second owner.
//!
//! A node writes a message that the network drops, and is then cut off until its subscriber has moved to another node.
//! The node's process is stopped before the network heals, so only its kernel can send the message that then arrives.
//! The oracle must accept this history, and must report it if it does not know of the stall. Start at `run`.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use tempfile::TempDir;
use tokio::time::{Instant, timeout};
use zwerm_harness::{Signal, zwerm_binary};
use zwerm_oracle::{EventKind, History, ViolationKind, check};

use crate::client::{Client, ClientEvent, Connection};
use crate::cluster::Cluster;
use crate::fault::{Fault, Kind};
use crate::library::{Options, Version};
use crate::network::{CLIENTS, Side};
use crate::plan::Plan;
use crate::run::check_options;
use crate::watchdog::{self, STALL_LIMIT};
use crate::world::{IN_FLIGHT_GRACE, World};

const OLD_NODE: Side = 1;
const NEW_NODE: Side = 2;
const SUBSCRIBER: &str = "subscriber";
/// A keep alive that outlasts the experiment, so that neither side gives up the stalled connection.
const KEEP_ALIVE: Duration = Duration::from_secs(600);

/// Runs the experiment.
///
/// # Errors
/// The message does not arrive late, the old owner delivers a newer one, or the oracle's verdict is wrong.
pub(crate) async fn run() -> Result<()> {
    println!("zwerm-chaos: a TCP retransmission after a takeover");
    let dir = TempDir::with_prefix("zwerm-retransmission-")?;
    let shape = Plan::Faults.shape();
    let mut cluster = Cluster::new(&zwerm_binary()?, dir.path(), shape, None).await?;
    let world = Rc::new(World::new(cluster.addresses(), shape.initial_nodes, 0));
    let result = async {
        cluster.start(shape.initial_nodes).await?;
        take_over(&mut cluster, &world).await?;
        check_verdicts(&world.take_history().0)
    };
    let result = result.await;
    watchdog::conclude(cluster.nodes(), result)
}

async fn take_over(cluster: &mut Cluster, world: &Rc<World>) -> Result<()> {
    let topic: Arc<str> = "late".into();
    let mut subscriber = client(world, SUBSCRIBER);
    let mut old = connect(cluster, &mut subscriber, OLD_NODE).await?;
    ensure!(old.subscribe(&[(Arc::clone(&topic), 1)]).await, "the subscription was not granted");
    let mut publisher = connect(cluster, &mut client(world, "publisher"), NEW_NODE).await?;

    cluster.network().cut(OLD_NODE, CLIENTS).await?;
    world.record_stall(OLD_NODE);
    publisher.publish(&topic, 1, false)?;
    wait_for(&mut publisher, ClientEvent::Acknowledged).await?;
    let queued = watchdog::wait_until(cluster.nodes(), "the old owner to write the message", async |nodes| {
        let node = nodes.iter().find(|node| node.side() == OLD_NODE).context("no such node")?;
        let bytes = node.unacknowledged_mqtt_bytes()?;
        ensure!(bytes > 0, "its send queue is empty");
        Ok(bytes)
    })
    .await?;
    println!("before the takeover, the old owner's kernel holds {queued} unacknowledged bytes");

    let fault = Fault { kind: Kind::Vanish, node: OLD_NODE, other: None, duration: Duration::ZERO };
    cluster.inject(&fault).await?;
    let mut new = connect(cluster, &mut subscriber.duplicate(), NEW_NODE).await?;
    let taken_over = Instant::now();
    publisher.publish(&topic, 1, false)?;
    wait_for(&mut publisher, ClientEvent::Acknowledged).await?;
    for _ in 0..2 {
        wait_for(&mut new, ClientEvent::Message).await.context("on the new connection")?;
    }
    watchdog::watch_until(cluster.nodes(), taken_over + IN_FLIGHT_GRACE).await?;

    cluster.node(OLD_NODE)?.signal(Signal::STOP)?;
    cluster.heal(&fault).await?;
    wait_for(&mut old, ClientEvent::Message).await.context("on the old connection")?;
    println!(
        "the message arrived on the old connection {:.1} s after the takeover, while the old owner was stopped",
        taken_over.elapsed().as_secs_f64()
    );
    cluster.node(OLD_NODE)?.signal(Signal::CONT)?;
    wait_for(&mut old, ClientEvent::Ended).await.context("on the old connection")?;
    watchdog::wait_serving(cluster.nodes()).await
}

fn client(world: &Rc<World>, id: &str) -> Client {
    let options = Options {
        id: id.into(),
        version: Version::V5,
        clean: false,
        expiry: 3600,
        keep_alive: KEEP_ALIVE,
        will: None,
    };
    Client::new(world, options)
}

async fn connect(cluster: &mut Cluster, client: &mut Client, node: Side) -> Result<Connection> {
    let attempt = async |_: &[_]| client.connect(node, None).await.context("the connection attempt failed");
    watchdog::wait_until(cluster.nodes(), "a CONNACK", attempt).await
}

async fn wait_for(connection: &mut Connection, expected: ClientEvent) -> Result<()> {
    loop {
        let event = timeout(STALL_LIMIT, connection.next()).await;
        match event.with_context(|| format!("timed out waiting for the event {expected:?}"))? {
            event if event == expected => return Ok(()),
            ClientEvent::Ended => bail!("the connection closed before the event {expected:?}"),
            _ => {}
        }
    }
}

fn check_verdicts(history: &History) -> Result<()> {
    if let Some(violation) = check(history, &check_options()).violations.first() {
        bail!("the oracle reports {}", violation.render(history, 12));
    }
    let mut without_stall = History::new();
    for event in history.events().iter().filter(|event| event.kind != EventKind::Stalled) {
        without_stall.push(event.at, Arc::clone(&event.client), event.connection, event.kind.clone());
    }
    let report = check(&without_stall, &check_options());
    let violation = report.violations.iter().find(|violation| violation.kind == ViolationKind::OldOwner);
    let violation = violation.context("the message was not late enough to prove anything")?;
    println!("the oracle accepts the history; without the record of the stall it reports {violation}");
    Ok(())
}
