//! A test cluster of real processes on loopback, and the brokers that interoperability tests connect to.
//!
//! Start at [`Cluster::start`].

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::{Certificates, DEADLINE, Node, PortBlock, Transport, send_signal};

/// The number of lines of each node's log that a failed test prints.
const LOG_TAIL_LINES: usize = 40;

/// The nodes of one cluster. Dropping it kills them, and prints their logs unless [`Cluster::finish`] has succeeded.
/// A panic in a node fails the test in either case.
#[derive(Debug)]
pub struct Cluster {
    nodes: Vec<Node>,
    finished: bool,
    _ports: PortBlock,
    dir: TempDir,
}

impl Cluster {
    /// Starts `nodes` processes at once and waits until all are ready.
    ///
    /// # Errors
    /// Fails if a node does not become ready.
    pub async fn start(nodes: u16) -> Result<Self> {
        Self::start_with(nodes, &[]).await
    }

    /// Starts a cluster with additional settings, each as `section.key=value`.
    ///
    /// # Errors
    /// Fails if a node does not become ready.
    pub async fn start_with(nodes: u16, settings: &[&str]) -> Result<Self> {
        let mut cluster = Self::configure(nodes, settings)?;
        cluster.run().await?;
        Ok(cluster)
    }

    /// Starts a cluster with additional settings and with listeners for all transports.
    ///
    /// # Errors
    /// Fails if a node does not become ready.
    pub async fn start_with_transports(nodes: u16, settings: &[&str]) -> Result<(Self, Certificates)> {
        let mut cluster = Self::configure(nodes, settings)?;
        let certificates = Certificates::generate(cluster.dir.path())?;
        for node in &cluster.nodes {
            node.enable_all_transports(&certificates)?;
        }
        cluster.run().await?;
        Ok((cluster, certificates))
    }

    /// Starts a cluster that exports the metrics of certificates, revocation lists and authentication backends. Its
    /// clients must be anonymous, because nothing listens at the backend's address.
    ///
    /// # Errors
    /// Fails if a node does not become ready.
    pub async fn start_with_optional_metrics(nodes: u16, settings: &[&str]) -> Result<Self> {
        let mut cluster = Self::configure(nodes, settings)?;
        let certificates = Certificates::generate(cluster.dir.path())?;
        let (cert, key) = certificates.server();
        let files = format!(
            "cert = {cert:?}\nkey = {key:?}\nclient_ca = {:?}\ncrl = {:?}",
            certificates.ca(),
            certificates.crl()
        );
        for node in &cluster.nodes {
            // Two listeners share the files, which must not result in duplicate samples.
            for address in [node.address(Transport::Tls), node.address(Transport::Wss)] {
                node.append_config(&format!("[[listener]]\nkind = 'mqtts'\nbind = '{address}'\n{files}"))?;
            }
            node.append_config(&format!("[auth.http]\nurl = 'http://{}/'", node.address(Transport::Ws)))?;
        }
        cluster.run().await?;
        Ok(cluster)
    }

    /// Configures the nodes without starting them, so that a test can add files to their directories.
    ///
    /// # Errors
    /// Fails if the directories cannot be written.
    pub fn configure(nodes: u16, settings: &[&str]) -> Result<Self> {
        let ports = PortBlock::reserve()?;
        let dir = TempDir::with_prefix("zwerm-cluster-")?;
        let members: Result<Vec<Node>> =
            (1..=nodes).map(|number| Node::configure(number, nodes, dir.path(), &ports, settings)).collect();
        Ok(Self { nodes: members?, finished: false, _ports: ports, dir })
    }

    /// Starts all nodes at once and waits until they are ready.
    ///
    /// # Errors
    /// Fails if a node does not become ready.
    pub async fn run(&mut self) -> Result<()> {
        for node in &mut self.nodes {
            node.start()?;
        }
        let took = self.all_ready().await?;
        println!("cluster of {}: ready after {:.2} s", self.nodes.len(), took.as_secs_f64());
        Ok(())
    }

    /// Waits until every started node is ready, and returns the longest wait.
    ///
    /// # Errors
    /// Fails if a node does not become ready.
    pub async fn all_ready(&mut self) -> Result<Duration> {
        let mut longest = Duration::ZERO;
        for node in self.nodes.iter_mut().filter(|node| node.is_started()) {
            longest += node.ready(2 * DEADLINE).await?;
        }
        Ok(longest)
    }

