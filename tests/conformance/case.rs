//! Conformance cases, their environment and the runner.
//!
//! A case is an async function that takes an [`Env`]. Its module lists it with [`case!`](crate::case), along with the
//! IDs of the statements that it checks. The entry point is [`run`].

use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::client::{Client, Transcript};
use crate::packet::{Connect, Version};

/// The number of cases that run concurrently.
const CONCURRENCY: usize = 12;
/// The timeout of a case. It is generous because the host may be busy.
const CASE_TIMEOUT: Duration = Duration::from_secs(100);

/// The future of a running case.
pub(crate) type CaseFuture = Pin<Box<dyn Future<Output = Result<()>> + Send>>;

/// A registered case.
pub(crate) struct Case {
    pub(crate) name: &'static str,
    /// The protocol versions to run, each with the statements checked in it.
    pub(crate) statements: &'static [(Version, &'static [&'static str])],
    pub(crate) run: fn(Env) -> CaseFuture,
}

/// `case!(function, V311 ["MQTT-..."], V5 ["MQTT-..."])`: run once in each version that is named.
#[macro_export]
macro_rules! case {
    ($function:path, $($version:ident [$($id:literal),* $(,)?]),+ $(,)?) => {
        $crate::case::Case {
            name: stringify!($function),
            statements: &[$(($crate::packet::Version::$version, &[$($id),*])),+],
            run: |env| Box::pin($function(env)),
        }
    };
}

/// The nodes that a case connects to, and a unique prefix for its names.
#[derive(Clone)]
pub(crate) struct Env {
    nodes: Arc<[SocketAddr]>,
    opened: Arc<AtomicUsize>,
    pub(crate) version: Version,
    /// Letters and digits, at most 8.
    pub(crate) prefix: String,
    transcript: Transcript,
}

impl Env {
    /// Returns a prefixed topic or filter.
    pub(crate) fn topic(&self, rest: &str) -> String {
        format!("{}/{rest}", self.prefix)
    }

    /// Whether the protocol version is 5.0.
    pub(crate) fn is_v5(&self) -> bool {
        self.version == Version::V5
    }

    /// A client identifier with the prefix.
    pub(crate) fn id(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// Returns a CONNECT for a clean session.
    pub(crate) fn clean(&self, name: &str) -> Connect {
        Connect::new(self.version, self.id(name))
    }

    /// Returns a CONNECT that creates or resumes a durable session.
    pub(crate) fn durable(&self, name: &str) -> Connect {
        self.clean(name).durable()
    }

    /// Opens a connection to the next node in round-robin order, without sending anything.
    pub(crate) async fn open(&self) -> Result<Client> {
        let (number, node) = self.next_connection();
        let name = format!("client {number} (node {})", node + 1);
        Client::open(self.nodes[node], self.version, name, self.transcript.clone()).await
    }

    /// Returns the next node's address, for clients other than [`Client`].
    pub(crate) fn next_address(&self) -> SocketAddr {
        self.nodes[self.next_connection().1]
    }

    /// The number of the next connection, and its node.
    fn next_connection(&self) -> (usize, usize) {
        let number = self.opened.fetch_add(1, Ordering::Relaxed);
        (number, number % self.nodes.len())
    }

    /// Opens a connection and sends a CONNECT that must be accepted.
    pub(crate) async fn connect(&self, connect: &Connect) -> Result<Client> {
        let mut client = self.open().await?;
        client.connect(connect).await?;
        Ok(client)
    }

    /// A client with a clean session.
    pub(crate) async fn client(&self, name: &str) -> Result<Client> {
        self.connect(&self.clean(name)).await
    }

    /// Opens a new connection and sends raw bytes as its first data.
    pub(crate) async fn send_raw(&self, bytes: impl AsRef<[u8]>) -> Result<Client> {
        let mut client = self.open().await?;
        client.try_send(bytes).await;
        Ok(client)
    }

    /// Returns this environment with another protocol version.
    pub(crate) fn in_version(&self, version: Version) -> Self {
        Self { version, ..self.clone() }
    }
}

/// Runs cases concurrently against the nodes and returns how many ran.
///
/// If `ZWERM_CASE` is set, only cases whose name contains it are run.
pub(crate) async fn run(
    target: &str,
    nodes: Vec<SocketAddr>,
    cases: impl Iterator<Item = &'static Case>,
) -> Result<usize> {
    let wanted = std::env::var("ZWERM_CASE").unwrap_or_default();
    let nodes: Arc<[SocketAddr]> = nodes.into();
    let permits = Arc::new(Semaphore::new(CONCURRENCY));
    let mut running = JoinSet::new();
    let started = Instant::now();
    for (number, case) in cases.enumerate().filter(|(_, case)| case.name.contains(&wanted)) {
        for &(version, statements) in case.statements {
            let env = Env {
                nodes: Arc::clone(&nodes),
                opened: Arc::default(),
                version,
                prefix: format!("k{number}v{}", version as u8),
                transcript: Transcript::default(),
            };
            let permits = Arc::clone(&permits);
            running.spawn(async move {
                let _permit = permits.acquire_owned().await;
                let transcript = env.transcript.clone();
                let started = Instant::now();
                let outcome = timeout(CASE_TIMEOUT, (case.run)(env)).await.context("the case timed out");
                let outcome = outcome.and_then(|outcome| outcome);
                (case.name, version, statements, outcome, transcript, started.elapsed())
            });
        }
    }
    let mut passed = 0;
    let mut failed = 0;
    let mut slowest = (Duration::ZERO, "");
    while let Some(finished) = running.join_next().await {
        let (name, version, statements, outcome, transcript, took) = finished?;
        slowest = slowest.max((took, name));
        match outcome {
            Ok(()) => passed += 1,
            Err(error) => {
                failed += 1;
                println!(
                    "FAILED {name} in {} ({})\n  {error:#}\n    {}\n",
                    version.number(),
                    statements.join(", "),
                    transcript.tail()
                );
            }
        }
    }
    println!(
        "{target}: {passed} passed, {failed} failed in {:.1} s (the slowest: {} with {:.1} s)",
        started.elapsed().as_secs_f64(),
        slowest.1,
        slowest.0.as_secs_f64()
    );
    if failed > 0 {
        bail!("{failed} cases failed against {target}");
    }
    Ok(passed)
}
