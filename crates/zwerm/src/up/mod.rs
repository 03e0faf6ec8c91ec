//! `zwerm up`: runs a local cluster, with one process per node.
//!
//! [`plan`] defines the layout of the cluster, which is stored in DATA/cluster.toml. `process` manages one node's
//! process, and `supervisor` manages all of them. Nodes are observed only through `/readyz` and their exit status.
//! `endpoints` finds the addresses to print for the user. Start at [`run`].

mod endpoints;
mod plan;
mod process;
mod supervisor;

use std::ffi::OsString;
use std::net::TcpListener;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use clap::Args;
use plan::{NodePlan, Plan, PlanOptions};
use zwerm_server::identity;
use zwerm_terminal::note;

const EXAMPLES: &str = "\
Examples:
  zwerm up                                  three nodes: MQTT on 1883, 1884, 1885
  zwerm up --nodes 5 --data /tmp/swarm      five nodes, in another data directory
  zwerm up --mqtt-port 2883 --http-port 9080 --cluster-port 9100 --data ./other
  kill -9 $(cat zwerm-data/node-1/zwerm.pid)
  zwerm up --node 1                         restart the killed node while the others keep running
  ZWERM_LOG__LEVEL=debug zwerm up           set any configuration key for all nodes

Node i listens on each base port + i - 1. Its PID is in DATA/node-<i>/zwerm.pid, its log in
DATA/node-<i>/zwerm.log, its configuration in DATA/node-<i>/zwerm.toml (edit it freely, except addresses).
Starting again with the same data resumes the cluster. Ctrl-C stops all nodes gracefully.
When the cluster is ready, the command prints its Socket.IO address and a one-time link to its dashboard.";

/// Arguments of `zwerm up`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Arguments {
    /// Number of nodes, when creating a new cluster [default: 3]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=plan::MAX_NODES))]
    nodes: Option<u16>,
    /// MQTT port of node 1 [default: 1883]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    mqtt_port: Option<u16>,
    /// HTTP port of node 1 [default: 8080]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    http_port: Option<u16>,
    /// Cluster port of node 1 [default: 7100]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    cluster_port: Option<u16>,
    /// WebSocket and Socket.IO port of node 1 [default: the MQTT port + 6200, normally 8083; none if that is in use]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    ws_port: Option<u16>,
    /// Directory for the data of the cluster
    #[arg(long, value_name = "DIR", default_value = "./zwerm-data")]
    data: PathBuf,
    /// Start only this node of an existing cluster, with its saved data and ports
    #[arg(long, value_name = "I", conflicts_with_all = ["nodes", "mqtt_port", "http_port", "cluster_port", "ws_port"])]
    node: Option<u16>,
}

/// Starts the nodes and waits until all of them have exited.
///
/// # Errors
/// Fails if a port or data directory is in use, a node fails to start, or all nodes exit unexpectedly.
pub(crate) async fn run(arguments: Arguments) -> anyhow::Result<()> {
    refuse_shared_environment(std::env::vars_os().map(|(name, _)| name))?;
    let data = &arguments.data;
    let plan = match arguments.node {
        Some(number) => load_plan_with_node(data, number)?,
        None => plan_cluster(data, arguments.plan_options())?,
    };
    let nodes: Vec<NodePlan> = match arguments.node {
        Some(number) => vec![plan.node(data, number)],
        None => plan.all(data).collect(),
    };
    refuse_running(&nodes)?;
    refuse_taken_ports(&nodes, "choose other ports and another --data")?;
    for node in &nodes {
        plan.prepare(node)?;
    }
    supervisor::run(data, &nodes, arguments.node.is_none()).await
}

impl Arguments {
    fn plan_options(&self) -> PlanOptions {
        PlanOptions {
            nodes: self.nodes,
            mqtt_port: self.mqtt_port,
            http_port: self.http_port,
            cluster_port: self.cluster_port,
            ws_port: self.ws_port,
        }
    }
}

/// Resumes or creates the plan. A new one is saved only if its ports are free, so that the user can retry with others.
fn plan_cluster(data: &Path, options: PlanOptions) -> anyhow::Result<Plan> {
    if !identity::is_node_dir(data) && Plan::load(data)?.is_none() {
        let nodes: Vec<NodePlan> = Plan::new(options)?.all(data).collect();
        refuse_taken_ports(&nodes, "choose other ports")?;
        if nodes.iter().all(|node| node.ws.is_none()) {
            note(
                "note: the default WebSocket ports are not available, so this cluster serves neither WebSocket nor Socket.IO; \
                 --ws-port chooses other ports for a new cluster",
            );
        }
    }
    Plan::resume_or_create(data, options)
}

fn load_plan_with_node(data: &Path, number: u16) -> anyhow::Result<Plan> {
    let Some(plan) = Plan::load(data)? else {
        bail!(
            "there is no cluster in {}; start one with: zwerm up --data {}",
            data.display(),
            data.display()
        );
    };
    if !(1..=plan.nodes).contains(&number) {
        bail!("{} contains nodes 1 to {}; there is no node {number}", data.display(), plan.nodes);
    }
    Ok(plan)
}