    /// Returns node `number`, counted from 1.
    ///
    /// # Panics
    /// Panics if there is no such node.
    #[must_use]
    pub fn node(&self, number: usize) -> &Node {
        &self.nodes[number - 1]
    }

    /// Returns node `number`, counted from 1, for starting or killing it.
    ///
    /// # Panics
    /// Panics if there is no such node.
    pub fn node_mut(&mut self, number: usize) -> &mut Node {
        &mut self.nodes[number - 1]
    }

    /// Returns all nodes in order.
    #[must_use]
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Returns the MQTT address of node `number`, counted from 1.
    #[must_use]
    pub fn mqtt(&self, number: usize) -> SocketAddr {
        self.node(number).mqtt()
    }

    /// Finishes the test: stops every running node with SIGTERM, and checks that it exits cleanly.
    ///
    /// # Errors
    /// Fails if a node does not exit with code 0, or has panicked.
    pub async fn finish(mut self) -> Result<()> {
        let terminated = self.terminate_all().await;
        // A panic explains a wrong exit code, so it is reported first.
        let checks: Vec<Result<()>> = self.nodes.iter_mut().map(Node::check_for_panics).collect();
        checks.into_iter().chain([terminated]).collect::<Result<()>>()?;
        self.finished = true;
        Ok(())
    }

    /// Finishes a test that has damaged the nodes' files, on which sled may panic.
    ///
    /// # Errors
    /// Fails if a node does not exit with code 0, or has panicked outside sled.
    pub async fn finish_despite_panics(mut self) -> Result<()> {
        self.nodes.iter_mut().for_each(Node::tolerate_sled_panics);
        self.finish().await
    }

    /// Stops every running node with SIGTERM. It signals all nodes before it waits for any, so that none waits for the
    /// others to regain their quorum.
    ///
    /// # Errors
    /// Fails if a node does not exit with code 0.
    pub async fn terminate_all(&mut self) -> Result<()> {
        self.nodes.iter().filter_map(Node::pid).try_for_each(|pid| send_signal(pid, Signal::TERM))?;
        for (node, number) in self.nodes.iter_mut().zip(1..).filter(|(node, _)| node.is_started()) {
            let status = node.wait_for_exit(2 * DEADLINE).await?;
            ensure!(status.success(), "node {number} exited with {status} after SIGTERM");
        }
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if self.finished {
            return;
        }
        for (index, node) in self.nodes.iter().enumerate() {
            println!("--- node {}, end of log:\n{}", index + 1, node.log_tail(LOG_TAIL_LINES));
        }
        if std::env::var_os("ZWERM_TEST_KEEP").is_some() {
            self.dir.disable_cleanup(true);
            println!("--- kept: {}", self.dir.path().display());
        }
    }
}

/// The brokers that the interoperability tests run against: their own cluster, or three endpoints of any MQTT broker in
/// `ZWERM_TEST_ENDPOINTS=host:port,host:port,host:port`.
#[derive(Debug)]
pub enum Brokers {
    /// A cluster that was started for the test.
    Local(Box<Cluster>),
    /// External endpoints.
    External(Vec<SocketAddr>),
}

impl Brokers {
    /// Starts a three-node cluster, or uses the endpoints in `ZWERM_TEST_ENDPOINTS`.
    ///
    /// # Errors
    /// Fails if the cluster does not start, or the variable does not contain three addresses.
    pub async fn three() -> Result<Self> {
        let Ok(value) = std::env::var("ZWERM_TEST_ENDPOINTS") else {
            return Ok(Self::Local(Box::new(Cluster::start(3).await?)));
        };
        let parsed: Result<Vec<SocketAddr>, _> = value.split(',').map(str::parse).collect();
        let addresses = parsed.with_context(|| format!("invalid ZWERM_TEST_ENDPOINTS {value:?}"))?;
        ensure!(addresses.len() == 3, "ZWERM_TEST_ENDPOINTS must contain three addresses");
        Ok(Self::External(addresses))
    }

    /// Returns the MQTT address of each node.
    #[must_use]
    pub fn endpoints(&self) -> Vec<SocketAddr> {
        match self {
            Self::Local(cluster) => cluster.nodes().iter().map(Node::mqtt).collect(),
            Self::External(addresses) => addresses.clone(),
        }
    }

    /// Finishes the test. See [`Cluster::finish`].
    ///
    /// # Errors
    /// Fails if a node does not stop cleanly, or has panicked.
    pub async fn finish(self) -> Result<()> {
        match self {
            Self::Local(cluster) => cluster.finish().await,
            Self::External(_) => Ok(()),
        }
    }
}
