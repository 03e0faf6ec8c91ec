//! Configures the client library, and calls it on its thread. Start at [`Client::connect`].

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use krafka::admin::{DescribeTopicsOptions, PartitionDescription};
use krafka::auth::AuthConfig;
use krafka::error::ErrorCode;
use krafka::producer::{Acks, Producer};
use krafka::{Compression, Kafka, KafkaBuilder, KrafkaError};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use zwerm_connector::{Context, Failure, Secret};

use crate::errors;
use crate::relay::{CONNECT_TIMEOUT, Relay};
use crate::round::{Refusal, Round};
use crate::settings::{MAX_RECORD_BYTES, Mechanism, Sasl, Settings};
use crate::thread::ClientThread;

/// The limit for connecting, and for describing topics.
const CALL_TIMEOUT: Duration = Duration::from_secs(25);
/// How long to wait for a producer ID before writing without one. It outlasts one broker that does not respond.
const PRODUCER_ID_TIMEOUT: Duration = Duration::from_secs(15);
/// For how long records are retried with their sequence numbers. It exceeds the five minutes that a quota can delay them.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(600);
/// The largest response. The library reads the metadata of all topics when it connects.
const MAX_RESPONSE_BYTES: usize = 32 << 20;
/// The sink forms the batches and flushes them, so the library's own limits are set out of reach.
const MAX_REQUEST_BYTES: usize = MAX_RECORD_BYTES + (16 << 20);
const LINGER: Duration = Duration::from_secs(60);

/// The connections to a cluster. Dropping it closes them, and abandons the records in flight.
pub(crate) struct Client {
    caller: Caller,
    handles: Arc<Handles>,
}

impl Client {
    /// Connects. The producer is idempotent if that is wanted and the cluster allows it.
    pub(crate) async fn connect(
        settings: &Settings,
        context: &Context,
        wants_idempotence: bool,
    ) -> Result<Self, Failure> {
        let mut tls = None;
        if let Some(files) = &settings.tls {
            tls = Some(files.load(&context.secrets).await?);
        }
        let mut password = None;
        let mut security = AuthConfig::plaintext();
        if let Some(sasl) = &settings.sasl {
            let secret = password.insert(context.secrets.read(&sasl.password_file).await?);
            security = authentication(sasl, secret.text()?);
        }
        let thread = ClientThread::start().await.map_err(errors::from_thread)?;
        let relay = Arc::new(Relay::new(tls, settings.sasl.is_some()));
        let caller = Caller { thread, relay: Arc::clone(&relay), password };
        let proxy = caller.call(async { Ok(relay.listen().await?) }).await?;
        let builder = || {
            Kafka::builder(settings.brokers.join(","))
                .client_id(format!("zwerm-{}", context.name))
                .security(security.clone())
                .proxy(proxy.clone())
                // The relay times out first, because its error names the broker.
                .connect_timeout(CONNECT_TIMEOUT + Duration::from_secs(1))
                .max_response_size(MAX_RESPONSE_BYTES)
                .metadata_topic_cache_ttl(None)
                .allow_auto_create_topics(false)
        };
        let handles = Handles::connect(builder(), builder(), settings.compression.into(), wants_idempotence);
        Ok(Self { handles: Arc::new(caller.call(handles).await?), caller })
    }

    pub(crate) fn is_idempotent(&self) -> bool {
        self.handles.is_idempotent
    }

    /// Returns how often the library has repeated or split a batch.
    pub(crate) fn retries(&self) -> u64 {
        self.handles.producer.metrics().producer.retries
    }

    /// Returns the partitions of those topics that exist and that the user may see.
    pub(crate) async fn describe_topics(
        &self,
        names: Vec<String>,
    ) -> Result<HashMap<String, Vec<PartitionDescription>>, Failure> {
        self.caller.call(Arc::clone(&self.handles).describe_topics(names)).await
    }

    /// Starts writing a round, which continues while nobody waits for it.
    pub(crate) fn start(&self, round: Arc<Round>) -> JoinHandle<Vec<Refusal>> {
        // An earlier failure would not explain what happens to this round.
        self.take_connection_failure();
        let handles = Arc::clone(&self.handles);
        self.caller.thread.spawn(async move { round.write(&handles.producer).await })
    }

