//! An MQTT server that enforces the rules of one service.
//!
//! It routes nothing: the test reads what it has received, and decides what it sends. Start at [`StrictBroker::start`].

use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use anyhow::{Result, ensure};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_util::task::AbortOnDropHandle;
use zwerm_harness::{Certificates, until};
use zwerm_wire::TopicName;

use super::connection::{State, serve};
use super::framed::publish;
use super::rules::{Budget, Rules};
use super::tls::optional_mutual_tls;
use crate::connectors::harness::{CONNECTOR_DEADLINE, numbered_payload};

/// A running server on a loopback port. Dropping it closes all connections.
pub(crate) struct StrictBroker {
    pub(crate) port: u16,
    state: Arc<Mutex<State>>,
    _task: AbortOnDropHandle<()>,
}

impl StrictBroker {
    pub(crate) async fn start(rules: Rules, certificates: &Certificates) -> Result<Self> {
        let mut config = optional_mutual_tls(certificates)?;
        config.alpn_protocols.extend(rules.alpn.map(Vec::from));
        let tls = rules.uses_tls.then(|| TlsAcceptor::from(Arc::new(config)));
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let port = listener.local_addr()?.port();
        let connects = Some(Budget::new(rules.max_connects_per_s, Instant::now()));
        let state = Arc::new(Mutex::new(State { connects, ..State::default() }));
        let shared = Arc::clone(&state);
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((tcp, _)) = listener.accept().await {
                tcp.set_nodelay(true).unwrap();
                connections.spawn(serve(tcp, tls.clone(), rules, Arc::clone(&shared)));
            }
        });
        Ok(Self { port, state, _task: AbortOnDropHandle::new(task) })
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Waits until the state meets a condition, and fails as soon as there is a violation.
    pub(crate) async fn wait_for(&self, what: &str, is_met: impl Fn(&State) -> bool) -> Result<()> {
        let is_over = |state: &State| (is_met(state) || !state.violations.is_empty()).then_some(());
        until(what, CONNECTOR_DEADLINE, async || is_over(&self.state())).await?;
        let violations = &self.state().violations;
        ensure!(violations.is_empty(), "while waiting for {what}, these rules were violated: {violations:?}");
        Ok(())
    }

    /// Waits until a session has subscribed to `topic`, and queues numbered messages for it.
    pub(crate) async fn send(&self, topic: &str, numbers: impl Iterator<Item = u16>) -> Result<()> {
        let name = TopicName::new(topic.to_owned())?;
        let subscriber = |state: &State| {
            let mut sessions = state.sessions.iter();
            let found =
                sessions.find(|(_, session)| session.filters.iter().any(|filter| filter.matches(&name)));
            found.map(|(id, _)| id.clone())
        };
        self.wait_for("a subscription", |state| subscriber(state).is_some()).await?;
        let mut state = self.state();
        let id = subscriber(&state).unwrap();
        let messages = numbers.map(|number| publish(topic, numbered_payload(number.into()), number));
        state.sessions.get_mut(&id).unwrap().queue.extend(messages);
        Ok(())
    }

    /// Forgets earlier connections, so that one which the test itself causes does not count against the client.
    pub(crate) fn restart_connect_rate(&self) {
        self.state().connects.iter_mut().for_each(Budget::restart);
    }

    /// Closes all connections, as the services do for maintenance. The sessions remain.
    pub(crate) fn disconnect(&self) {
        for session in self.state().sessions.values_mut() {
            session.connection = None;
        }
    }
}
