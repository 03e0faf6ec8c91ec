//! The brokers under comparison: their binaries, configuration and durability.
//!
//! This module writes their configuration files, and `running_broker` runs them. The entry point is [`Broker`].

use std::env;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use tokio::process::Command;
use zwerm_harness::Certificates;

use crate::rabbitmq;

/// A broker that can be compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Broker {
    /// This broker.
    Zwerm,
    /// Eclipse Mosquitto, from Debian.
    Mosquitto,
    /// rumqttd, from crates.io.
    Rumqttd,
    /// RMQTT's daemon, from crates.io.
    Rmqttd,
    /// nats-server with JetStream, from Debian.
    Nats,
    /// nats-server 2.10 or later, which syncs every write.
    #[value(skip)]
    SyncedNats,
    /// RabbitMQ 4 with quorum queues, from conda-forge.
    #[value(skip)]
    Rabbitmq,
}

/// The ports of one node.
#[derive(Debug, Clone)]
pub struct Ports {
    /// The MQTT listener.
    pub mqtt: u16,
    /// The port for traffic between nodes.
    pub cluster: u16,
    /// A second internal port for brokers that need one, or Mosquitto's TLS listener.
    pub second: u16,
}

impl Broker {
    /// The brokers of `compare`, zwerm first.
    pub const ALL: [Self; 5] = [Self::Zwerm, Self::Mosquitto, Self::Rumqttd, Self::Rmqttd, Self::Nats];

