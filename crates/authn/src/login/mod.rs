//! The authentication chain: client certificate or SCRAM, then token, then a password that is checked by a user list,
//! PostgreSQL or the HTTP backend.
//!
//! The first method that applies to the client decides. Start at [`LoginChain::log_in`].

mod backends;

use std::future::ready;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use tokio::time::{Instant, timeout};
use tracing::info;
use zwerm_access::{MountPoint, Policy};
use zwerm_broker::{Broker, Grant, Identity, Proof};
use zwerm_credentials::token::is_token;
use zwerm_transport::Peer;
use zwerm_wire::Connect;

use crate::authentication::{Authenticator, Denial};
use crate::backends::Backends;
use crate::client_values::ClientValues;
use crate::password_checker::HasLeft;
use crate::postgres::ClientRows;
use crate::tokens::{TokenCheck, Tokens};
use crate::user_file::UserFile;
use crate::wait_queue::WaitQueue;

/// How long a CONNECT waits for this node to have the cluster's users. It matches the timeout for claiming a client ID.
const POLICY_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of a successful login.
#[derive(Debug, Default)]
pub struct Login {
    /// How the client proved its user name.
    pub proof: Proof,
    /// The permissions and attributes from its token or a backend.
    pub grant: Option<Box<Grant>>,
    /// The time at which the login expires.
    pub until: Option<Instant>,
    /// Its ACL rows, if a query applies to it.
    rows: Option<Arc<ClientRows>>,
}

/// The authentication settings of one listener.
#[derive(Debug, Clone)]
pub struct ListenerAuth {
    /// Whether to admit clients without a user name, and clients with any name if there is no user list.
    pub anonymous: bool,
    /// The users file.
    pub users: Option<Arc<UserFile>>,
}

/// The authentication methods of a gateway, or of one listener.
#[derive(Debug, Clone)]
pub struct LoginChain {
    broker: Broker,
    authenticator: Authenticator,
    tokens: Option<Arc<Tokens>>,
    /// Limits concurrent verifications of tokens, which must not wait for the much slower password hashes.
    token_checks: Arc<WaitQueue>,
    backends: Backends,
    mount_point: Option<MountPoint>,
    /// The name by which ACL rules refer to the listener.
    listener: Option<Arc<str>>,
    /// Whether the listener discards user names and passwords.
    ignore_credentials: bool,
}

impl LoginChain {
    /// Creates the chain for listeners that have no name and no settings of their own.
    #[must_use]
    pub fn new(
        broker: Broker,
        authenticator: Authenticator,
        tokens: Option<Arc<Tokens>>,
        token_checks: Arc<WaitQueue>,
        backends: Backends,
    ) -> Self {
        let authenticator = authenticator.with_verified_names(tokens.is_some() || backends.verify_names());
        Self {
            broker,
            authenticator,
            tokens,
            token_checks,
            backends,
            mount_point: None,
            listener: None,
            ignore_credentials: false,
        }
    }

    /// Returns the chain for a listener. It shares this chain's concurrency limits and lockouts, even if `admits` gives it its own
    /// users.
    #[must_use]
    pub fn for_listener(
        &self,
        name: Option<Arc<str>>,
        admits: Option<&ListenerAuth>,
        ignore_credentials: bool,
    ) -> Self {
        let authenticator = match admits {
            Some(ListenerAuth { anonymous, users }) => {
                self.authenticator.with_users(*anonymous, users.clone())
            }
            None => self.authenticator.clone(),
        };
        Self { authenticator, listener: name, ignore_credentials, ..self.clone() }
    }

    /// Sets the mount point of the listener.
    #[must_use]
    pub fn with_mount_point(self, mount_point: Option<MountPoint>) -> Self {
        Self { mount_point, ..self }
    }

    /// Returns the part of the chain that verifies passwords and SCRAM exchanges.
    #[must_use]
    pub fn authenticator(&self) -> &Authenticator {
        &self.authenticator
    }

    /// Returns the cluster's users and ACL rules, or `None` if this node's copy is missing or may be stale.
    #[must_use]
    pub fn policy(&self) -> Option<Arc<Policy>> {
        // A node that routes has applied the entry that declared it up, and therefore every change made while it was
        // down.
        self.broker.lease().routing()?;
        self.broker.policy_gate().is_open().then(|| Arc::clone(&self.broker.node().control.access().policy))
    }

    /// Returns whether the configured policy is active, waiting if it is about to be applied. Cancel safe.
    async fn has_policy(&self) -> bool {
        let gate = self.broker.policy_gate();
        if gate.is_awaiting_operator() {
            // `policy apply` can return before the task that opens the gate has noticed the policy.
            return gate.open_if_written(&self.broker.node().control.access().policy);
        }
        gate.is_open() || timeout(POLICY_TIMEOUT, gate.wait_for_policy()).await.unwrap_or(false)
    }

    /// Waits for a current policy, and returns `None` on timeout. Cancel safe.
    async fn wait_for_policy(&self) -> Option<Arc<Policy>> {
        let mut resumed = self.broker.lease().resumed();
        let known = async {
            loop {
                resumed.mark_unchanged();
                if let Some(policy) = self.policy() {
                    return Some(policy);
                }
                resumed.changed().await.ok()?;
            }
        };
        timeout(POLICY_TIMEOUT, known).await.ok().flatten()
    }

