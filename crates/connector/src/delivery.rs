//! Runs a [`Sink`], and tells bad messages from a bad destination (P16).
//!
//! A batch that is rejected, or that keeps failing, is halved until one message is left. That message is only a *suspect*,
//! because a destination with a missing partition or permission rejects every message. Later messages are therefore sent
//! one at a time, as probes, while the oldest is retried. A rejection is final once the destination has rejected a message,
//! stored a later one, and rejected the first again. Until then, the queue is held.
//!
//! A sink that can [sift](Sink::sift) a batch gathers the same evidence for all of its messages in one request. If it
//! rejects all of them, dry runs find the first later message that is worth a probe.
//!
//! If an outage ends just before a probe, the probe overtakes the suspects. It is then sent again after them, so that the
//! newest message still arrives last. Start at [`deliver`]. The states are in [`Suspicion`].

mod backlog;
mod destination;
mod suspicion;

use std::convert::Infallible;
use std::ops::Range;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use self::backlog::Backlog;
use self::destination::Destination;
use self::suspicion::{Evidence, Suspicion};
use crate::failure::{Failure, Rejection};
use crate::link::{Event, Link, Reporter};
use crate::sink::{Rejections, SendError, Sifting, Sink};

/// From this many rejected messages in a row, the destination is presumed to be at fault.
const MASS_REJECTION: usize = 10;
/// The pause between two rounds of probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The most probes in one round.
const MAX_PROBES: usize = 256;
/// How often a batch may time out or cause an internal error before it is halved.
const FAILURES_BEFORE_SPLITTING: u32 = 2;
/// For how long a timeout keeps batches small.
const TIMEOUT_MEMORY: Duration = Duration::from_secs(60);
/// How often a single message may cause an internal error before it is a suspect.
const FAILURES_BEFORE_PROBING: u32 = 5;

/// Delivers the link's messages to a sink, in order. It retries by itself, so that a batch keeps its contents, and returns
/// only when the link is closed or a rejected message stops the connector.
pub async fn deliver<S: Sink>(sink: S, link: Link) -> Failure {
    let Link { outbound, reporter, .. } = link;
    let mut delivery = Delivery {
        max_batch: sink.limits().messages,
        last_timeout: None,
        backlog: Backlog::new(outbound, reporter.clone()),
        destination: Destination::new(sink, reporter.clone()),
        reporter,
        failures: 0,
        rejected_in_a_row: 0,
        suspicion: Suspicion::Clear,
        retried_suspect: 0,
        expects_rejections: false,
    };
    let Err(failure) = delivery.run().await;
    failure
}

struct Delivery<S: Sink> {
    destination: Destination<S>,
    backlog: Backlog<S>,
    reporter: Reporter,
    /// The current limit on the messages in a batch.
    max_batch: usize,
    /// When the last request that timed out began and ended.
    last_timeout: Option<Range<Instant>>,
    /// The timeouts and internal errors since a message was last finished.
    failures: u32,
    /// The final rejections since a message was last stored.
    rejected_in_a_row: usize,
    suspicion: Suspicion,
    /// The index of the suspect that last served as a probe.
    retried_suspect: usize,
    /// Whether the last batch was sifted and had a bad message, so that the next probably has one too.
    expects_rejections: bool,
}

impl<S: Sink> Delivery<S> {
    async fn run(&mut self) -> Result<Infallible, Failure> {
        self.destination.connect().await?;
        self.destination.report_recovery().await?;
        loop {
            let confirmed = self.suspicion.confirmed();
            let max = if confirmed > 0 { confirmed.min(self.max_suspects()) } else { self.max_batch };
            let count = self.backlog.next_batch(&mut self.destination.sink, 0, max).await?;
            self.send_oldest(count).await?;
        }
    }

    fn record(&mut self, evidence: Evidence) {
        self.suspicion = self.suspicion.after(evidence);
        debug_assert!(self.suspicion.suspects() <= self.backlog.len(), "every suspect is in the backlog");
    }

    /// Returns how many suspects can be judged in one request.
    fn max_suspects(&self) -> usize {
        if self.expects_rejections { self.destination.sink.limits().messages } else { 1 }
    }

