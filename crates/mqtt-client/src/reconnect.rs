//! Connects `zwerm pub` and `zwerm sub` to one of their nodes, and again after the connection is lost.
//!
//! Start at [`Dialer::open`].

use std::time::Duration;

use anyhow::bail;
use zwerm_terminal::note;
use zwerm_wire::{ConnAck, Connect, ReasonCode};

use super::arguments::ConnectArguments;
use super::client::{Client, ClientError, Stream};

/// The wait before each round of attempts, as in Mosquitto's clients.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A connection, and the CONNACK that accepted it.
type Opened = (Client<Box<dyn Stream>>, ConnAck);

/// Opens the connections of one run.
#[derive(Debug)]
pub(super) struct Dialer<'a> {
    arguments: &'a ConnectArguments,
    connect: Connect,
    /// The number of attempts so far, which selects the next node.
    attempts: usize,
}

impl<'a> Dialer<'a> {
    pub(super) fn new(arguments: &'a ConnectArguments, connect: Connect) -> Self {
        Self { arguments, connect, attempts: 0 }
    }

    /// Tries each node once, and returns the first connection.
    pub(super) async fn open(&mut self) -> anyhow::Result<Opened> {
        let nodes = self.arguments.nodes();
        let mut failures = Vec::new();
        for node in nodes.iter().cycle().skip(self.attempts % nodes.len()).take(nodes.len()) {
            self.attempts += 1;
            match self.arguments.open(*node, self.connect.clone()).await {
                Err(error) if nodes.len() > 1 && !is_final(&error) => failures.push(format!("{error:#}")),
                outcome => return outcome,
            }
        }
        bail!("no node is available: {}", failures.join("; "))
    }

    /// Connects again after `error`, for as long as that takes. Returns the error if another connection would not help.
    pub(super) async fn reopen(&mut self, error: anyhow::Error) -> anyhow::Result<Opened> {
        if self.arguments.no_reconnect || !error.is::<ClientError>() || is_final(&error) {
            return Err(error);
        }
        let mut reported = format!("{error:#}");
        self.arguments.warn(&format!("{reported}; reconnecting"));
        loop {
            tokio::time::sleep(RETRY_DELAY).await;
            match self.open().await {
                Ok(opened) => {
                    self.arguments.warn("connected again");
                    return Ok(opened);
                }
                Err(error) if is_final(&error) => return Err(error),
                Err(error) => {
                    let cause = format!("{error:#}");
                    if cause != reported {
                        self.arguments.warn(&format!("{cause}; retrying"));
                        reported = cause;
                    }
                }
            }
        }
    }
}

impl ConnectArguments {
    /// Prints a problem that does not end the command.
    pub(super) fn warn(&self, problem: &str) {
        if !self.quiet {
            note(problem);
        }
    }
}

/// Returns whether the broker has rejected this client, so that it would do so again, or another client has taken its place.
fn is_final(error: &anyhow::Error) -> bool {
    use ReasonCode as R;
    match error.downcast_ref() {
        None | Some(ClientError::Closed | ClientError::Io(_) | ClientError::PingTimeout(_)) => false,
        Some(ClientError::Refused(reason, _) | ClientError::Disconnected(reason, _)) => !matches!(
            reason,
            R::UnspecifiedError
                | R::ServerUnavailable
                | R::ServerBusy
                | R::ServerShuttingDown
                | R::KeepAliveTimeout
                | R::QuotaExceeded
                | R::UseAnotherServer
                | R::ServerMoved
                | R::ConnectionRateExceeded
        ),
        Some(_) => true,
    }
}
