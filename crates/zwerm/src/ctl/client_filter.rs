//! The options with which `zwerm ctl client` selects clients.

use clap::Args;
use zwerm_api_types::{ClientProtocol, ClientsQuery};

use super::values::{one_of, seconds};

#[derive(Debug, Args)]
#[group(id = "filter")]
pub(super) struct ClientFilter {
    /// Only clients whose ID starts with this text
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// Only clients whose ID contains this text, ignoring case
    #[arg(long, value_name = "TEXT")]
    contains: Option<String>,
    /// Only clients that are connected from this IP address or network, such as 10.0.4.0/24
    #[arg(long, value_name = "IP")]
    address: Option<String>,
    /// Only clients that are, or last were, connected to the node with this name or ID
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Only clients that use this protocol
    #[arg(long, value_parser = one_of::<ClientProtocol>(&["mqtt", "socketio", "connector"]))]
    protocol: Option<ClientProtocol>,
    /// Only clients of this user
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Only connected clients
    #[arg(long, conflicts_with_all = ["offline", "offline_for"])]
    connected: bool,
    /// Only sessions whose client is offline
    #[arg(long)]
    offline: bool,
    /// Only sessions whose client has been offline for at least this long, such as 12h or 30d
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    offline_for: Option<u64>,
    /// Only clients with a persistent session
    #[arg(long, conflicts_with = "clean")]
    persistent: bool,
    /// Only clients whose session ends with their connection
    #[arg(long)]
    clean: bool,
    /// Only clients for which at least this many messages are waiting
    #[arg(long, value_name = "N")]
    min_queued: Option<u64>,
}

impl From<ClientFilter> for ClientsQuery {
    fn from(filter: ClientFilter) -> Self {
        let either = |yes: bool, no: bool| (yes || no).then_some(yes);
        Self {
            prefix: filter.prefix,
            contains: filter.contains,
            address: filter.address,
            node: filter.node,
            connected: either(filter.connected, filter.offline),
            min_offline_s: filter.offline_for,
            persistent: either(filter.persistent, filter.clean),
            protocol: filter.protocol,
            user: filter.user,
            min_queued: filter.min_queued,
            ..Self::default()
        }
    }
}