    /// Sends the `count` oldest messages until they are finished, or a different batch is needed.
    async fn send_oldest(&mut self, count: usize) -> Result<(), Failure> {
        loop {
            let started = Instant::now();
            let outcome = self.send(count).await;
            let is_final = self.suspicion.confirmed() > 0 || self.reporter.stops_on_rejection();
            let failure = match outcome {
                Ok(rejections) => {
                    if count >= self.max_batch && self.may_grow(started.elapsed()) {
                        self.max_batch = self.destination.sink.limits().messages.min(2 * count);
                    }
                    return self.finish_batch(count, rejections).await;
                }
                Err(error) if error.is_rejection() && count > 1 => {
                    self.max_batch = count / 2;
                    return Ok(());
                }
                Err(SendError::Rejected(rejection) | SendError::Denied(rejection)) if is_final => {
                    return self.finish_rejected(rejection).await;
                }
                Err(SendError::Unconvertible(rejection)) => return self.finish_rejected(rejection).await,
                Err(SendError::Rejected(rejection)) => return self.investigate(&rejection, true).await,
                Err(SendError::Denied(rejection)) => return self.investigate(&rejection, false).await,
                Err(SendError::Failed(failure)) => {
                    self.destination.reconnect_after(failure).await?;
                    continue;
                }
                // An internal error is weak evidence, so it never discards a message or pauses the connector.
                Err(SendError::Internal(failure)) if count == 1 && self.reporter.keeps_dead_letters() => {
                    return self.investigate_internal_error(failure).await;
                }
                Err(SendError::Internal(failure)) => failure,
                Err(SendError::TimedOut(failure)) => {
                    self.last_timeout = Some(started..Instant::now());
                    failure
                }
            };
            self.failures += 1;
            if count > 1 && self.failures >= FAILURES_BEFORE_SPLITTING {
                self.max_batch = count / 2;
                self.destination.backoff.reset();
                return self.destination.reconnect_after(failure).await;
            }
            self.destination.reconnect_after(failure).await?;
        }
    }

    async fn send(&mut self, count: usize) -> Result<Rejections, SendError> {
        let (sink, batch) = (&mut self.destination.sink, self.backlog.items(0..count));
        let mut may_sift = count > 1 && !self.reporter.stops_on_rejection();
        if may_sift && std::mem::take(&mut self.expects_rejections) {
            match sink.sift(batch, Sifting::Store).await {
                // The rows may depend on each other, and be acceptable together.
                Some(Err(error)) if error.is_rejection() => may_sift = false,
                Some(outcome) => return outcome,
                None => may_sift = false,
            }
        }
        match sink.send(batch).await {
            Err(error) if may_sift && error.is_rejection() => {
                sink.sift(batch, Sifting::Store).await.unwrap_or(Err(error))
            }
            outcome => outcome.map(|()| Vec::new()),
        }
    }

    /// Finishes a batch up to its last stored message. Nothing shows yet that those behind it are at fault.
    async fn finish_batch(&mut self, count: usize, mut rejections: Rejections) -> Result<(), Failure> {
        self.expects_rejections = !rejections.is_empty();
        if rejections.len() == count && count <= self.suspicion.confirmed() {
            for (_, rejection) in rejections {
                self.finish_rejected(rejection).await?;
            }
            return Ok(());
        }
        let mut end = count;
        while rejections.pop_if(|(index, _)| *index + 1 == end).is_some() {
            end -= 1;
        }
        if end == 0 {
            self.record(Evidence::Rejected(count));
            self.max_batch = 1;
            return Ok(());
        }
        let mut next = 0;
        for (index, rejection) in rejections {
            if index > next {
                self.finish_stored(index - next).await?;
            }
            self.finish_rejected(rejection).await?;
            next = index + 1;
        }
        self.finish_stored(end - next).await
    }

    /// Returns whether twice as large a batch as one that took `elapsed` is unlikely to time out.
    fn may_grow(&self, elapsed: Duration) -> bool {
        let recent = self.last_timeout.as_ref().filter(|request| request.end.elapsed() < TIMEOUT_MEMORY);
        recent.is_none_or(|request| 3 * elapsed < request.end - request.start)
    }

    async fn finish_stored(&mut self, count: usize) -> Result<(), Failure> {
        (self.failures, self.rejected_in_a_row) = (0, 0);
        self.record(Evidence::OldestStored);
        self.destination.report_recovery().await?;
        self.backlog.finish_delivered(count).await
    }

    async fn finish_rejected(&mut self, rejection: Rejection) -> Result<(), Failure> {
        self.failures = 0;
        self.rejected_in_a_row += 1;
        let is_next_stored = self.suspicion == Suspicion::Overtaken(1);
        self.record(Evidence::OldestRejected);
        self.destination.report_recovery().await?;
        self.backlog.finish_rejected(rejection).await?;
        if is_next_stored { self.finish_stored(1).await } else { Ok(()) }
    }

    /// Runs one round of probes after the oldest message was rejected alone.
    async fn investigate(&mut self, rejection: &Rejection, blames_contents: bool) -> Result<(), Failure> {
        match self.probe(self.suspicion.suspects().clamp(MASS_REJECTION, MAX_PROBES)).await? {
            Probed::Stored => return Ok(()),
            Probed::Failed(failure) => return self.destination.reconnect_after(failure).await,
            Probed::Nothing => {}
        }
        if self.rejected_in_a_row + self.suspicion.suspects() >= MASS_REJECTION {
            let problem = format!(
                "{MASS_REJECTION} or more messages in a row were all rejected ({rejection}); they stay queued until the \
                 destination accepts one"
            );
            self.destination.report_failure(Failure::configuration(problem)).await?;
            sleep(PROBE_INTERVAL).await;
        } else if self
            .backlog
            .extend(&mut self.destination.sink, Some(Instant::now() + PROBE_INTERVAL))
            .await?
        {
            // The new message is the next probe.
        } else if blames_contents {
            self.record(Evidence::Uncontested);
        } else {
            let problem = format!(
                "{rejection}; the message stays queued until the destination accepts it or a later one"
            );
            self.destination.report_failure(Failure::temporary(problem)).await?;
        }
        Ok(())
    }

