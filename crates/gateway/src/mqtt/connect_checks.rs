//! Cheap checks that reject a CONNECT before authentication: bans, reserved client IDs and the connect rate limit.
//!
//! They use the unverified fields of the CONNECT. The canonical user name is known only after authentication, so the
//! broker checks bans again. Start at `Driver::check_connect`.

use tokio::time::Instant;
use tracing::warn;
use zwerm_access::{Ban, BanTarget, ClientKind};
use zwerm_broker::{EventCause, Identity};
use zwerm_session::Input;
use zwerm_transport::Link;
use zwerm_wire::{Connect, ReasonCode};

use super::driver::Driver;
use crate::event_log::truncate;
use crate::extension::Extension;

impl<L: Link, E: Extension> Driver<L, E> {
    /// Returns the rejection for a client, or `None` if it may proceed.
    pub(super) fn check_connect(&mut self, connect: &Connect) -> Option<Input> {
        let check_connect_rate = |driver: &mut Self| driver.check_connect_rate(&connect.client_id);
        self.check_bans(connect)
            .or_else(|| self.check_reserved_id(&connect.client_id))
            .or_else(|| check_connect_rate(self))
    }

    /// Rejects client IDs that are reserved for Socket.IO or mounted clients, so that no client can take over or
    /// impersonate one of those.
    fn check_reserved_id(&mut self, client_id: &str) -> Option<Input> {
        let owner = match ClientKind::of(client_id) {
            ClientKind::Mounted => "clients with a mount point",
            ClientKind::TransientSocket | ClientKind::RecoverableSocket => "Socket.IO",
            ClientKind::Mqtt | ClientKind::Connector => return None,
        };
        self.log_event(
            "client rejected",
            EventCause::Other,
            &format_args!("the client ID is reserved for {owner}"),
        );
        Some(Input::Refused(ReasonCode::ClientIdentifierNotValid))
    }

    /// Checks the connect rate of a client with a mount point, whose full ID is known only after authentication.
    pub(super) fn check_mounted_id(&mut self, client_id: &str, identity: &Identity) -> Option<Input> {
        let control = &self.shared.broker.node().control;
        if client_id.is_empty() || (identity.external.is_none() && control.access_version() == 0) {
            return None;
        }
        let mounted_id = identity.mounted_id(client_id, &control.access().policy).ok()??;
        self.log_state.get_or_insert_default().id = mounted_id.as_str().into();
        self.check_connect_rate(&mounted_id)
    }

    /// Records that this connection was taken over, and logs a warning if the client is flapping.
    pub(super) fn record_takeover(&self) {
        let Some(attachment) = &self.attachment else { return };
        if self.shared.flapping.record_takeover(attachment.client_id(), Instant::now().into_std()) {
            let client = truncate(attachment.client_id());
            let peer = &self.peer;
            warn!(client, %peer, "client is flapping; two clients may be using the same client ID");
        }
    }

    fn check_connect_rate(&mut self, client_id: &str) -> Option<Input> {
        if !self.shared.flapping.is_rate_limited(client_id, Instant::now().into_std()) {
            return None;
        }
        self.shared.counters.connects_too_often_total.increment();
        self.log_event(
            "client rejected",
            EventCause::Other,
            &"connect rate limit exceeded (limits.max_connects_per_minute)",
        );
        Some(Input::Refused(ReasonCode::ConnectionRateExceeded))
    }

    fn check_bans(&mut self, connect: &Connect) -> Option<Input> {
        // Without a policy the check is skipped, which is safe because the broker waits for one and checks again.
        let policy = self.shared.logins.policy()?;
        let user = connect.username.as_deref().filter(|name| !name.is_empty());
        let from = self.peer.address().map(|address| address.ip());
        let now_ms = self.shared.broker.node().now_ms();
        let (banned, ban) = policy.find_ban(&connect.client_id, user, from, now_ms)?;
        self.shared.counters.connects_banned_total.increment();
        self.log_event("client rejected", EventCause::Other, &describe_ban(banned, ban));
        Some(Input::Refused(ReasonCode::Banned))
    }
}

fn describe_ban(banned: &BanTarget, ban: &Ban) -> String {
    let colon = if ban.reason.is_empty() { "" } else { ": " };
    format!("{banned} is banned{colon}{}", ban.reason)
}
