//! How each broker is started, and what can be expected of it.

use std::fs;
use std::path::Path;

use anyhow::Result;
use tokio::process::Command;
use zwerm_harness::{PortBlock, Signal, mosquitto_installation};

use super::remote::Launch;
use crate::connectors::harness::installed_broker;

/// The password of the user `bridge`, which the examples read from the secret file `bridge-password`.
pub(crate) const PASSWORD: &str = "correct-horse-battery";

/// A broker that the bridge is tested against.
pub(super) struct System {
    /// The name of its connector in the guide.
    pub(super) name: &'static str,
    pub(super) configure: fn(&Path, &PortBlock) -> Result<Launch>,
    /// The harshest signal after which it still has all that it acknowledged, or `None` if it stores nothing on disk.
    pub(super) survives: Option<Signal>,
    pub(super) resumption: Resumption,
}

/// How a broker delivers its queue to a subscriber that reconnects.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Resumption {
    /// The queue comes first, as MQTT requires.
    InOrder,
    /// New messages overtake the queue, so the broker's publisher must be idle until the queue is empty.
    Overtaking,
    /// The queue comes first, but messages that are in flight together are reordered, so subscribers allow only one.
    OneAtATime,
}

/// Mosquitto writes its database at intervals and when it stops, and not before it acknowledges a message.
pub(super) const MOSQUITTO: System = System {
    name: "mosquitto",
    configure: |directory, ports| mosquitto(directory, ports, "persistence true"),
    survives: Some(Signal::TERM),
    resumption: Resumption::InOrder,
};

pub(super) const HIVEMQ: System = System {
    name: "hivemq",
    configure: |_, ports| java("hivemq", ports),
    survives: Some(Signal::KILL),
    resumption: Resumption::InOrder,
};

pub(super) const ACTIVEMQ: System = System {
    name: "activemq",
    configure: |_, ports| java("activemq", ports),
    survives: Some(Signal::KILL),
    resumption: Resumption::InOrder,
};

/// Artemis reorders QoS 1 messages for any subscriber (ARTEMIS-6191).
pub(super) const ARTEMIS: System = System {
    name: "artemis",
    configure: |_, ports| java("artemis", ports),
    survives: Some(Signal::KILL),
    resumption: Resumption::OneAtATime,
};

pub(super) const RABBITMQ: System = System {
    name: "rabbitmq",
    configure: rabbitmq,
    survives: Some(Signal::KILL),
    resumption: Resumption::InOrder,
};

pub(super) const AEDES: System = System {
    name: "aedes",
    configure: |_, ports| node("aedes", ports),
    survives: None,
    resumption: Resumption::Overtaking,
};

pub(super) const MOSCA: System = System {
    name: "mosca",
    configure: |_, ports| node("mosca", ports),
    survives: None,
    resumption: Resumption::Overtaking,
};

/// Configures a mosquitto whose queues have no limit. `settings` are additional lines.
pub(crate) fn mosquitto(directory: &Path, ports: &PortBlock, settings: &str) -> Result<Launch> {
    // When it is started by root, it would otherwise switch to a user that cannot write to the directory.
    let configuration = format!(
        "listener {} 127.0.0.1\nuser root\nallow_anonymous true\nmax_queued_messages 0\n{settings}\n",
        ports.port(0)
    );
    fs::write(directory.join("mosquitto.conf"), configuration)?;
    let mut broker = Command::new(mosquitto_installation()?.join("usr/sbin/mosquitto"));
    broker.args(["-c", "mosquitto.conf"]);
    Ok(Launch { broker, companion: None })
}

fn java(name: &str, ports: &PortBlock) -> Result<Launch> {
    let home = installed_broker(name)?;
    let mut broker = Command::new("java");
    broker.args(["-Xmx1g", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData"]);
    // Libraries unpack native code into the temporary directory, and leave it there when they are killed.
    broker.args(["-Djava.io.tmpdir=.", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]);
    for package in ["java.lang", "java.nio", "sun.nio.ch", "jdk.internal.misc"] {
        broker.arg(format!("--add-opens=java.base/{package}=ALL-UNNAMED"));
    }
    broker.arg("--add-opens=jdk.management/com.sun.management.internal=ALL-UNNAMED");
    broker.arg("-cp").arg(format!("{0}/classes:{0}/lib/*", home.display()));
    broker.arg("Main").arg(ports.port(0).to_string());
    Ok(Launch { broker, companion: None })
}

fn node(name: &str, ports: &PortBlock) -> Result<Launch> {
    let mut broker = Command::new("node");
    broker.arg(installed_broker(name)?.join("main.js")).arg(ports.port(0).to_string());
    Ok(Launch { broker, companion: None })
}

fn rabbitmq(directory: &Path, ports: &PortBlock) -> Result<Launch> {
    let [mqtt, distribution, port_mapper] = [0, 1, 2].map(|index| ports.port(index).to_string());
    let configuration = format!(
        "listeners.tcp = none\nmqtt.listeners.tcp.default = 127.0.0.1:{mqtt}\n\
         distribution.listener.interface = 127.0.0.1\nlog.console.level = warning\n\
         default_user = bridge\ndefault_pass = {PASSWORD}\n\
         anonymous_login_user = bridge\nanonymous_login_pass = {PASSWORD}\n"
    );
    fs::write(directory.join("rabbitmq.conf"), configuration)?;
    fs::write(directory.join("plugins"), "[rabbitmq_mqtt].\n")?;
    let programs = installed_broker("rabbitmq/bin")?;
    // Erlang would otherwise start its port mapper as a daemon, which outlives the test.
    let mut companion = Command::new(programs.join("epmd"));
    companion.args(["-address", "127.0.0.1", "-port", &port_mapper]);
    let mut broker = Command::new(programs.join("rabbitmq-server"));
    broker.env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH")?)).env("HOME", directory);
    for (variable, file) in [
        ("RABBITMQ_CONFIG_FILE", "rabbitmq.conf"),
        ("RABBITMQ_ENABLED_PLUGINS_FILE", "plugins"),
        ("RABBITMQ_MNESIA_BASE", "data"),
        ("RABBITMQ_LOG_BASE", "log"),
    ] {
        broker.env(variable, directory.join(file));
    }
    broker.envs([
        ("ERL_EPMD_ADDRESS", "127.0.0.1"),
        ("ERL_EPMD_PORT", &port_mapper),
        ("RABBITMQ_DIST_PORT", &distribution),
        ("RABBITMQ_NODENAME", "peer@localhost"),
        ("RABBITMQ_LOGS", "-"),
        // With this, the script replaces itself with the Erlang runtime, which then receives the test's signals.
        ("RABBITMQ_ALLOW_INPUT", "true"),
        ("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", "-noinput +sbwt none +sbwtdcpu none +sbwtdio none"),
    ]);
    Ok(Launch { broker, companion: Some(companion) })
}
