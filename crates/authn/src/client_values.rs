//! The values of one client for the placeholders in queries and requests.

use std::fmt;
use std::net::IpAddr;

use zwerm_broker::Grant;
use zwerm_credentials::backend::Variable;
use zwerm_transport::Peer;

/// What a backend may be told about a client.
#[derive(Clone, Default)]
pub(crate) struct ClientValues {
    /// Empty if the client is anonymous.
    pub(crate) username: String,
    /// Empty if the server will assign the client ID.
    pub(crate) client_id: String,
    /// It is set only while a backend needs it.
    pub(crate) password: Option<String>,
    pub(crate) address: Option<IpAddr>,
    pub(crate) common_name: Option<String>,
    pub(crate) attributes: Vec<(String, String)>,
}

/// Omits the password.
impl fmt::Debug for ClientValues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientValues").field("username", &self.username).finish_non_exhaustive()
    }
}

impl ClientValues {
    pub(crate) fn new(user: Option<&str>, client_id: &str, peer: &Peer, grant: Option<&Grant>) -> Self {
        Self {
            username: user.unwrap_or_default().to_owned(),
            client_id: client_id.to_owned(),
            password: None,
            address: peer.address().map(|address| address.ip()).filter(|_| !peer.is_local_proxy()),
            common_name: peer.certificate().and_then(|names| names.common_name.clone()),
            attributes: grant.map(|grant| grant.attributes.clone()).unwrap_or_default(),
        }
    }

    pub(crate) fn get(&self, variable: &Variable) -> Option<String> {
        match variable {
            Variable::Username => Some(self.username.clone()),
            Variable::ClientId => Some(self.client_id.clone()),
            Variable::Password => self.password.clone(),
            Variable::PeerHost => self.address.map(|address| address.to_string()),
            Variable::CommonName => self.common_name.clone(),
            Variable::Attribute(wanted) => {
                self.attributes.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.clone())
            }
            _ => None,
        }
    }
}

/// Mosquitto denies everything to such a client without asking its plugin, so queries and services that were written for
/// it may insert both values into a filter.
pub(crate) fn has_wildcard(username: &str, client_id: &str) -> bool {
    username.contains(['+', '#']) || client_id.contains(['+', '#'])
}

/// Returns whether a login query or request, which `uses` some variables, identifies a client by something else than its user name.
pub(crate) fn identifies_without_name(uses: impl Fn(&Variable) -> bool) -> bool {
    !uses(&Variable::Username) && (uses(&Variable::ClientId) || uses(&Variable::CommonName))
}