    /// Returns why a connection to some broker has recently failed.
    pub(crate) fn take_connection_failure(&self) -> Option<Failure> {
        self.caller.relay.take_failure()
    }

    /// Converts an error that no record is to blame for.
    pub(crate) fn explain(&self, error: &KrafkaError) -> Failure {
        self.caller.explain(error)
    }
}

fn authentication(sasl: &Sasl, password: &str) -> AuthConfig {
    match sasl.mechanism {
        Mechanism::Plain => AuthConfig::sasl_plain(&sasl.user, password),
        Mechanism::ScramSha256 => AuthConfig::sasl_scram_sha256(&sasl.user, password),
        Mechanism::ScramSha512 => AuthConfig::sasl_scram_sha512(&sasl.user, password),
    }
}

/// Runs the library's operations with a timeout, and explains their errors.
struct Caller {
    thread: ClientThread,
    relay: Arc<Relay>,
    /// It is kept in order to remove it from errors.
    password: Option<Secret>,
}

impl Caller {
    async fn call<T: Send + 'static>(
        &self,
        operation: impl Future<Output = krafka::Result<T>> + Send + 'static,
    ) -> Result<T, Failure> {
        let mut task = self.thread.spawn(operation);
        let Ok(result) = timeout(CALL_TIMEOUT, &mut task).await else {
            task.abort();
            let silence = format!("Kafka did not respond within {} s", CALL_TIMEOUT.as_secs());
            return Err(self.relay.take_failure().unwrap_or_else(|| Failure::temporary(silence)));
        };
        result.map_err(errors::from_thread)?.map_err(|error| self.explain(&error))
    }

    fn explain(&self, error: &KrafkaError) -> Failure {
        let cause = self.relay.take_failure().filter(|_| matches!(error, KrafkaError::Network(_)));
        cause.unwrap_or_else(|| errors::failure(error, self.password.as_ref()))
    }
}

/// The library's objects.
struct Handles {
    producer: Producer,
    is_idempotent: bool,
    /// It has its own connections, because a broker does not read from one that has exceeded a quota.
    metadata: Kafka,
}

impl Handles {
    async fn connect(
        records: KafkaBuilder,
        metadata: KafkaBuilder,
        compression: Compression,
        wants_idempotence: bool,
    ) -> krafka::Result<Self> {
        let (records, metadata) = tokio::try_join!(records.connect(), metadata.connect())?;
        let build = |is_idempotent| {
            records
                .producer()
                .acks(Acks::All)
                .idempotent(is_idempotent)
                .compression(compression)
                .linger(LINGER)
                .batch_size(MAX_REQUEST_BYTES)
                .buffer_memory(MAX_REQUEST_BYTES)
                .max_request_size(MAX_REQUEST_BYTES)
                .delivery_timeout(DELIVERY_TIMEOUT)
                .metrics_push(false)
                .build()
        };
        let (producer, is_idempotent) = match timeout(PRODUCER_ID_TIMEOUT, build(wants_idempotence)).await {
            // The user lacks the permission IdempotentWrite, or the cluster issues no producer IDs.
            Ok(Err(KrafkaError::Broker { .. } | KrafkaError::Protocol { .. })) | Err(_) => {
                (build(false).await?, false)
            }
            Ok(producer) => (producer?, wants_idempotence),
        };
        Ok(Self { producer, is_idempotent, metadata })
    }

    async fn describe_topics(
        self: Arc<Self>,
        names: Vec<String>,
    ) -> krafka::Result<HashMap<String, Vec<PartitionDescription>>> {
        let mut topics = HashMap::new();
        for (name, result) in
            self.metadata.admin().describe_topics(names, DescribeTopicsOptions::default()).await?
        {
            match result {
                Ok(topic) => drop(topics.insert(name, topic.partitions)),
                Err(KrafkaError::Broker {
                    code:
                        ErrorCode::UnknownTopicOrPartition
                        | ErrorCode::TopicAuthorizationFailed
                        | ErrorCode::InvalidTopic,
                    ..
                }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(topics)
    }
}
