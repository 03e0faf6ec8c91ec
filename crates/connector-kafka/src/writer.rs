//! Writes one round at a time through one client, and watches a round that takes long.
//!
//! A broker recognizes a repeated batch only while the library retries it by itself. A slow round therefore stays in flight
//! while its delay is reported, and is never sent again. Start at [`Writer::finish_round`].

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use krafka::KrafkaError;
use krafka::admin::PartitionDescription;
use krafka::error::ErrorCode;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use zwerm_connector::{Context, Failure, FailureKind, Rejection, SendError};

use crate::client::Client;
use crate::errors;
use crate::record::Outgoing;
use crate::round::{Refusal, Round};
use crate::settings::Settings;
use crate::topics::Topics;

/// The seconds between the checks on a round. After the last, it is reported as slow.
const CHECK_INTERVALS_S: [u64; 4] = [2, 4, 8, 16];

/// Whether a writer can start another round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Condition {
    Usable,
    /// Its producer has failed, or has outdated metadata.
    Stale,
    /// The broker gave it a producer ID, but refuses its records.
    IdempotenceRefused,
}

struct InFlight {
    round: Arc<Round>,
    task: JoinHandle<Vec<Refusal>>,
    /// The client's count of retries when the round began.
    earlier_retries: u64,
}

/// A client, and what it is writing.
pub(crate) struct Writer<'a> {
    pub(crate) condition: Condition,
    settings: &'a Settings,
    client: Client,
    topics: Topics,
    in_flight: Option<InFlight>,
}

impl<'a> Writer<'a> {
    pub(crate) async fn connect(
        settings: &'a Settings,
        context: &Context,
        wants_idempotence: bool,
    ) -> Result<Self, Failure> {
        let client = Client::connect(settings, context, wants_idempotence).await.map_err(|mut failure| {
            // A listener closes the connection without an explanation if the client speaks the wrong protocol.
            if failure.kind == FailureKind::Temporary {
                failure.message +=
                    "; if the brokers are running, check that tls and sasl match their listener";
            }
            failure
        })?;
        let mut writer = Self {
            condition: Condition::Usable,
            settings,
            client,
            topics: Topics::default(),
            in_flight: None,
        };
        if settings.topic.is_constant() {
            let topic = settings.topic.prefix();
            writer.describe_topics(vec![topic]).await?;
            writer
                .topics
                .partitions(topic)
                .ok_or_else(|| Failure::configuration(errors::unknown_topic(topic)))?;
        }
        Ok(writer)
    }

    pub(crate) fn is_idempotent(&self) -> bool {
        self.client.is_idempotent()
    }

