//! The network of a run: one namespace for each node, one for the router between them, and this process's own for the
//! clients.
//!
//! Every side has a veth link to the router and the address 10.77.SIDE.2. The router forwards all packets between
//! sides, so a fault is a routing rule there. It silently drops packets from one side to another, in one direction, and
//! no interface goes down. To reject packets instead, a rule sends them to a firewall, which has the address of their
//! destination but no listener. This requires the namespaces of `crate::sandbox`. Start at `Network::build`.

use std::net::Ipv4Addr;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use tokio::process::Command;

/// A host on the network: 0 is the clients, and the nodes are numbered from 1.
pub(crate) type Side = u8;

/// The side of the clients.
pub(crate) const CLIENTS: Side = 0;

const ROUTER: &str = "router";
/// The side that rejects connections. It is also the number of the routing table that leads to it.
const FIREWALL: Side = 250;

/// The network and its current cuts.
#[derive(Debug)]
pub(crate) struct Network {
    /// The priority of the last routing rule. Every rule of a run has a unique priority.
    last_priority: u32,
    cuts: Vec<u32>,
    has_firewall: bool,
}

impl Network {
    /// Creates the namespaces and connects them.
    ///
    /// # Errors
    /// A setup command fails.
    pub(crate) async fn build(nodes: u8) -> Result<Self> {
        // `ip netns` stores its names in /run, so hide the host's /run behind a private one.
        run("mount", "-t tmpfs none /run", &[]).await?;
        ip("link set lo up").await?;
        ip("netns add router").await?;
        // The firewall answers with addresses of other sides, which the reverse path filter would drop.
        let forward = ["cd /proc/sys/net/ipv4 && echo 1 >ip_forward && echo 0 | tee conf/*/rp_filter"];
        run("nsenter", "--net=/run/netns/router sh -c", &forward).await?;
        for side in 0..=nodes {
            connect(side).await?;
        }
        Ok(Self { last_priority: 100, cuts: Vec::new(), has_firewall: false })
    }

    /// Returns the address of a side.
    pub(crate) fn address(side: Side) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, side, 2)
    }

    /// Returns a command that runs in a node's network namespace.
    pub(crate) fn command(side: Side) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", name(side)));
        command
    }

    /// Adds a side after the network was built, such as for a pod that restarts with a new address.
    ///
    /// # Errors
    /// The `ip` command fails, or the side already exists.
    pub(crate) async fn plug(&mut self, side: Side) -> Result<()> {
        connect(side).await
    }

    /// Removes a side. Packets to its address are silently dropped from then on.
    ///
    /// # Errors
    /// The `ip` command fails, or the side does not exist.
    pub(crate) async fn unplug(&mut self, side: Side) -> Result<()> {
        // Remove the link first, because the namespace lives as long as a process is in it.
        ip(&format!("-n {ROUTER} link del port{side}")).await?;
        ip(&format!("-n {ROUTER} route add blackhole 10.77.{side}.0/24")).await?;
        ip(&format!("netns del {}", name(side))).await
    }

    /// Drops the packets from `from` to `to` until `Network::heal` is called.
    ///
    /// # Errors
    /// The `ip` command fails.
    pub(crate) async fn cut(&mut self, from: Side, to: Side) -> Result<()> {
        self.add_rule(from, to, "blackhole").await
    }

    /// Answers the packets from `from` to a TCP port of `to` with resets until `Network::heal` is called. That closes
    /// established connections and refuses new ones.
    ///
    /// # Errors
    /// The `ip` command fails.
    pub(crate) async fn reject(&mut self, from: Side, to: Side, port: u16) -> Result<()> {
        if !self.has_firewall {
            connect(FIREWALL).await?;
            ip(&format!("-n {ROUTER} route add default via {} table {FIREWALL}", Self::address(FIREWALL)))
                .await?;
            self.has_firewall = true;
        }
        // With the address of an earlier destination, the firewall could not answer that node.
        ip(&format!("-n {} addr flush dev lo scope global", name(FIREWALL))).await?;
        ip(&format!("-n {} addr add {}/32 dev lo", name(FIREWALL), Self::address(to))).await?;
        self.add_rule(from, to, &format!("ipproto tcp dport {port} lookup {FIREWALL}")).await
    }

    async fn add_rule(&mut self, from: Side, to: Side, action: &str) -> Result<()> {
        self.last_priority += 1;
        let rule = self.last_priority;
        let address = Self::address(to);
        ip(&format!("-n {ROUTER} rule add pref {rule} iif port{from} to {address} {action}")).await?;
        self.cuts.push(rule);
        Ok(())
    }

    /// Removes all cuts.
    ///
    /// # Errors
    /// The `ip` command fails.
    pub(crate) async fn heal(&mut self) -> Result<()> {
        while let Some(rule) = self.cuts.last() {
            ip(&format!("-n {ROUTER} rule del pref {rule}")).await?;
            self.cuts.pop();
        }
        Ok(())
    }
}

fn name(side: Side) -> String {
    format!("node{side}")
}

/// Links a side to the router, and sets up its addresses and routes.
async fn connect(side: Side) -> Result<()> {
    let add_link = format!("link add port{side} netns {ROUTER} type veth peer name eth{side}");
    let node = if side == CLIENTS {
        ip(&add_link).await?;
        String::new()
    } else {
        let name = name(side);
        ip(&format!("netns add {name}")).await?;
        ip(&format!("{add_link} netns {name}")).await?;
        ip(&format!("-n {name} link set lo up")).await?;
        format!("-n {name} ")
    };
    ip(&format!("-n {ROUTER} addr add 10.77.{side}.1/24 dev port{side}")).await?;
    ip(&format!("-n {ROUTER} link set port{side} up")).await?;
    ip(&format!("{node}addr add {}/24 dev eth{side}", Network::address(side))).await?;
    ip(&format!("{node}link set eth{side} up")).await?;
    ip(&format!("{node}route add default via 10.77.{side}.1")).await
}

async fn ip(arguments: &str) -> Result<()> {
    run("ip", arguments, &[]).await
}

/// Runs a program with the whitespace-separated `arguments`, followed by `extra`, whose items may contain spaces.
pub(crate) async fn run(program: &str, arguments: &str, extra: &[&str]) -> Result<()> {
    let mut command = Command::new(program);
    command.args(arguments.split_whitespace()).args(extra).stdin(Stdio::null()).kill_on_drop(true);
    let output = command.output().await.with_context(|| format!("failed to run {program}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} {arguments}: {}", stderr.trim());
    Ok(())
}