    /// The name used in reports, which is also the name of the binary.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Zwerm => "zwerm",
            Self::Mosquitto => "mosquitto",
            Self::Rumqttd => "rumqttd",
            Self::Rmqttd => "rmqttd",
            Self::Nats | Self::SyncedNats => "nats-server",
            Self::Rabbitmq => "rabbitmq-server",
        }
    }

    /// The command that installs it.
    #[must_use]
    pub fn install_command(self) -> &'static str {
        match self {
            Self::Zwerm => "cargo build --release -p zwerm",
            Self::Mosquitto => "apt-get install mosquitto",
            Self::Rumqttd => "cargo install rumqttd",
            Self::Rmqttd => "cargo install --locked rmqttd",
            Self::Nats => "apt-get install nats-server",
            Self::SyncedNats | Self::Rabbitmq => "see benches/results/replicated.md",
        }
    }

    /// Returns the broker's version, which for most is the first line of their version output that contains a digit.
    pub(crate) fn version(self) -> String {
        let Some(binary) = self.binary() else { return "?".to_owned() };
        let argument = match self {
            Self::Rabbitmq => return rabbitmq::version(&binary).unwrap_or_else(|| "?".to_owned()),
            Self::Mosquitto => "-h",
            _ => "--version",
        };
        let Ok(output) = std::process::Command::new(binary).arg(argument).output() else {
            return "?".to_owned();
        };
        let printed =
            [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).concat();
        let line = printed.lines().find(|line| line.chars().any(|letter| letter.is_ascii_digit()));
        line.map_or_else(|| "?".to_owned(), |line| line.trim().replace('|', " "))
    }

    /// Describes the broker's configuration and the resulting durability.
    #[must_use]
    pub fn config_summary(self) -> &'static str {
        match self {
            Self::Zwerm => {
                "defaults (durable data is fsynced before every acknowledgment), with unbounded queues for \
                 persistent sessions"
            }
            Self::Mosquitto => {
                "`max_queued_messages 0`, `max_inflight_messages 256` (zwerm's default), `set_tcp_nodelay true`, \
                 `persistence true`: saved at shutdown and every 30 minutes, so less durable than zwerm"
            }
            Self::Rumqttd => {
                "`max_inflight_count 256`, segments of 100 MiB; keeps everything in memory: nothing is durable"
            }
            Self::Rmqttd => {
                "`max_inflight 256`, `max_mqueue_len 1000000`, no busy check, retainer in memory, \
                 shared subscriptions; three nodes: cluster-raft; sessions and queues are in memory: nothing is durable"
            }
            Self::Nats => {
                "JetStream in files, three nodes: three replicas of everything, `max_ack_pending 256`; it syncs every \
                 two minutes, so less durable than zwerm"
            }
            Self::SyncedNats => {
                "JetStream in files with three replicas, `max_ack_pending 256`, `sync_interval always`"
            }
            Self::Rabbitmq => "`mqtt.durable_queue_type = quorum`, no busy waiting, no management plugin",
        }
    }

    /// Finds the binary on the `PATH` or in Cargo's `bin` directory. Returns `None` if it is not installed.
    #[must_use]
    pub fn binary(self) -> Option<PathBuf> {
        if self == Self::Zwerm {
            return zwerm_harness::zwerm_binary().ok();
        }
        let mut dirs: Vec<PathBuf> = env::split_paths(&env::var_os("PATH").unwrap_or_default()).collect();
        // This directory is not on every user's `PATH`.
        dirs.push("/usr/sbin".into());
        dirs.extend(env::home_dir().map(|home| home.join(".cargo/bin")));
        dirs.into_iter().map(|dir| dir.join(self.name())).find(|path| path.is_file())
    }

    /// Writes the configuration of node `index` (zero-based) into its directory and makes `command` use it.
    /// With `tls`, Mosquitto also gets a TLS listener.
    ///
    /// # Errors
    ///
    /// Fails if the directory is not writable.
    pub(crate) fn configure(
        self,
        command: &mut Command,
        dir: &Path,
        ports: &[Ports],
        index: usize,
        tls: Option<&Certificates>,
    ) -> Result<()> {
        let file = |name: &str, text: String| -> Result<String> {
            let path = dir.join(name);
            fs::write(&path, text)?;
            Ok(path.display().to_string())
        };
        let arguments = match self {
            // The test harness configures zwerm.
            Self::Zwerm => Vec::new(),
            Self::Mosquitto => {
                vec!["-c".to_owned(), file("mosquitto.conf", mosquitto(dir, &ports[index], tls))?]
            }
            Self::Rumqttd => vec!["-c".to_owned(), file("rumqttd.toml", rumqttd(&ports[index]))?],
            Self::Nats | Self::SyncedNats => {
                vec!["-c".to_owned(), file("nats.conf", nats(dir, ports, index, self == Self::SyncedNats))?]
            }
            Self::Rmqttd => {
                let plugins = dir.join("plugins");
                fs::create_dir_all(&plugins)?;
                fs::write(plugins.join("rmqtt-retainer.toml"), "storage.type = \"ram\"\n")?;
                if ports.len() > 1 {
                    fs::write(plugins.join("rmqtt-cluster-raft.toml"), rmqtt_raft(ports))?;
                }
                vec!["-f".to_owned(), file("rmqtt.toml", rmqttd(&plugins, ports, index))?]
            }
            Self::Rabbitmq => return rabbitmq::configure(command, dir, ports, index),
        };
        command.args(arguments);
        Ok(())
    }
}

fn mosquitto(dir: &Path, ports: &Ports, tls: Option<&Certificates>) -> String {
    let tls_listener = tls.map(Certificates::server).map_or_else(String::new, |(cert, key)| {
        format!(
            "listener {} 127.0.0.1\ncertfile {}\nkeyfile {}\n",
            ports.second,
            cert.display(),
            key.display()
        )
    });
    // Without `user root`, mosquitto started as root would switch to a user who cannot write to this directory.
    format!(
        "listener {} 127.0.0.1\nallow_anonymous true\nmax_queued_messages 0\nmax_inflight_messages 256\n\
         set_tcp_nodelay true\nlog_type error\nuser root\npersistence true\npersistence_location {}/\n{tls_listener}",
        ports.mqtt,
        dir.display()
    )
}

fn rumqttd(ports: &Ports) -> String {
    format!(
        "id = 0\n[router]\nid = 0\nmax_connections = 20000\nmax_outgoing_packet_count = 200\n\
         max_segment_size = 104857600\nmax_segment_count = 10\n\
         [v4.1]\nname = \"v4-1\"\nlisten = \"127.0.0.1:{}\"\nnext_connection_delay_ms = 0\n\
         [v4.1.connections]\nconnection_timeout_ms = 60000\nmax_payload_size = 1048576\n\
         max_inflight_count = 256\ndynamic_filters = true\n",
        ports.mqtt
    )
}

