//! The switch with which a draining node stops accepting clients, and the Server Reference that redirects them.
//!
//! Listeners watch the state that is set here. Start at [`AcceptGate`].

use std::sync::atomic::{AtomicUsize, Ordering};

use bytestring::ByteString;
use tokio::sync::watch;
use zwerm_transport::Bind;
use zwerm_wire::ReasonCode;

/// Closes and reopens all listeners of a gateway, any number of times. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct AcceptGate {
    /// The reason why the listeners are closed, or `None` while they are open.
    pub(crate) closed: watch::Sender<Option<ReasonCode>>,
    /// Each listener holds a receiver while it has no socket.
    pub(super) unbound: watch::Sender<()>,
}

impl AcceptGate {
    /// Stops listening, but leaves open connections alone. A later CONNECT on one of them is rejected with `reason`
    /// (MQTT 5.0) or as unavailable (3.x).
    pub fn close(&self, reason: ReasonCode) {
        self.closed.send_replace(Some(reason));
    }

    /// Resumes listening on the same addresses. A failed bind is retried.
    pub fn open(&self) {
        self.closed.send_replace(None);
    }

    /// Waits until every listener is bound to its address. Cancel safe.
    pub async fn wait_listening(&self) {
        self.unbound.closed().await;
    }
}

/// Builds the Server Reference for redirected clients (section 4.11).
#[derive(Debug, Default)]
pub(crate) struct Redirector {
    /// The number of redirects so far, which rotates the node list to spread the clients.
    sent: AtomicUsize,
}

impl Redirector {
    /// Returns the configured reference, or else the usable addresses of the nodes. Returns `None` if there are none.
    pub(crate) fn reference(&self, configured: Option<&ByteString>, nodes: &[String]) -> Option<ByteString> {
        if configured.is_some() {
            return configured.cloned();
        }
        let mut routable: Vec<&str> =
            nodes.iter().map(String::as_str).filter(|node| is_routable(node)).collect();
        if routable.is_empty() {
            return None;
        }
        let first = self.sent.fetch_add(1, Ordering::Relaxed) % routable.len();
        routable.rotate_left(first);
        Some(routable.join(" ").into())
    }
}

/// Returns whether a listen address is usable as a reference. Wildcard addresses and Unix sockets are not.
fn is_routable(address: &str) -> bool {
    let bind: Result<Bind, _> = address.parse();
    bind.is_ok_and(|bind| bind.tcp().is_some_and(|address| !address.ip().is_unspecified()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirects_rotate_over_routable_nodes() {
        let nodes = ["10.0.0.2:1883", "0.0.0.0:1883", "unix:/run/z", "", "[::]:1883", "10.0.0.3:1883"];
        let nodes = nodes.map(str::to_owned);
        let referral = Redirector::default();
        let references = [(); 3].map(|()| referral.reference(None, &nodes));
        let one = "10.0.0.2:1883 10.0.0.3:1883";
        let other = "10.0.0.3:1883 10.0.0.2:1883";
        assert_eq!(
            references.each_ref().map(|references| references.as_deref()),
            [Some(one), Some(other), Some(one)]
        );
        assert_eq!(referral.reference(None, &nodes[1..5]), None);
    }

    #[test]
    fn configured_reference_takes_precedence() {
        let configured = ByteString::from("mqtt.example:8883");
        let nodes = ["10.0.0.2:1883".to_owned()];
        assert_eq!(Redirector::default().reference(Some(&configured), &nodes), Some(configured));
    }
}
