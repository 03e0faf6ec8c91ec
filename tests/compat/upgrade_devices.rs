//! Devices with filters of their own, for rolling upgrades. Each gets a steady stream of commands through another node,
//! so a route that is missing for a moment shows as a gap. Start at [`Devices::join`].

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::task::JoinSet;
use tokio::time::sleep;
use zwerm_harness::rolling_load::version;
use zwerm_harness::{Client, DEADLINE, Options, QoS, until};

/// The number of devices that join together: a clean and a persistent session in each protocol version.
const WAVE: usize = 4;
/// The pause between two commands for one device.
const COMMAND_INTERVAL: Duration = Duration::from_millis(25);
/// The filters of a device, each with a topic that it matches. `{}` stands for the device's ID.
const FILTERS: [(&str, &str); 3] =
    [("cmnd/{}/#", "cmnd/{}/power/1"), ("config/{}", "config/{}"), ("+/desired/{}", "site/desired/{}")];

/// What a device and the client that sends it commands share.
struct Device {
    id: String,
    number: usize,
    nodes: Vec<SocketAddr>,
    /// The number of the newest command that may have been sent. Commands are numbered from 1.
    issued: AtomicU64,
    received: AtomicU64,
    is_done: Arc<AtomicBool>,
    /// The number of the last command once it is known, and 0 before.
    last: AtomicU64,
}

/// The commands that one session has received.
struct Session {
    /// The number of the first command that was sent after its subscriptions were acknowledged.
    first: u64,
    received: BTreeSet<u64>,
}

impl Session {
    /// Checks that no command is missing. One is sent only after the previous one was acknowledged, so each proves that
    /// the earlier ones were queued.
    fn check(&self, id: &str) -> Result<()> {
        let newest = self.received.last().copied().unwrap_or_default();
        let lost: Vec<u64> = (self.first..newest).filter(|number| !self.received.contains(number)).collect();
        ensure!(lost.is_empty(), "{id} did not receive the acknowledged commands {lost:?}");
        Ok(())
    }
}

impl Device {
    fn is_persistent(&self) -> bool {
        self.number % WAVE >= 2
    }

    async fn connect(&self) -> Result<Client> {
        let options = Options::new(self.nodes[0], &self.id, version(self.number));
        let options = if self.is_persistent() { options.durable().manual_acks() } else { options };
        Client::connect_to_any(&self.nodes, self.number + self.number / WAVE, options).await
    }

    /// Connects and subscribes, and tries again if the connection is lost in between.
    async fn subscribe(&self) -> Result<(Client, Session)> {
        'connect: loop {
            let mut client = self.connect().await?;
            for (filter, _) in FILTERS {
                if client.subscribe(&filter.replace("{}", &self.id), QoS::One).await.is_err() {
                    continue 'connect;
                }
            }
            let first = self.issued.load(Ordering::SeqCst) + 1;
            return Ok((client, Session { first, received: BTreeSet::new() }));
        }
    }

    /// Receives commands up to the last one, and fails if a session has missed any.
    async fn listen(self: Arc<Self>) -> Result<()> {
        let (mut client, mut session) = self.subscribe().await?;
        while !session.received.contains(&self.last.load(Ordering::SeqCst)) {
            match client.next().await {
                Ok(message) => {
                    session.received.insert(message.text().parse()?);
                    self.received.fetch_add(1, Ordering::SeqCst);
                    if self.is_persistent() {
                        // If the connection is gone, the next call to receive a message reports it.
                        let _ = client.acknowledge(&message).await;
                    }
                }
                // No node is stopped any more, so nothing excuses a failure.
                Err(error) if self.is_done.load(Ordering::SeqCst) => {
                    return Err(error)
                        .with_context(|| format!("{} did not receive its last command", self.id));
                }
                Err(_) if self.is_persistent() => {
                    client = self.connect().await?;
                    ensure!(client.session_present(), "{} lost its session", self.id);
                }
                Err(_) => {
                    session.check(&self.id)?;
                    (client, session) = self.subscribe().await?;
                }
            }
        }
        session.check(&self.id)
    }

    /// Sends commands to each of the device's topics in turn, and retries each until it is acknowledged.
    async fn command(self: Arc<Self>) -> Result<()> {
        let options = Options::new(self.nodes[0], &format!("operator-{}", self.id), version(self.number));
        let first_node = self.number + self.number / WAVE + 2;
        let connect = async || Client::connect_to_any(&self.nodes, first_node, options.clone()).await;
        let mut client = connect().await?;
        for (number, (_, topic)) in (1..).zip(FILTERS.iter().cycle()) {
            let topic = topic.replace("{}", &self.id);
            let is_last = self.is_done.load(Ordering::SeqCst);
            self.issued.store(number, Ordering::SeqCst);
            self.last.store(if is_last { number } else { 0 }, Ordering::SeqCst);
            while client.publish(&topic, number.to_string().as_bytes(), QoS::One, false).await.is_err() {
                client = connect().await?;
            }
            if is_last {
                break;
            }
            sleep(COMMAND_INTERVAL).await;
        }
        Ok(())
    }
}

/// The devices that have joined so far.
pub(crate) struct Devices {
    nodes: Vec<SocketAddr>,
    devices: Vec<Arc<Device>>,
    is_done: Arc<AtomicBool>,
    tasks: JoinSet<Result<()>>,
}

impl Devices {
    pub(crate) fn new(nodes: Vec<SocketAddr>) -> Self {
        Self { nodes, devices: Vec::new(), is_done: Arc::default(), tasks: JoinSet::new() }
    }

    /// Lets a few more devices begin to join.
    pub(crate) fn join(&mut self) {
        for number in (self.devices.len()..).take(WAVE) {
            let device = Arc::new(Device {
                id: format!("device-{number}"),
                number,
                nodes: self.nodes.clone(),
                issued: AtomicU64::default(),
                received: AtomicU64::default(),
                is_done: Arc::clone(&self.is_done),
                last: AtomicU64::default(),
            });
            self.tasks.spawn(Arc::clone(&device).listen());
            self.tasks.spawn(Arc::clone(&device).command());
            self.devices.push(device);
        }
    }

    /// Waits until every device has received two more rounds of commands, and fails if one has missed any.
    pub(crate) async fn wait_for_progress(&mut self) -> Result<()> {
        let received = |device: &Arc<Device>| device.received.load(Ordering::SeqCst);
        let targets: Vec<u64> =
            self.devices.iter().map(|device| received(device) + 2 * FILTERS.len() as u64).collect();
        let progress = until("every device to receive commands", 2 * DEADLINE, async || {
            self.devices
                .iter()
                .zip(&targets)
                .all(|(device, target)| received(device) >= *target)
                .then_some(())
        });
        tokio::select! {
            progress = progress => progress.map(drop),
            Some(ended) = self.tasks.join_next() => ended?,
        }
    }

    /// Stops the commands, and returns the number that arrived. Fails if a device has missed any.
    pub(crate) async fn finish(mut self) -> Result<u64> {
        self.wait_for_progress().await?;
        self.is_done.store(true, Ordering::SeqCst);
        while let Some(task) = self.tasks.join_next().await {
            task??;
        }
        Ok(self.devices.iter().map(|device| device.received.load(Ordering::SeqCst)).sum())
    }
}