fn nats(dir: &Path, ports: &[Ports], index: usize, is_synced: bool) -> String {
    let sync = if is_synced { ", sync_interval: always" } else { "" };
    let Ports { mqtt, cluster, second } = &ports[index];
    let mut text = format!(
        "server_name: n{index}\nlisten: \"127.0.0.1:{second}\"\n\
         jetstream {{ store_dir: \"{}\"{sync} }}\n\
         mqtt {{ listen: \"127.0.0.1:{mqtt}\", max_ack_pending: 256, stream_replicas: {} }}\n",
        dir.join("jetstream").display(),
        ports.len()
    );
    if ports.len() > 1 {
        let routes: Vec<String> =
            ports.iter().map(|ports| format!("\"nats://127.0.0.1:{}\"", ports.cluster)).collect();
        // Writing to a string cannot fail.
        let _ = writeln!(
            text,
            "cluster {{ name: compared, listen: \"127.0.0.1:{cluster}\", routes: [{}] }}",
            routes.join(", ")
        );
    }
    text
}

fn rmqttd(plugins: &Path, ports: &[Ports], index: usize) -> String {
    let Ports { mqtt, cluster, .. } = &ports[index];
    let raft = if ports.len() > 1 { ", \"rmqtt-cluster-raft\"" } else { "" };
    format!(
        "[node]\nid = {}\n[node.busy]\ncheck_enable = false\n[rpc]\nserver_addr = \"127.0.0.1:{cluster}\"\n\
         [log]\nto = \"console\"\nlevel = \"error\"\n\
         [plugins]\ndir = \"{}\"\n\
         default_startups = [\"rmqtt-retainer\", \"rmqtt-shared-subscription\"{raft}]\n\
         disabled_default_startups = [\"rmqtt-http-api\", \"rmqtt-acl\", \"rmqtt-counter\"]\n\
         [listener.tcp.external]\naddr = \"127.0.0.1:{mqtt}\"\nallow_anonymous = true\nmin_keepalive = 0\n\
         allow_zero_keepalive = true\nmax_connections = 100000\nmax_handshaking_limit = 10000\n\
         max_inflight = 256\nmax_mqueue_len = 1000000\nmqueue_rate_limit = \"10000000,1s\"\n",
        index + 1,
        plugins.display()
    )
}

fn rmqtt_raft(ports: &[Ports]) -> String {
    let addresses = |port: fn(&Ports) -> u16| {
        let named = (1..).zip(ports).map(|(id, ports)| format!("\"{id}@127.0.0.1:{}\"", port(ports)));
        named.collect::<Vec<String>>().join(", ")
    };
    // Without `grpc_reuseaddr`, rmqttd cannot bind a port on which the previous broker had connections.
    format!(
        "node_grpc_addrs = [{}]\nraft_peer_addrs = [{}]\nleader_id = 1\n[raft]\ngrpc_reuseaddr = true\n",
        addresses(|ports| ports.cluster),
        addresses(|ports| ports.second)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_gets_a_configuration_with_its_ports() {
        let ports: Vec<Ports> = [100, 200, 300]
            .map(|first| Ports { mqtt: first, cluster: first + 1, second: first + 2 })
            .to_vec();
        let dir = tempfile::tempdir().unwrap();
        for broker in Broker::ALL.into_iter().filter(|broker| *broker != Broker::Zwerm) {
            let mut command = Command::new(broker.name());
            broker.configure(&mut command, dir.path(), &ports, 1, None).unwrap();
            let text = fs::read_to_string(command.as_std().get_args().last().unwrap()).unwrap();
            assert!(text.contains("200"), "{}: {text}", broker.name());
            assert!(!text.contains("127.0.0.1:100"), "{}: {text}", broker.name());
        }
        let raft = fs::read_to_string(dir.path().join("plugins/rmqtt-cluster-raft.toml")).unwrap();
        assert!(raft.contains("\"3@127.0.0.1:302\""), "{raft}");
    }
}