    /// Authenticates a client, and replaces the user name in `connect` with the verified one. `scram` is the result of
    /// a SCRAM exchange.
    ///
    /// # Errors
    /// Returns the reason why the client is rejected.
    pub async fn log_in(
        &self,
        connect: &mut Connect,
        scram: Option<Proof>,
        peer: &Peer,
        has_left: HasLeft<'_>,
    ) -> Result<Login, Denial> {
        let mut login = self.authenticate(connect, scram, peer, has_left).await?;
        if let Some(postgres) =
            self.postgres().filter(|postgres| postgres.authorizes() && login.rows.is_none())
        {
            let client = ClientValues::new(
                connect.username.as_deref(),
                &connect.client_id,
                peer,
                login.grant.as_deref(),
            );
            let client = login.authorized_values(client);
            // The futures of backends are boxed, so that they do not enlarge the task of every connection.
            login.rows = Box::pin(postgres.rows(client, login.standing())).await?;
        }
        Ok(login)
    }

    async fn authenticate(
        &self,
        connect: &mut Connect,
        scram: Option<Proof>,
        peer: &Peer,
        has_left: HasLeft<'_>,
    ) -> Result<Login, Denial> {
        if !self.has_policy().await {
            return Err(Denial::NoPolicy);
        }
        let address = peer.address().map(|address| address.ip());
        let proof = peer.username().map(|_| Proof::Certificate).or(scram).unwrap_or_default();
        let is_authenticated = proof != Proof::None;
        if self.ignore_credentials && !is_authenticated {
            (connect.username, connect.password) = (None, None);
        }
        let is_token_login = |_: &&_| !is_authenticated && connect.password.as_deref().is_some_and(is_token);
        if let Some(tokens) = self.tokens.as_deref().filter(is_token_login) {
            return Box::pin(self.log_in_with_token(tokens, connect, address, has_left)).await;
        }
        let has_name = connect.username.as_ref().is_some_and(|name| !name.is_empty());
        if has_name && !is_authenticated && self.backends.verify_names() {
            let policy = self.wait_for_policy().await.ok_or(Denial::UsersUnavailable)?;
            if !self.authenticator.has_user(connect.username.as_deref().unwrap_or_default(), &policy) {
                return Box::pin(self.log_in_with_backends(connect, peer, has_left)).await;
            }
        }
        if !has_name && !is_authenticated && self.logs_in_without_name(connect) {
            match Box::pin(self.log_in_with_backends(connect, peer, has_left)).await {
                Err(Denial::Anonymous) => {}
                outcome => return outcome,
            }
        }
        let admitted = self.authenticator.admit(connect, proof, address, self.wait_for_policy(), has_left);
        Ok(Login { proof: admitted.await?, ..Login::default() })
    }

    async fn log_in_with_token(
        &self,
        tokens: &Tokens,
        connect: &mut Connect,
        address: Option<IpAddr>,
        has_left: HasLeft<'_>,
    ) -> Result<Login, Denial> {
        // A node with a current policy also has the cluster time.
        let policy = self.wait_for_policy().await.ok_or(Denial::UsersUnavailable)?;
        let token = connect.password.take().unwrap_or_default();
        let now_s = &|| self.broker.node().now_ms() / 1_000;
        let queue = &self.token_checks;
        let admitted =
            tokens.login(TokenCheck { token, now_s, queue, has_left }).await.inspect_err(|denial| {
                if matches!(denial, Denial::Token(_)) {
                    let shown = address.map(tracing::field::display);
                    let user = connect.username.as_deref();
                    info!(target: "audit", address = shown, user, reason = "token", "login refused");
                }
            })?;
        connect.username = Some(self.authenticator.token_user_name(&admitted.user, &policy)?);
        self.authenticator.admit(connect, Proof::Token, address, ready(Some(policy)), &mut || false).await?;
        Ok(Login {
            proof: Proof::Token,
            grant: Some(admitted.grant),
            until: self.to_instant(admitted.until_s),
            rows: None,
        })
    }

    /// Builds the identity of an authenticated client.
    pub fn identity(&self, user: Option<&str>, login: Login, peer: &Peer) -> Identity {
        Identity {
            external: self.external(&login, || ClientValues::new(user, "", peer, login.grant.as_deref())),
            is_internal: false,
            // Copy the name, because a slice of the packet would pin the whole read buffer.
            user: user.filter(|name| !name.is_empty()).map(ByteString::from),
            proof: login.proof,
            users_file: self.authenticator.users_file(),
            address: peer.address().map(|address| address.ip()),
            address_is_local_proxy: peer.is_local_proxy(),
            listener: self.listener.clone(),
            certificate: peer.certificate().cloned().map(Box::new),
            token: login.grant,
        }
    }

    /// Converts a Unix time in seconds, by the cluster's clock, to an instant. Returns `None` on overflow.
    fn to_instant(&self, at_s: u64) -> Option<Instant> {
        let left_ms = at_s.saturating_mul(1_000).saturating_sub(self.broker.node().now_ms());
        Instant::now().checked_add(Duration::from_millis(left_ms))
    }
}
