//! Runs a script against one broker, and records what its clients observe. Start at [`run`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::json;
use zwerm_harness::raw::{Connect, Publish};
use zwerm_harness::{DEADLINE, Node, QoS, Will, until_ok};

use super::barrier::Barrier;
use super::client::{Client, Delivery};
use super::script::{Burst, CLIENTS, Login, Message, Operation, Options, Script};
use super::{accepted, burst};
use crate::admin::pagination::call;

/// The session expiry of persistent MQTT 5.0 sessions, in seconds. It is longer than any run.
const SESSION_EXPIRY: u32 = 3_600;

#[derive(Debug)]
pub(super) struct Broker<'a> {
    pub(super) name: &'static str,
    /// The MQTT address of each node.
    pub(super) addresses: Vec<SocketAddr>,
    /// The node whose admin API is asked, or `None` for Mosquitto.
    pub(super) api: Option<&'a Node>,
}

impl Broker<'_> {
    fn is_mosquitto(&self) -> bool {
        self.api.is_none()
    }

    /// Waits until the end of a connection is committed, which discards its will or puts it into the outbox, ahead of the next
    /// markers. Before it closes the socket, a node waits for that only after a DISCONNECT, and only for a limited time.
    async fn wait_offline(&self, client_id: &str) -> Result<()> {
        let Some(node) = self.api else { return Ok(()) };
        until_ok("the client to be offline", DEADLINE, async || {
            let (status, client) = call(node, "GET", &format!("/clients/{client_id}")).await?;
            let is_offline = client["connected"] == false && client["missing"] == json!([]);
            ensure!(status == 404 || is_offline, "status {status}: {client}");
            Ok(())
        })
        .await
        .map(drop)
    }
}

/// The observations of one round.
#[derive(Debug, Default)]
pub(super) struct Round {
    /// The index of its first operation.
    pub(super) start: usize,
    /// The index of its [`Operation::Settle`].
    pub(super) end: usize,
    /// Session Present flags and reason codes, by operation.
    pub(super) responses: BTreeMap<usize, String>,
    /// What each client received on each topic, in order.
    pub(super) deliveries: BTreeMap<(usize, String), Vec<Delivery>>,
    pub(super) burst: Option<burst::Outcome>,
    /// The operations whose SUBACK took at least [`accepted::MAX_WAIT_FOR_SUBACK`].
    pub(super) slow_subacks: BTreeSet<usize>,
    pub(super) durations: accepted::Durations,
}

struct Run<'a> {
    script: &'a Script,
    broker: &'a Broker<'a>,
    /// The first level of all topics.
    prefix: String,
    client_ids: Vec<String>,
    clients: [Option<Client>; CLIENTS],
    barrier: Barrier,
    round: Round,
    rounds: Vec<Round>,
}

pub(super) async fn run(script: &Script, broker: &Broker<'_>) -> Result<Vec<Round>> {
    let prefix = format!("seed-{}", script.seed);
    let client_ids: Vec<String> = (0..CLIENTS).map(|client| format!("{prefix}-client-{client}")).collect();
    let barrier = Barrier::start(&prefix, &client_ids, &broker.addresses).await?;
    let mut run = Run {
        script,
        broker,
        prefix,
        client_ids,
        clients: Default::default(),
        barrier,
        round: Round::default(),
        rounds: Vec::new(),
    };
    for (index, operation) in script.operations.iter().enumerate() {
        let started = Instant::now();
        run.apply(index, operation).await.with_context(|| format!("operation {index} failed"))?;
        let durations = &mut run.round.durations;
        durations.total += started.elapsed();
        match operation {
            Operation::Subscribe { .. } | Operation::Publish { pipelined: true, .. } => {
                durations.longest_request = durations.longest_request.max(started.elapsed());
            }
            Operation::Settle => run.finish_round(index),
            _ => {}
        }
    }
    Ok(run.rounds)
}

