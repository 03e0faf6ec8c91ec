//! Tells which QoS 0 lines of `zwerm pub -l` may have been lost with a connection.
//!
//! Such a line has no acknowledgment, but a broker answers a PINGREQ only after it has read everything before it. Start at
//! [`Unconfirmed::confirm`].

use anyhow::ensure;
use tokio::io::{AsyncRead, AsyncWrite};
use zwerm_terminal::count;

use super::client::{Client, ClientError};

/// The lines that the broker is not known to have read.
#[derive(Debug, Default)]
pub(super) struct Unconfirmed {
    /// Those of the current connection.
    lines: u64,
    ping: Option<Ping>,
    /// Those of the connections that have failed.
    doubtful: u64,
}

/// A PINGREQ that is not answered yet.
#[derive(Debug, Clone, Copy)]
struct Ping {
    number: u64,
    /// The unconfirmed lines that precede it.
    lines: u64,
}

impl Unconfirmed {
    /// Counts a line that was sent.
    pub(super) fn add(&mut self) {
        self.lines += 1;
    }

    /// Keeps one PINGREQ in flight for as long as lines are unconfirmed. Returns whether none is.
    pub(super) fn confirm<S: AsyncRead + AsyncWrite>(
        &mut self,
        client: &mut Client<S>,
    ) -> Result<bool, ClientError> {
        self.take_answer(client);
        if self.lines > 0 && self.ping.is_none() {
            self.ping = Some(Ping { number: client.ping()?, lines: self.lines });
        }
        Ok(self.lines == 0)
    }

    fn take_answer<S: AsyncRead + AsyncWrite>(&mut self, client: &Client<S>) {
        self.lines -= self.ping.take_if(|ping| client.has_answered(ping.number)).map_or(0, |ping| ping.lines);
    }

    /// Records that the connection has failed.
    pub(super) fn abandon<S: AsyncRead + AsyncWrite>(&mut self, client: &Client<S>) {
        self.take_answer(client);
        *self = Self { doubtful: self.doubtful + self.lines, ..Self::default() };
    }

    /// Fails if a line may have been lost.
    pub(super) fn into_result(self) -> anyhow::Result<()> {
        ensure!(
            self.doubtful == 0,
            "{} with QoS 0 may have been lost with a connection; with -q 1, such lines are sent again",
            count(self.doubtful, "line")
        );
        Ok(())
    }
}
