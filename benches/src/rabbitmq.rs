//! Configures a RabbitMQ cluster that keeps persistent sessions in quorum queues. Start at [`configure`].

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, Result};
use tokio::process::{Child, Command};

use crate::broker::Ports;

/// Starts Erlang's port mapper, which the first node would otherwise start as a daemon that outlives the measurement.
pub(crate) fn start_port_mapper(ports: &[Ports]) -> Result<Child> {
    let mut command = Command::new("epmd");
    command.args(["-address", "127.0.0.1", "-port", &ports[0].second.to_string()]);
    command.stdin(Stdio::null()).kill_on_drop(true).spawn().context("starting epmd")
}

/// Reads the version from the installed files, because `rabbitmqctl version` leaves a port mapper behind that listens on
/// all interfaces.
pub(crate) fn version(server: &Path) -> Option<String> {
    let plugins = fs::canonicalize(server).ok()?.parent()?.with_file_name("plugins");
    let mut entries = fs::read_dir(plugins).ok()?.flatten();
    entries.find_map(|entry| Some(entry.file_name().to_str()?.strip_prefix("rabbit-")?.to_owned()))
}

/// Writes the files of node `index` into `dir`, and sets the environment of its command.
pub(crate) fn configure(command: &mut Command, dir: &Path, ports: &[Ports], index: usize) -> Result<()> {
    let Ports { mqtt, cluster, .. } = &ports[index];
    let name = |index: usize| format!("node{index}@localhost");
    let member = |index| format!("cluster_formation.classic_config.nodes.{} = {}\n", index + 1, name(index));
    let members: String = (0..ports.len()).map(member).collect();
    let settings = format!(
        "listeners.tcp = none\nmqtt.listeners.tcp.default = 127.0.0.1:{mqtt}\nmqtt.durable_queue_type = quorum\n\
         distribution.listener.interface = 127.0.0.1\nlog.console.level = warning\n\
         cluster_formation.peer_discovery_backend = classic_config\n{members}"
    );
    fs::write(dir.join("rabbitmq.conf"), settings)?;
    fs::write(dir.join("plugins"), "[rabbitmq_mqtt].\n")?;
    share_cookie(dir)?;
    command.envs([
        ("HOME", dir.to_owned()),
        ("RABBITMQ_CONFIG_FILE", dir.join("rabbitmq.conf")),
        ("RABBITMQ_ENABLED_PLUGINS_FILE", dir.join("plugins")),
        ("RABBITMQ_MNESIA_BASE", dir.join("data")),
        ("RABBITMQ_LOG_BASE", dir.join("logs")),
    ]);
    command.envs([
        ("ERL_EPMD_ADDRESS", "127.0.0.1"),
        ("ERL_EPMD_PORT", &ports[0].second.to_string()),
        // This also applies to the temporary nodes of peer discovery.
        ("ERL_FLAGS", "-kernel inet_dist_use_interface {127,0,0,1}"),
        ("RABBITMQ_DIST_PORT", &cluster.to_string()),
        ("RABBITMQ_NODENAME", &name(index)),
        ("RABBITMQ_LOGS", "-"),
        // With this, the script replaces itself with the Erlang runtime, so that the right process is measured.
        ("RABBITMQ_ALLOW_INPUT", "true"),
        // Busy waiting would count as CPU time, and take the cores from the other nodes.
        ("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", "-noinput +sbwt none +sbwtdcpu none +sbwtdio none"),
    ]);
    Ok(())
}

/// Gives a node the cluster's secret, which is kept next to the directories of the nodes.
fn share_cookie(dir: &Path) -> Result<()> {
    let shared = dir.with_file_name("cookie");
    if !shared.exists() {
        fs::write(&shared, format!("{:032X}", rand::random::<u128>()))?;
        fs::set_permissions(&shared, Permissions::from_mode(0o600))?;
    }
    fs::copy(shared, dir.join(".erlang.cookie"))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn version_is_read_from_the_installation_behind_a_link() {
        let dir = tempfile::tempdir().unwrap();
        let (home, link) = (dir.path().join("lib/rabbitmq"), dir.path().join("rabbitmq-server"));
        for path in ["sbin", "plugins/rabbit_common-1.0.0"] {
            fs::create_dir_all(home.join(path)).unwrap();
        }
        fs::write(home.join("sbin/wrapper"), "").unwrap();
        symlink(home.join("sbin/wrapper"), &link).unwrap();
        assert_eq!(version(&link), None);

        fs::create_dir(home.join("plugins/rabbit-4.2.5")).unwrap();
        assert_eq!(version(&link).as_deref(), Some("4.2.5"));
    }
}