impl Run<'_> {
    async fn apply(&mut self, index: usize, operation: &Operation) -> Result<()> {
        for origin in self.script.origins.values().filter(|origin| origin.operation == index) {
            if origin.is_will || accepted::takes_outbox(origin) {
                self.barrier.add_outbox(origin.publisher);
            }
        }
        match *operation {
            Operation::Connect { client, ref login } => self.connect(index, client, login).await,
            Operation::Disconnect { client } => {
                self.take(client)?.disconnect().await?;
                self.broker.wait_offline(&self.client_ids[client]).await
            }
            Operation::Abort { client } => self.abort(index, client).await,
            Operation::Subscribe { client, filter, options } => {
                let filter = self.topic(filter);
                let client = self.client(client)?;
                let started = Instant::now();
                let code = client.subscribe(&filter, options).await?;
                client.last_suback = Some(index);
                if started.elapsed() >= accepted::MAX_WAIT_FOR_SUBACK {
                    self.round.slow_subacks.insert(index);
                }
                self.round.responses.insert(index, format!("SUBACK {code}"));
                Ok(())
            }
            Operation::Unsubscribe { client, filter } => {
                let filter = self.topic(filter);
                let code = self.client(client)?.unsubscribe(&filter).await?;
                self.round.responses.insert(index, format!("UNSUBACK {code:?}"));
                Ok(())
            }
            Operation::Publish { client, ref messages, pipelined } => {
                self.publish(client, messages, pipelined).await
            }
            Operation::Burst(ref burst) => self.burst(index, burst).await,
            Operation::Settle => self.barrier.settle(&mut self.clients).await,
        }
    }

    async fn connect(&mut self, index: usize, client: usize, login: &Login) -> Result<()> {
        let is_mosquitto = self.broker.is_mosquitto();
        let mut previous = self.clients[client].take();
        if let Some(previous) = &mut previous {
            // Otherwise the takeover could overtake the last acknowledgments, and their messages would be sent again.
            previous.ping().await?;
        }
        let omits_will = |(_, old)| is_mosquitto && accepted::mosquitto_omits_will(old, login);
        if let Some(previous) = previous.take_if(|_| self.script.login(client, index).is_some_and(omits_will))
        {
            previous.abort().await?;
        }
        let will = login.will.as_ref().map(|will| Will {
            topic: self.topic(will.topic),
            payload: will.payload.clone(),
            qos: will.qos,
            retain: will.retain,
        });
        let connect = Connect {
            clean_start: login.clean_start,
            session_expiry: login.persistent.then_some(SESSION_EXPIRY),
            receive_maximum: accepted::receive_maximum(login, is_mosquitto),
            will,
            ..Connect::new(self.script.versions[client], &self.client_ids[client])
        };
        let address = self.broker.addresses[login.node % self.broker.addresses.len()];
        let started = Instant::now();
        let (mut connected, session_present) = Client::connect(address, &connect).await?;
        if !session_present {
            self.barrier.subscribe(&mut connected).await?;
        } else if started.elapsed() >= accepted::MAX_WAIT_FOR_ROUTES {
            // A node's routes are applied in order, so the SUBACK for a new filter confirms the earlier ones.
            connected.subscribe(&format!("{}/unused/{index}", self.prefix), Options::new(QoS::Zero)).await?;
        }
        if let Some(previous) = previous {
            previous.closed().await?;
        }
        self.clients[client] = Some(connected);
        self.round.responses.insert(index, format!("Session Present {session_present}"));
        Ok(())
    }

    async fn abort(&mut self, index: usize, client: usize) -> Result<()> {
        self.take(client)?.abort().await?;
        // A CONNECT that follows at once is meant to race with the teardown, and fires the will itself if it wins.
        if matches!(self.script.operations.get(index + 1), Some(Operation::Settle)) {
            self.broker.wait_offline(&self.client_ids[client]).await?;
        }
        Ok(())
    }

    async fn publish(&mut self, client: usize, messages: &[Message], pipelined: bool) -> Result<()> {
        self.barrier.add_publisher(client);
        let topics: Vec<String> = messages.iter().map(|message| self.topic(message.topic)).collect();
        let packets = messages.iter().zip(&topics).map(|(message, topic)| Publish {
            retain: message.retain,
            ..Publish::new(topic, message.payload.as_bytes(), message.qos, 0)
        });
        let packets: Vec<Publish<'_>> = packets.collect();
        let per_write =
            if accepted::pipelines(pipelined, self.broker.is_mosquitto()) { packets.len() } else { 1 };
        for write in packets.chunks(per_write) {
            self.client(client)?.publish(write).await?;
        }
        Ok(())
    }

    async fn burst(&mut self, index: usize, burst: &Burst) -> Result<()> {
        let topic = format!("{}/{}/{index}", self.prefix, burst::TOPIC_LEVEL);
        let version = self.script.versions[burst.subscriber];
        let [Some(subscriber), Some(publisher)] =
            self.clients.get_disjoint_mut([burst.subscriber, burst.publisher])?
        else {
            bail!("a client of the burst is not connected");
        };
        self.round.burst = Some(burst::run(burst, &topic, version, subscriber, publisher).await?);
        self.barrier.add_publisher(burst.publisher);
        Ok(())
    }

    fn finish_round(&mut self, index: usize) {
        let mut round = std::mem::replace(&mut self.round, Round { start: index + 1, ..Round::default() });
        round.end = index;
        let prefix = self.topic("");
        for (number, client) in self.clients.iter_mut().enumerate() {
            for delivery in client.iter_mut().flat_map(|client| client.deliveries.drain(..)) {
                let topic = delivery.topic.strip_prefix(&prefix).unwrap_or(&delivery.topic).to_owned();
                round.deliveries.entry((number, topic)).or_default().push(delivery);
            }
        }
        self.rounds.push(round);
    }

    /// Returns a topic or filter of the script as it is sent.
    fn topic(&self, topic: &str) -> String {
        format!("{}/data/{topic}", self.prefix)
    }

    fn client(&mut self, client: usize) -> Result<&mut Client> {
        self.clients[client].as_mut().context("the client is not connected")
    }

    fn take(&mut self, client: usize) -> Result<Client> {
        self.clients[client].take().context("the client is not connected")
    }
}
