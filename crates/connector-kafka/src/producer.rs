//! A connection to a Kafka cluster: the list of its topics, and a bounded cache of connections to partition leaders.
//!
//! Start at [`Producer::write`].

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use rskafka::BackoffConfig;
use rskafka::client::partition::{Compression, PartitionClient, UnknownTopicHandling};
use rskafka::client::{Client, ClientBuilder, Credentials, SaslConfig};
use tokio::time::{Instant, timeout};
use zwerm_connector::{Context, Failure, Secret, SendError};

use crate::errors;
use crate::record::Outgoing;
use crate::settings::{Mechanism, Settings};

const METADATA_TIMEOUT: Duration = Duration::from_secs(15);
/// A little more than the 30 s for which a leader waits for its replicas, so that its own error arrives first.
const PRODUCE_TIMEOUT: Duration = Duration::from_secs(35);
/// The largest response. It bounds the list of topics, which holds only what the brokers report.
const MAX_RESPONSE_BYTES: usize = 32 << 20;
/// The client library needs one connection for each partition. Beyond this number, the least recently used is closed.
const MAX_CONNECTIONS: usize = 256;
/// The number of partitions that are written at the same time.
pub(crate) const MAX_CONCURRENT_WRITES: usize = 32;
/// One or two quick retries by the library, which replace a connection that the broker has closed as idle.
const QUICK_RETRIES: BackoffConfig = BackoffConfig {
    init_backoff: Duration::from_millis(50),
    max_backoff: Duration::from_millis(100),
    base: 2.0,
    deadline: Some(Duration::from_millis(150)),
};

/// A topic and the number of one of its partitions.
pub(crate) type Partition<'a> = (&'a str, i32);

/// A connection to a cluster. Dropping it closes all sockets.
pub(crate) struct Producer<'a> {
    settings: &'a Settings,
    client: Client,
    /// It is kept in order to remove it from errors.
    password: Option<Secret>,
    /// The number of partitions of each topic that the template could name.
    topics: HashMap<String, u32>,
    /// When `topics` was requested.
    pub(crate) listed: Instant,
    /// The connections, each with the time of its last use.
    leaders: HashMap<(String, i32), (PartitionClient, Instant)>,
}

impl<'a> Producer<'a> {
    /// Connects through one bootstrap broker.
    pub(crate) async fn connect(
        settings: &'a Settings,
        context: &Context,
        broker: &str,
    ) -> Result<Self, Failure> {
        let mut builder = ClientBuilder::new(vec![broker.to_owned()])
            .client_id(format!("zwerm-{}", context.name))
            .max_message_size(MAX_RESPONSE_BYTES)
            .backoff_config(QUICK_RETRIES);
        if let Some(files) = &settings.tls {
            builder = builder.tls_config(Arc::new(files.load(&context.secrets).await?));
        }
        let mut password = None;
        if let Some(sasl) = &settings.sasl {
            let secret = password.insert(context.secrets.read(&sasl.password_file).await?);
            let credentials = Credentials::new(sasl.user.clone(), secret.text()?.to_owned());
            builder = builder.sasl_config(match sasl.mechanism {
                Mechanism::Plain => SaslConfig::Plain(credentials),
                Mechanism::ScramSha256 => SaslConfig::ScramSha256(credentials),
                Mechanism::ScramSha512 => SaslConfig::ScramSha512(credentials),
            });
        }
        let client = limited(METADATA_TIMEOUT, builder.build()).await?;
        let client = client.map_err(|error| errors::failure(&error, password.as_ref()))?;
        let topics = HashMap::new();
        let leaders = HashMap::new();
        let mut producer = Self { settings, client, password, topics, listed: Instant::now(), leaders };
        producer.list_topics().await?;
        Ok(producer)
    }

    /// Asks for all topics, because asking for one by name can create it, and publishers must not be able to do that.
    pub(crate) async fn list_topics(&mut self) -> Result<(), Failure> {
        self.listed = Instant::now();
        let topics = limited(METADATA_TIMEOUT, self.client.list_topics()).await?;
        let topics = topics.map_err(|error| errors::failure(&error, self.password.as_ref()))?;
        self.topics = topics
            .into_iter()
            .filter(|topic| topic.name.starts_with(self.settings.topic.prefix()))
            .map(|topic| (topic.name, topic.partitions.len() as u32))
            .collect();
        Ok(())
    }

    /// Returns the number of partitions of a topic, which is 0 while it is being created, or `None` if it is unknown.
    pub(crate) fn partitions(&self, topic: &str) -> Option<u32> {
        self.topics.get(topic).copied()
    }

    /// Writes to several partitions at once, and returns the errors. Each partition stores all of its records or none.
    pub(crate) async fn write(&mut self, groups: &[(Partition<'_>, Vec<&Outgoing>)]) -> Vec<SendError> {
        let cached: Vec<_> = groups
            .iter()
            .map(|((topic, number), _)| self.leaders.remove(&((*topic).to_owned(), *number)))
            .collect();
        while self.leaders.len() + groups.len() > MAX_CONNECTIONS {
            let oldest = self.leaders.iter().min_by_key(|(_, (_, used))| *used);
            let Some(key) = oldest.map(|(key, _)| key.clone()) else { break };
            self.leaders.remove(&key);
        }
        let mut writes = Vec::new();
        for ((partition, records), cached) in groups.iter().zip(cached) {
            writes.push(limited(
                PRODUCE_TIMEOUT,
                self.produce(*partition, cached.map(|(leader, _)| leader), records),
            ));
        }
        let mut errors = Vec::new();
        for result in join_all(writes).await {
            let (leader, error) = result.unwrap_or_else(|failure| (None, Some(failure.into())));
            if let Some(leader) = leader {
                self.leaders
                    .insert((leader.topic().to_owned(), leader.partition()), (leader, Instant::now()));
            }
            errors.extend(error);
        }
        errors
    }

    /// Returns the connection too, which remains usable after a rejection.
    async fn produce(
        &self,
        (topic, number): Partition<'_>,
        cached: Option<PartitionClient>,
        records: &[&Outgoing],
    ) -> (Option<PartitionClient>, Option<SendError>) {
        let is_rendered = !self.settings.topic.is_constant();
        let convert = |error| errors::from_produce(&error, topic, is_rendered, self.password.as_ref());
        let leader = match cached {
            Some(leader) => leader,
            None => match self.client.partition_client(topic, number, UnknownTopicHandling::Error).await {
                Ok(leader) => leader,
                Err(error) => return (None, Some(convert(error))),
            },
        };
        let copies = records.iter().map(|outgoing| outgoing.record.clone()).collect();
        // The library always asks for the acknowledgement of all in-sync replicas.
        let result = leader.produce(copies, Compression::NoCompression).await;
        for outgoing in records {
            outgoing.is_written.store(result.is_ok(), Ordering::Relaxed);
        }
        (Some(leader), result.err().map(convert))
    }
}

async fn limited<T>(limit: Duration, operation: impl Future<Output = T>) -> Result<T, Failure> {
    let expired = |_| Failure::temporary(format!("Kafka did not respond within {} s", limit.as_secs()));
    timeout(limit, operation).await.map_err(expired)
}