    /// Retries the oldest message after it has caused an internal error alone, in the end with one probe per attempt.
    async fn investigate_internal_error(&mut self, failure: Failure) -> Result<(), Failure> {
        if self.suspicion.confirmed() > 0 {
            return self.finish_rejected(Rejection::new("internal_error", failure.message)).await;
        }
        self.max_batch = 1;
        self.failures += 1;
        if self.failures >= FAILURES_BEFORE_PROBING && self.probe(1).await? == Probed::Stored {
            return Ok(());
        }
        self.destination.reconnect_after(failure).await
    }

    /// Makes up to `max` requests with the messages that follow the suspects, and confirms the suspects if one is stored.
    async fn probe(&mut self, max: usize) -> Result<Probed, Failure> {
        self.max_batch = 1;
        self.record(Evidence::Rejected(1));
        for _ in 0..max {
            let sink = &mut self.destination.sink;
            let suspects = self.suspicion.suspects();
            if suspects == self.backlog.len() && !self.backlog.extend(sink, Some(Instant::now())).await? {
                return match self.probe_with_sample().await? {
                    Probed::Nothing if suspects > 1 => Ok(self.probe_with_suspect().await),
                    probed => Ok(probed),
                };
            }
            match self.count_rejected().await? {
                Ok(0) => {}
                Ok(count) => {
                    self.record(Evidence::Rejected(suspects + count));
                    continue;
                }
                Err(failure) => return Ok(Probed::Failed(failure)),
            }
            match self.probe_with(suspects).await {
                Probed::Nothing => self.record(Evidence::Rejected(suspects + 1)),
                probed => return Ok(probed),
            }
        }
        Ok(Probed::Nothing)
    }

    async fn probe_with(&mut self, index: usize) -> Probed {
        let probe = self.backlog.items(index..index + 1);
        self.destination.sink.forget_progress(&probe[0]);
        let probed = Probed::from(self.destination.sink.send(probe).await);
        if probed == Probed::Stored {
            self.record(Evidence::ProbeStored(index));
        }
        probed
    }

    /// Returns how many messages in a row a dry run rejects after the suspects. The inner error is the destination's.
    async fn count_rejected(&mut self) -> Result<Result<usize, Failure>, Failure> {
        let (start, max) = (self.suspicion.suspects(), self.max_suspects());
        let sink = &mut self.destination.sink;
        let count = self.backlog.next_batch(sink, start, max).await?;
        if count < 2 {
            return Ok(Ok(0));
        }
        Ok(match sink.sift(self.backlog.items(start..start + count), Sifting::DryRun).await {
            Some(Ok(rejections)) => {
                Ok(rejections.iter().zip(0..).take_while(|((index, _), place)| index == place).count())
            }
            Some(Err(SendError::TimedOut(failure) | SendError::Failed(failure))) => {
                self.expects_rejections = false;
                Err(failure)
            }
            _ => {
                self.expects_rejections = false;
                Ok(0)
            }
        })
    }

    /// Probes with each of the later suspects in turn, because an outage may have ended while the oldest is really bad.
    async fn probe_with_suspect(&mut self) -> Probed {
        self.retried_suspect = 1 + self.retried_suspect % (self.suspicion.suspects() - 1);
        self.probe_with(self.retried_suspect).await
    }

    /// Probes with a message from beyond those that the runtime offers.
    async fn probe_with_sample(&mut self) -> Result<Probed, Failure> {
        let sample = self.reporter.sample();
        self.reporter.report(Event::Blocked).await?;
        let sink = &mut self.destination.sink;
        let Some(Ok((item, _))) = sample.map(|sample| sink.prepare(&sample)) else {
            return Ok(Probed::Nothing);
        };
        let probed = Probed::from(sink.send(&[item]).await);
        if probed == Probed::Stored {
            self.record(Evidence::SampleStored);
        }
        Ok(probed)
    }
}

/// What probing has shown.
#[derive(Debug, PartialEq, Eq)]
enum Probed {
    /// The destination accepts a message.
    Stored,
    /// It has rejected the probes too, or there was none.
    Nothing,
    Failed(Failure),
}

impl From<Result<(), SendError>> for Probed {
    fn from(outcome: Result<(), SendError>) -> Self {
        match outcome {
            Ok(()) => Self::Stored,
            Err(
                SendError::Unconvertible(_)
                | SendError::Rejected(_)
                | SendError::Denied(_)
                | SendError::Internal(_),
            ) => Self::Nothing,
            Err(SendError::TimedOut(failure) | SendError::Failed(failure)) => Self::Failed(failure),
        }
    }
}
