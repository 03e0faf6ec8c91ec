//! Runs two Apache Kafka brokers on loopback ports. Broker 1 is also the controller, so broker 2 can be killed.
//!
//! Start at [`Kafka::start`].

use std::collections::BTreeMap;
use std::fs::{self, File};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::time::timeout;
use zwerm_harness::{Certificates, PortBlock, Signal, send_signal};

use crate::connectors::harness::{CONNECTOR_DEADLINE, installed_broker};

/// The password of the user `zwerm`, for all SASL mechanisms.
pub(super) const PASSWORD: &str = "kafka-s3cret-91c2";
const CLUSTER_ID: &str = "MkU3OEVBNTcwNTJENDM2Qk";

/// A listener that each broker has.
#[derive(Debug, Clone, Copy)]
pub(super) enum Listener {
    Plain,
    /// SASL over TLS.
    Sasl,
    /// TLS with a client certificate.
    Mutual,
}

/// A record as Kafka's consumer sees it.
#[derive(Debug, Deserialize)]
pub(super) struct Record {
    pub(super) topic: String,
    pub(super) key: String,
    pub(super) value: String,
    pub(super) headers: BTreeMap<String, String>,
    pub(super) partition: u32,
    /// The partition that Kafka's own hash function selects for the key.
    pub(super) default_partition: u32,
    /// The broker that now leads the partition.
    pub(super) leader: u32,
    /// The number of the leadership in which the record was written.
    pub(super) leader_epoch: u32,
}

/// A cluster with the topics that `KafkaTool.java` creates. Dropping it kills the brokers.
pub(super) struct Kafka {
    pub(super) certificates: Certificates,
    brokers: Vec<Child>,
    ports: PortBlock,
    directory: TempDir,
}

impl Kafka {
    pub(super) async fn start() -> Result<Self> {
        let directory = TempDir::with_prefix("zwerm-kafka-")?;
        let certificates = Certificates::generate(directory.path())?;
        let (certificate, key) = certificates.server();
        fs::write(directory.path().join("identity.pem"), [fs::read(key)?, fs::read(certificate)?].concat())?;
        let mut kafka = Self { certificates, brokers: Vec::new(), ports: PortBlock::reserve()?, directory };
        for broker in [1, 2] {
            let file = format!("{broker}.properties");
            fs::write(kafka.directory.path().join(&file), kafka.properties(broker))?;
            kafka.run(&["kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c", &file]).await?;
            let log = File::create(kafka.directory.path().join(format!("{broker}.log")))?;
            let child =
                kafka.java()?.args(["kafka.Kafka", &file]).stdout(log.try_clone()?).stderr(log).spawn()?;
            kafka.brokers.push(child);
        }
        let log = || fs::read_to_string(kafka.directory.path().join("1.log")).unwrap_or_default();
        kafka
            .run(&["KafkaTool", &kafka.address(1, Listener::Plain), "create", PASSWORD])
            .await
            .with_context(log)?;
        Ok(kafka)
    }

    pub(super) fn address(&self, broker: u16, listener: Listener) -> String {
        format!("127.0.0.1:{}", self.ports.port(3 * broker + listener as u16))
    }

    /// Sends a signal to broker 2.
    pub(super) fn signal_second_broker(&self, signal: Signal) -> Result<()> {
        send_signal(self.brokers[1].id().context("the broker has exited")?, signal)
    }

    /// Returns all records, in the order of each partition.
    pub(super) async fn records(&self) -> Result<Vec<Record>> {
        let lines = self.run(&["KafkaTool", &self.address(1, Listener::Plain), "read"]).await?;
        lines.lines().map(|line| Ok(serde_json::from_str(line)?)).collect()
    }

    fn properties(&self, broker: u16) -> String {
        let controller = format!("127.0.0.1:{}", self.ports.port(0));
        let [plain, sasl, mutual] = [Listener::Plain, Listener::Sasl, Listener::Mutual]
            .map(|listener| self.address(broker, listener));
        let (roles, own_listener) = if broker == 1 {
            ("broker,controller", format!(",CONTROLLER://{controller}"))
        } else {
            ("broker", String::new())
        };
        let security = "org.apache.kafka.common.security";
        format!(
            "process.roles={roles}
             node.id={broker}
             log.dirs=data-{broker}
             controller.quorum.voters=1@{controller}
             controller.listener.names=CONTROLLER
             listeners=PLAINTEXT://{plain},SASL_SSL://{sasl},SSL://{mutual}{own_listener}
             listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,SSL:SSL,CONTROLLER:PLAINTEXT
             initial.broker.registration.timeout.ms=170000
             num.network.threads=1
             num.io.threads=2
             log.cleaner.dedupe.buffer.size=2097152
             ssl.keystore.type=PEM
             ssl.keystore.location=identity.pem
             ssl.truststore.type=PEM
             ssl.truststore.location=ca.pem
             listener.name.ssl.ssl.client.auth=required
             sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512
             listener.name.sasl_ssl.plain.sasl.jaas.config={security}.plain.PlainLoginModule required \
                 user_zwerm=\"{PASSWORD}\";
             listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config={security}.scram.ScramLoginModule required;
             listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config={security}.scram.ScramLoginModule required;"
        )
    }

    /// Returns a command for a JVM that uses little CPU time and memory.
    fn java(&self) -> Result<Command> {
        let installed = installed_broker("kafka")?;
        let mut command = Command::new("java");
        command.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-Xmx300m"]);
        command.args(["-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp"]);
        command.arg(format!("{0}/classes:{0}/lib/*", installed.display()));
        command.current_dir(self.directory.path()).kill_on_drop(true);
        Ok(command)
    }

    async fn run(&self, arguments: &[&str]) -> Result<String> {
        let output = timeout(CONNECTOR_DEADLINE, self.java()?.args(arguments).output())
            .await
            .context("Java timed out")??;
        ensure!(output.status.success(), "{arguments:?} failed: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }
}
