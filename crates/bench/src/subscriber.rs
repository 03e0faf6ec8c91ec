//! A subscriber that acknowledges and records every stamped message.
//!
//! Start at [`Subscriber::collect`].

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use mqttbytes::v4::Packet;

use crate::connection::{Connection, check_suback, with_timeout};
use crate::packet::{Ack, Frame};
use crate::run_state::{RunState, Stage};
use crate::stamp::Stamp;
use crate::tally::{Delivery, Tally};

/// One subscribing connection.
#[derive(Debug)]
pub(crate) struct Subscriber {
    connection: Connection,
    tally: Tally,
    /// Whether deliveries here return credit to QoS 0 publishers.
    credit: bool,
    latencies: Vec<u64>,
    has_pingresp: bool,
}

impl Subscriber {
    /// Creates a subscriber on an open connection that counts messages in `tally`. With `credit`, QoS 0 publishers wait
    /// for deliveries to it.
    pub(crate) fn new(connection: Connection, tally: Tally, credit: bool) -> Self {
        Self { connection, tally, credit, latencies: Vec::new(), has_pingresp: false }
    }

    /// Records messages until the run is over, and then waits for those still in flight.
    ///
    /// # Errors
    /// Fails if the connection closes or an unexpected packet arrives.
    pub(crate) async fn collect(mut self, state: &RunState) -> Result<(Connection, Tally)> {
        let mut stages = state.stages();
        self.process_input(state)?;
        loop {
            tokio::select! {
                ready = self.connection.ready() => ready.context("subscriber connection failed")?,
                _ = stages.wait_for(|stage| *stage == Stage::Finished) => break,
            }
            self.work(state)?;
        }
        self.connection.queue(&Packet::PingReq)?;
        with_timeout(async {
            loop {
                self.work(state)?;
                if self.has_pingresp && self.connection.is_flushed() {
                    return Ok(());
                }
                self.connection.ready().await?;
            }
        })
        .await
        .context("failed to drain a subscriber")?;
        Ok((self.connection, self.tally))
    }

    /// Reads, records and acknowledges without blocking.
    fn work(&mut self, state: &RunState) -> Result<()> {
        if self.connection.try_read().context("subscriber connection failed")? {
            self.process_input(state)?;
        }
        self.connection.try_flush()
    }

    /// Processes all buffered packets.
    fn process_input(&mut self, state: &RunState) -> Result<()> {
        let Connection { input, output, .. } = &mut self.connection;
        let now = state.now();
        let from = state.measured_from();
        let mut new = 0;
        let mut batch = CreditBatch { publisher: 0, messages: 0 };
        while let Some(frame) = input.next()? {
            match frame {
                Frame::Publish { qos, id, payload } => {
                    let stamp =
                        Stamp::read(payload).context("received a message without a benchmark header")?;
                    if self.tally.record(stamp) == Delivery::New {
                        new += 1;
                        if stamp.sent >= from {
                            self.latencies.push(micros(now.saturating_sub(stamp.sent)));
                        }
                        if self.credit {
                            batch.count(stamp.publisher, state);
                        }
                    }
                    match qos {
                        0 => {}
                        1 => Ack::Publish.write(output, id),
                        _ => Ack::Received.write(output, id),
                    }
                }
                Frame::Ack(Ack::Release, id) => Ack::Complete.write(output, id),
                Frame::Other(Packet::PingResp) => self.has_pingresp = true,
                Frame::Other(packet @ Packet::SubAck(_)) => check_suback(&packet)?,
                other => bail!("a subscriber received an unexpected packet: {other:?}"),
            }
        }
        batch.flush(state);
        state.delivered(new, now, &self.latencies);
        self.latencies.clear();
        Ok(())
    }
}

/// Consecutive messages from one publisher, which are credited together.
struct CreditBatch {
    publisher: u32,
    messages: u64,
}

impl CreditBatch {
    fn count(&mut self, publisher: u32, state: &RunState) {
        if publisher != self.publisher {
            self.flush(state);
            self.publisher = publisher;
        }
        self.messages += 1;
    }

    fn flush(&mut self, state: &RunState) {
        if self.messages > 0 {
            state.credit(self.publisher, self.messages);
            self.messages = 0;
        }
    }
}

/// Converts a latency to the unit of the histograms.
pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
