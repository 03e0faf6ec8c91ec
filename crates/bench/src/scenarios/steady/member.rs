//! The clients of a steady run: their nodes, subscriptions and topics. Start at [`Member`].

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Result, ensure};

use crate::arguments::{Steady, Workload, to_qos};
use crate::connection::{Client, Connection};
use crate::packet::Template;
use crate::scenarios::run::Run;

/// The settings of all clients.
pub(super) struct Fleet {
    pub(super) run: Run,
    pub(super) arguments: Steady,
}

impl Fleet {
    /// Returns the topic of a source. Every topic and filter contains the name of the run.
    fn topic(&self, source: u32) -> String {
        let device = self.run.client("d", source).id;
        match self.arguments.workload {
            Workload::Telemetry | Workload::State => format!("tele/{device}/{}", self.run.name),
            Workload::Commands => format!("cmnd/{device}/power"),
            Workload::Broadcast => self.run.topic("all"),
        }
    }
}

/// A topic that one client publishes to.
pub(super) struct Source {
    pub(super) number: u32,
    pub(super) template: Template,
}

/// A device or a back end.
#[derive(Clone)]
pub(super) struct Member {
    pub(super) fleet: Arc<Fleet>,
    pub(super) is_device: bool,
    pub(super) number: u32,
}

impl Member {
    pub(super) fn device(fleet: &Arc<Fleet>, number: u32) -> Self {
        Self { fleet: Arc::clone(fleet), is_device: true, number }
    }

    pub(super) fn back_end(fleet: &Arc<Fleet>, number: u32) -> Self {
        Self { fleet: Arc::clone(fleet), is_device: false, number }
    }

    pub(super) fn client(&self) -> Client {
        let kind = if self.is_device { "d" } else { "b" };
        Client { durable: self.fleet.arguments.durable, ..self.fleet.run.client(kind, self.number) }
    }

    fn is_publisher(&self) -> bool {
        self.is_device == self.fleet.arguments.workload.is_from_devices()
    }

    fn address(&self, reconnects: u32) -> SocketAddr {
        let endpoints = &self.fleet.run.endpoints;
        let number = self.number + reconnects;
        if self.is_publisher() { endpoints.publisher(number) } else { endpoints.subscriber(number) }
    }

    /// Returns this client's share of `count` sources. Each source has one publisher, so its order is guaranteed.
    pub(super) fn sources(&self, count: u32) -> Result<Vec<Source>> {
        if !self.is_publisher() {
            return Ok(Vec::new());
        }
        let Steady { workload, devices, back_ends, qos, size, .. } = self.fleet.arguments;
        let publishers = if self.is_device { devices } else { back_ends };
        let retain = workload == Workload::State;
        let source = |number| {
            let template = Template::new(&self.fleet.topic(number), to_qos(qos), retain, size as usize)?;
            Ok(Source { number, template })
        };
        (self.number..count).step_by(publishers as usize).map(source).collect()
    }

    /// Connects, and subscribes unless it resumes a session. Each reconnect goes to the next node.
    pub(super) async fn connect(&self, reconnects: u32) -> Result<Connection> {
        let Fleet { run, arguments } = &*self.fleet;
        let client = self.client();
        let (mut connection, _) = Connection::open_with_retries(self.address(reconnects), &client).await?;
        let qos = to_qos(arguments.qos);
        if client.durable && reconnects > 0 {
            ensure!(connection.session_present, "the broker lost the persistent session");
        } else if self.is_device {
            connection
                .subscribe_all([format!("cmnd/{}/#", client.id), run.topic("all")].into_iter(), qos)
                .await?;
        } else if !self.is_publisher() {
            // A single back end also works with a broker that has no shared subscriptions.
            let group = if arguments.back_ends > 1 { "$share/bench/" } else { "" };
            connection.subscribe(&format!("{group}tele/+/{}", run.name), qos).await?;
        }
        Ok(connection)
    }

    /// Deletes the client's persistent session and retained message, if it has them.
    pub(super) async fn clean_up(self) -> Result<()> {
        let has_retained = self.is_device && self.fleet.arguments.workload == Workload::State;
        if !has_retained && !self.fleet.arguments.durable {
            return Ok(());
        }
        let client = Client { durable: false, ..self.client() };
        let (mut connection, _) = Connection::open_with_retries(self.address(0), &client).await?;
        if has_retained {
            connection.publish(&self.fleet.topic(self.number), &[], true).await?;
        }
        connection.close().await
    }
}
