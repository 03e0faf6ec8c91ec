//! The connection churn scenario: clients repeatedly connect, subscribe, publish to themselves and disconnect.
//!
//! Each connection goes to the next node. Start at [`measure`].

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use tokio::time::{sleep, timeout};

use super::parallel::{CONNECT_CONCURRENCY, in_parallel};
use super::progress::Progress;
use super::run::Run;
use crate::arguments::{Churn, Common, time, to_qos};
use crate::connection::{Client, Connection};
use crate::packet::{Ack, Frame, Template};
use crate::report::{Phase, Report};
use crate::run_state::{RunState, Stage};
use crate::stamp::Stamp;
use crate::tally::{Tally, messages};

/// The payload size in bytes of the message that each client sends to itself.
const SIZE: u32 = Stamp::LENGTH as u32;

/// Runs the churn scenario.
///
/// # Errors
/// Fails if the broker rejects a client.
pub(super) async fn measure(arguments: &Churn, common: &Common) -> Result<Report> {
    let Churn { clients, qos, durable, messages: times, seconds, .. } = *arguments;
    let run = Run::prepare(common).await?;
    let state = Arc::new(RunState::new(clients, 1)?);
    let cpu = run.cpu()?;
    let stall_timeout = common.stall_timeout(qos);
    let started = state.now();
    state.measure();
    let running = in_parallel(clients, clients, |number| {
        let visitor = ChurnClient {
            run: run.clone(),
            state: Arc::clone(&state),
            number,
            qos,
            durable,
            times,
            stall_timeout,
        };
        visitor.run_cycles()
    });
    let seconds = time(seconds, "--seconds")?;
    let tallies = tokio::select! {
        tallies = running => tallies?,
        never = report_progress(&state, &run, times.is_none().then_some(seconds)) => never,
    };
    let time = state.now().saturating_sub(started);
    let cpu = run.cpu_since(cpu)?;
    let brokers = run.brokers()?;
    if durable {
        in_parallel(clients, CONNECT_CONCURRENCY, |number| {
            let address = run.endpoints.subscriber(number);
            let client = run.client("c", number);
            async move { Connection::open(address, &client).await?.close().await }
        })
        .await?;
    }
    Ok(Report {
        scenario: "churn",
        load: format!(
            "{clients} clients with {} sessions, QoS {qos}",
            if durable { "durable" } else { "transient" }
        ),
        messages: Some(messages(qos, SIZE, state.published(), state.expected(), &tallies, |publisher| {
            state.sent_by(publisher)
        })),
        phases: vec![Phase::new("visit", "visits", state.published(), time, cpu, &state.latency())],
        brokers,
        bytes_per_connection: None,
        joins: None,
        per_message: None,
        ordered: true,
    })
}

/// Prints progress, and ends the run once `after` has elapsed. It never returns.
async fn report_progress(state: &RunState, run: &Run, after: Option<Duration>) -> Vec<Tally> {
    let mut progress = Progress::new(run.quiet);
    loop {
        if after.is_some_and(|after| state.now() >= after) {
            state.enter(Stage::Finished);
        }
        progress.update(|| format!("{:.0} s: {} connections", state.now().as_secs_f64(), state.published()));
        sleep(Duration::from_millis(5)).await;
    }
}

struct ChurnClient {
    run: Run,
    state: Arc<RunState>,
    number: u32,
    qos: u8,
    durable: bool,
    times: Option<u64>,
    stall_timeout: Duration,
}

impl ChurnClient {
    async fn run_cycles(self) -> Result<Tally> {
        let mut tally = Tally::new(self.number, 1);
        let topic = self.run.topic(self.number);
        let template = Template::new(&topic, to_qos(self.qos), false, SIZE as usize)?;
        let client = Client { durable: self.durable, ..self.run.client("c", self.number) };
        let stages = self.state.stages();
        let mut sequence = 0;
        while *stages.borrow() == Stage::Publishing
            && self.times.is_none_or(|times| u64::from(sequence) < times)
        {
            let started = self.state.now();
            let address = self.run.endpoints.subscriber(self.number.wrapping_add(sequence));
            let mut connection = Connection::open(address, &client).await?;
            if !connection.session_present {
                connection.subscribe(&topic, to_qos(self.qos)).await?;
            }
            self.state.sent(self.number, u64::from(sequence) + 1);
            let stamp = Stamp { publisher: self.number, sequence, sent: started };
            template.write(&mut connection.output, 1, stamp);
            let churn = ChurnState::new(self.qos, sequence);
            // A timeout is not an error, because the missing message is reported as lost.
            if let Ok(result) = timeout(self.stall_timeout, churn.complete(&mut connection, &mut tally)).await
            {
                result.with_context(|| format!("connection {sequence} of client {} failed", self.number))?;
            }
            connection.close().await?;
            let now = self.state.now();
            let micros = u64::try_from(now.saturating_sub(started).as_micros()).unwrap_or(u64::MAX);
            self.state.delivered(1, now, &[micros]);
            sequence = sequence.saturating_add(1);
        }
        Ok(tally)
    }
}

/// The progress of one connection's round trip.
struct ChurnState {
    sequence: u32,
    /// Whether the final acknowledgment of the sent message has arrived.
    acknowledged: bool,
    /// Whether the message has been delivered back.
    received: bool,
    /// The number of received QoS 2 messages that await PUBREL.
    unreleased: u32,
}

impl ChurnState {
    fn new(qos: u8, sequence: u32) -> Self {
        Self { sequence, acknowledged: qos == 0, received: false, unreleased: 0 }
    }

    async fn complete(mut self, connection: &mut Connection, tally: &mut Tally) -> Result<()> {
        loop {
            let Connection { input, output, .. } = &mut *connection;
            while let Some(frame) = input.next()? {
                self.handle_frame(&frame, output, tally)?;
            }
            connection.try_flush()?;
            if self.acknowledged && self.received && self.unreleased == 0 && connection.is_flushed() {
                return Ok(());
            }
            connection.ready().await?;
            connection.try_read()?;
        }
    }

    fn handle_frame(&mut self, frame: &Frame<'_>, output: &mut Vec<u8>, tally: &mut Tally) -> Result<()> {
        match frame {
            Frame::Publish { qos, id, payload } => {
                let stamp = Stamp::read(payload).context("received a message without a benchmark header")?;
                tally.record(stamp);
                self.received |= stamp.sequence == self.sequence;
                match qos {
                    0 => {}
                    1 => Ack::Publish.write(output, *id),
                    _ => {
                        self.unreleased += 1;
                        Ack::Received.write(output, *id);
                    }
                }
            }
            Frame::Ack(Ack::Publish | Ack::Complete, _) => self.acknowledged = true,
            Frame::Ack(Ack::Received, id) => Ack::Release.write(output, *id),
            Frame::Ack(Ack::Release, id) => {
                self.unreleased = self.unreleased.saturating_sub(1);
                Ack::Complete.write(output, *id);
            }
            Frame::Other(other) => bail!("a client received an unexpected packet: {other:?}"),
        }
        Ok(())
    }
}