/// Rejects environment variables for keys that must differ between nodes, because all nodes inherit the same
/// environment.
fn refuse_shared_environment(names: impl Iterator<Item = OsString>) -> anyhow::Result<()> {
    const PER_NODE: [&str; 8] = [
        "ZWERM_NODE__NAME",
        "ZWERM_NODE__DATA_DIR",
        "ZWERM_CLUSTER__LISTEN",
        "ZWERM_CLUSTER__ADVERTISE",
        "ZWERM_CLUSTER__PEERS",
        "ZWERM_CLUSTER__BOOTSTRAP_EXPECT",
        "ZWERM_HTTP__BIND",
        "ZWERM_LISTENER__BIND",
    ];
    for name in names {
        if PER_NODE.iter().any(|own| name == *own) {
            bail!(
                "{} would give every node the same value; unset it, because `zwerm up` sets it for each node",
                name.display()
            );
        }
    }
    Ok(())
}

fn refuse_running(nodes: &[NodePlan]) -> anyhow::Result<()> {
    let mut running = Vec::new();
    let mut pids = Vec::new();
    for node in nodes {
        if let Some(pid) = identity::in_use_by(&node.dir)? {
            pids.extend(pid.map(|pid| pid.to_string()));
            let pid = pid.map_or_else(|| "unknown".to_owned(), |pid| pid.to_string());
            running.push(format!("node {} (pid {pid})", node.number));
        }
    }
    if running.is_empty() {
        return Ok(());
    }
    bail!(
        "already running: {}; stop with: kill {}, or start only a missing one with: zwerm up --node <i>",
        running.join(", "),
        pids.join(" ")
    );
}

/// Checks the ports up front, so that a conflict is reported directly instead of in a child's log file.
fn refuse_taken_ports(nodes: &[NodePlan], remedy: &str) -> anyhow::Result<()> {
    for node in nodes {
        for (what, address) in node.addresses() {
            TcpListener::bind(address).with_context(|| {
                format!(
                    "cannot use {address} (--{what}-port, node {}); stop the process that uses it, or {remedy}",
                    node.number
                )
            })?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(result: anyhow::Result<()>) -> String {
        format!("{:#}", result.unwrap_err())
    }

    /// Waits for a lock or a port to be released. A child that another test is spawning briefly has a copy of every descriptor.
    fn until_released(check: impl Fn() -> anyhow::Result<()>) {
        let started = std::time::Instant::now();
        while let Err(error) = check() {
            assert!(started.elapsed().as_secs() < 30, "{error:#}");
            std::thread::yield_now();
        }
    }

    #[test]
    fn per_node_environment_variables_are_rejected() {
        let names = |name: &str| [OsString::from(name)].into_iter();
        let error = message(refuse_shared_environment(names("ZWERM_HTTP__BIND")));
        assert!(error.starts_with("ZWERM_HTTP__BIND would give every node the same value"), "{error}");
        refuse_shared_environment(names("ZWERM_MQTT__MAX_QOS")).unwrap();
    }

    #[test]
    fn a_running_node_is_named_with_its_pid() {
        let data = tempfile::tempdir().unwrap();
        let plan = Plan::resume_or_create(data.path(), PlanOptions::default()).unwrap();
        let nodes: Vec<_> = plan.all(data.path()).collect();
        refuse_running(&nodes).unwrap();
        let identity = identity::open_or_create(&nodes[1].dir, "node-2").unwrap();
        let error = message(refuse_running(&nodes));
        let pid = std::process::id();
        assert!(
            error.starts_with(&format!("already running: node 2 (pid {pid}); stop with: kill {pid}, or")),
            "{error}"
        );
        drop(identity);
        until_released(|| refuse_running(&nodes));
    }

    #[test]
    fn a_taken_port_is_named_with_its_flag_and_node() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut node = Plan::new(PlanOptions::default()).unwrap().node("d".as_ref(), 1);
        node.http = taken.local_addr().unwrap();
        node.mqtt.set_port(0);
        node.cluster.set_port(0);
        node.ws = None;
        let error = message(refuse_taken_ports(std::slice::from_ref(&node), "choose other ports"));
        assert!(
            error.starts_with(&format!("cannot use {} (--http-port, node 1); stop the process", node.http)),
            "{error}"
        );
        drop(taken);
        until_released(|| refuse_taken_ports(std::slice::from_ref(&node), "choose other ports"));
    }

    #[test]
    fn a_new_cluster_whose_port_is_taken_is_not_saved() {
        let data = tempfile::tempdir().unwrap();
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let mqtt_port = Some(taken.local_addr().unwrap().port());
        let options = PlanOptions { nodes: Some(1), mqtt_port, ..PlanOptions::default() };
        let error = plan_cluster(data.path(), options).unwrap_err().to_string();
        assert!(
            error.ends_with("(--mqtt-port, node 1); stop the process that uses it, or choose other ports"),
            "{error}"
        );
        assert_eq!(std::fs::read_dir(data.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_single_node_needs_a_saved_cluster_that_has_it() {
        let data = tempfile::tempdir().unwrap();
        let error = format!("{:#}", load_plan_with_node(data.path(), 1).unwrap_err());
        assert!(error.starts_with("there is no cluster in"), "{error}");
        Plan::resume_or_create(data.path(), PlanOptions::default()).unwrap();
        assert_eq!(load_plan_with_node(data.path(), 3).unwrap().nodes, 3);
        let error = format!("{:#}", load_plan_with_node(data.path(), 4).unwrap_err());
        assert!(error.ends_with("contains nodes 1 to 3; there is no node 4"), "{error}");
    }
}
