//! Runs up to three Apache Kafka brokers on loopback ports. Broker 1 is also the controller, so the others can be killed.
//!
//! Start at [`Kafka::start`].

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::process::Stdio;

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::Mutex;
use tokio::time::timeout;
use zwerm_harness::{Certificates, PortBlock, Signal, send_signal};

use crate::connectors::harness::{CONNECTOR_DEADLINE, Relay, installed_broker};

/// The password of the user `zwerm`, for all SASL mechanisms.
pub(super) const PASSWORD: &str = "kafka-s3cret-91c2";
const CLUSTER_ID: &str = "MkU3OEVBNTcwNTJENDM2Qk";
/// The index of the port behind the relay.
const RELAYED_PORT: u16 = 1;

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
    /// The key, or else the MQTT topic.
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

/// A cluster that creates topics on demand, as Kafka does by default. Dropping it kills the brokers.
pub(super) struct Kafka {
    pub(super) certificates: Certificates,
    /// The advertised address of a listener of broker 1, which has SASL PLAIN without TLS.
    pub(super) relay: Relay,
    brokers: Vec<Child>,
    /// `KafkaTool.java`, which keeps running because a JVM is slow to start.
    tool: Mutex<Option<Child>>,
    ports: PortBlock,
    directory: TempDir,
}

impl Kafka {
    pub(super) async fn start(brokers: u16) -> Result<Self> {
        let directory = TempDir::with_prefix("zwerm-kafka-")?;
        let certificates = Certificates::generate(directory.path())?;
        let (certificate, key) = certificates.server();
        fs::write(directory.path().join("identity.pem"), [fs::read(key)?, fs::read(certificate)?].concat())?;
        let ports = PortBlock::reserve()?;
        let relay = Relay::start((Ipv4Addr::LOCALHOST, ports.port(RELAYED_PORT)).into()).await?;
        let mut kafka =
            Self { certificates, relay, brokers: Vec::new(), tool: Mutex::default(), ports, directory };
        for broker in 1..=brokers {
            let file = format!("{broker}.properties");
            fs::write(kafka.directory.path().join(&file), kafka.properties(broker))?;
            kafka.run(&["kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c", &file]).await?;
            let log = File::create(kafka.directory.path().join(format!("{broker}.log")))?;
            let child =
                kafka.java()?.args(["kafka.Kafka", &file]).stdout(log.try_clone()?).stderr(log).spawn()?;
            kafka.brokers.push(child);
        }
        let mut tool = kafka.java()?;
        tool.args(["KafkaTool", &kafka.address(1, Listener::Plain)]);
        kafka.tool = Mutex::new(Some(tool.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?));
        let log = || fs::read_to_string(kafka.directory.path().join("1.log")).unwrap_or_default();
        kafka.command(&format!("await-brokers {brokers}")).await.with_context(log)?;
        Ok(kafka)
    }

    pub(super) fn address(&self, broker: u16, listener: Listener) -> String {
        format!("127.0.0.1:{}", self.ports.port(3 * broker + listener as u16))
    }

    /// Sends a signal to a broker.
    pub(super) fn signal(&self, broker: usize, signal: Signal) -> Result<()> {
        send_signal(self.brokers[broker - 1].id().context("the broker has exited")?, signal)
    }

    /// Runs a command of `KafkaTool.java` that changes something.
    pub(super) async fn command(&self, command: &str) -> Result<()> {
        self.query(command).await
    }

    /// Runs a command of `KafkaTool.java`, and returns its result.
    pub(super) async fn query<T: DeserializeOwned>(&self, command: &str) -> Result<T> {
        let mut tool = self.tool.lock().await;
        let Some(Child { stdin: Some(input), stdout: Some(output), .. }) = &mut *tool else {
            bail!("the tool is not running");
        };
        input.write_all(format!("{command}\n").as_bytes()).await?;
        let mut line = String::new();
        timeout(CONNECTOR_DEADLINE, BufReader::new(output).read_line(&mut line)).await??;
        serde_json::from_str(&line).with_context(|| format!("{command:?} failed"))
    }

    /// Returns the records of the topics that have this prefix, in the order of each partition.
    pub(super) async fn records(&self, prefix: &str) -> Result<Vec<Record>> {
        self.query(&format!("read {prefix}")).await
    }

    /// Returns the file in which broker 1 keeps the first batches of a topic's first partition.
    pub(super) fn first_segment(&self, topic: &str) -> Result<Vec<u8>> {
        Ok(fs::read(self.directory.path().join(format!("data-1/{topic}-0/{:020}.log", 0)))?)
    }

    fn properties(&self, broker: u16) -> String {
        let controller = format!("127.0.0.1:{}", self.ports.port(0));
        let [plain, sasl, mutual] = [Listener::Plain, Listener::Sasl, Listener::Mutual]
            .map(|listener| self.address(broker, listener));
        let mut roles = "broker";
        let mut listeners = format!("PLAINTEXT://{plain},SASL_SSL://{sasl},SSL://{mutual}");
        let mut advertised = listeners.clone();
        if broker == 1 {
            roles = "broker,controller";
            listeners +=
                &format!(",CONTROLLER://{controller},RELAYED://127.0.0.1:{}", self.ports.port(RELAYED_PORT));
            advertised += &format!(",RELAYED://{}", self.relay.address());
        }
        let security = "org.apache.kafka.common.security";
        format!(
            "process.roles={roles}
             node.id={broker}
             log.dirs=data-{broker}
             controller.quorum.voters=1@{controller}
             controller.listener.names=CONTROLLER
             listeners={listeners}
             advertised.listeners={advertised}
             listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,SSL:SSL,CONTROLLER:PLAINTEXT,\
                 RELAYED:SASL_PLAINTEXT
             authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
             allow.everyone.if.no.acl.found=true
             super.users=User:ANONYMOUS
             quota.window.num=2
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
             listener.name.relayed.sasl.enabled.mechanisms=PLAIN
             listener.name.relayed.plain.sasl.jaas.config={security}.plain.PlainLoginModule required \
                 user_zwerm=\"{PASSWORD}\";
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

    async fn run(&self, arguments: &[&str]) -> Result<()> {
        let output = timeout(CONNECTOR_DEADLINE, self.java()?.args(arguments).output())
            .await
            .context("Java timed out")??;
        ensure!(output.status.success(), "{arguments:?} failed: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }
}