    pub(crate) fn is_writing(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Starts writing the first of these records, unless the writer turns out to be stale.
    pub(crate) async fn start_round(&mut self, records: &[&Arc<Outgoing>]) -> Result<(), SendError> {
        debug_assert!(!self.is_writing());
        let Some(first) = records.first() else { return Ok(()) };
        if self.topics.is_outdated_for(first) {
            self.describe_topics(records.iter().map(|outgoing| outgoing.topic()).collect()).await?;
        }
        if self.condition != Condition::Usable {
            return Ok(());
        }
        let round = Arc::new(Round::plan(records, &self.topics));
        if round.batches.is_empty() {
            return Err(self.unavailable(first.topic()));
        }
        let earlier_retries = self.client.retries();
        self.in_flight =
            Some(InFlight { task: self.client.start(Arc::clone(&round)), round, earlier_retries });
        Ok(())
    }

    /// Waits for the round in flight, if there is one. The records show whether they were stored. After an error, the
    /// round may still be in flight.
    pub(crate) async fn finish_round(&mut self) -> Result<(), SendError> {
        for seconds in CHECK_INTERVALS_S {
            let Some(in_flight) = &mut self.in_flight else { break };
            let round = Arc::clone(&in_flight.round);
            let retries = self.client.retries();
            if let Ok(refusals) = timeout(Duration::from_secs(seconds), &mut in_flight.task).await {
                let may_be_split = self.client.retries() > in_flight.earlier_retries;
                self.in_flight = None;
                self.learn_sizes(&round, may_be_split);
                return self.conclude(&round, &refusals.map_err(errors::from_thread)?);
            }
            self.check(&round, self.client.retries() > retries).await?;
        }
        if !self.is_writing() {
            return Ok(());
        }
        Err(SendError::TimedOut(Failure::temporary(format!(
            "Kafka has not acknowledged the records within {} s; a broker is slow, or a quota delays them",
            CHECK_INTERVALS_S.iter().sum::<u64>()
        ))))
    }

    /// Reads the metadata of these topics, and of those that are in use.
    async fn describe_topics(&mut self, wanted: Vec<&str>) -> Result<(), Failure> {
        let requested = Instant::now();
        let names: HashSet<_> = wanted.into_iter().chain(self.topics.known()).map(str::to_owned).collect();
        let list = self.client.describe_topics(names.iter().cloned().collect()).await?;
        if self.topics.update(list, names, requested) {
            self.condition = Condition::Stale;
        }
        Ok(())
    }

    fn unavailable(&self, topic: &str) -> SendError {
        if self.topics.partitions(topic).is_some() {
            Failure::temporary(format!("the Kafka topic {topic} has no partition yet")).into()
        } else if self.settings.topic.is_constant() {
            Failure::configuration(errors::unknown_topic(topic)).into()
        } else {
            SendError::Denied(Rejection::new("unknown_topic", errors::unknown_topic(topic)))
        }
    }

    /// Looks for the cause of a delay, which the library does not disclose. Abandons the round if a partition is gone.
    async fn check(&mut self, round: &Round, is_retrying: bool) -> Result<(), Failure> {
        self.describe_topics(Vec::new()).await?;
        let waiting = round.batches.iter().filter(|batch| !batch.is_stored());
        let partitions: Option<Vec<_>> = waiting
            .map(|batch| Some((&*batch.topic, self.topics.partitions(&batch.topic)?.get(batch.partition)?)))
            .collect();
        let Some(partitions) = partitions else {
            self.condition = Condition::Stale;
            self.in_flight = None;
            return Ok(());
        };
        if let Some((topic, PartitionDescription { partition, .. })) =
            partitions.iter().find(|(_, info)| info.leader.is_none())
        {
            // Once the library has waited for a leader, it wakes every millisecond for as long as the producer exists.
            self.condition = Condition::Stale;
            return Err(Failure::temporary(format!(
                "partition {partition} of the Kafka topic {topic} has no leader"
            )));
        }
        match partitions.first() {
            Some((topic, partition)) if is_retrying => Err(self.describe_retries(topic, partition)),
            _ => Ok(()),
        }
    }

    fn describe_retries(&self, topic: &str, info: &PartitionDescription) -> Failure {
        let PartitionDescription { partition, leader, isr, replicas, .. } = info;
        let leader = leader.unwrap_or(-1);
        let cause = self.client.take_connection_failure();
        let mut failure =
            cause.unwrap_or_else(|| Failure::temporary("check min.insync.replicas and the leader's log"));
        failure.message = format!(
            "failed to write to partition {partition} of the Kafka topic {topic}, which has the leader {leader} and {} of {} \
             replicas in sync; {failure}",
            isr.len(),
            replicas.len()
        );
        failure
    }

    fn learn_sizes(&mut self, round: &Round, may_be_split: bool) {
        for batch in &round.batches {
            if !batch.is_stored() {
                self.topics.forget_accepted(&batch.topic);
            } else if !may_be_split {
                self.topics.record_accepted(&batch.topic, batch.bytes());
            }
        }
    }

    /// Returns the first failure, or else the first rejection.
    fn conclude(&mut self, round: &Round, refusals: &[Refusal]) -> Result<(), SendError> {
        let mut rejection = None;
        for Refusal { topic, error } in refusals {
            let error = match error {
                KrafkaError::Broker { code: ErrorCode::UnsupportedForMessageFormat, .. }
                    if self.is_idempotent() =>
                {
                    self.condition = Condition::IdempotenceRefused;
                    return Ok(());
                }
                KrafkaError::Broker { code, .. } => {
                    errors::from_produce(*code, topic, !self.settings.topic.is_constant())
                }
                error => self.client.explain(error).into(),
            };
            if !error.is_rejection() {
                return Err(error);
            }
            if matches!(error, SendError::Denied(_)) {
                // Brokers learn of a revoked permission one by one. What another has just stored must not pass for a
                // successful probe, which would make the denial final.
                let batches = round.batches.iter().filter(|batch| batch.topic == *topic);
                batches.flat_map(|batch| &batch.records).for_each(|outgoing| outgoing.set_stored(false));
            }
            rejection.get_or_insert(error);
        }
        rejection.map_or(Ok(()), Err)
    }
}
