//! Gives the HTTP API access to the API tokens and dashboard sessions that the control group stores.
//!
//! Lookups read this node's copy of the control state, so they also work without a quorum. Start at
//! [`StoredCredentials`].

use std::sync::Arc;

use bytes::Bytes;
use subtle::ConstantTimeEq as _;
use zwerm_admin::{ControlError, ControlFuture, Credentials, LoginSession, SecretHash, SessionOrigin};
use zwerm_api_types::{ApiRole, NewToken, TokenRow};
use zwerm_cluster::{Cluster, CredentialsError};
use zwerm_state_machine::records::dashboard_session::Origin;
use zwerm_state_machine::records::set_credentials::Change;
use zwerm_state_machine::records::{self, ApiToken, DashboardSession};
use zwerm_state_machine::{Control, check_token_name};

/// This node's implementation of [`Credentials`].
#[derive(Debug)]
pub(crate) struct StoredCredentials {
    cluster: Cluster,
}

impl StoredCredentials {
    pub(crate) fn new(cluster: Cluster) -> Self {
        Self { cluster }
    }

    fn control(&self) -> Arc<Control> {
        self.cluster.control.state()
    }

    /// Returns the hash and the description of a token.
    fn named_token(&self, name: &str) -> Result<(Bytes, TokenRow), ControlError> {
        let control = self.control();
        let found = control.credentials().token(name).map(|token| (token.hash.clone(), token_row(token)));
        found.ok_or_else(|| {
            ControlError::NotFound(format!("there is no token {name:?}; see `zwerm ctl token list`"))
        })
    }

    async fn change(&self, change: Change, by: String) -> Result<(), ControlError> {
        self.cluster.change_credentials(change, by).await.map_err(|error| match error {
            CredentialsError::UnknownToken => ControlError::NotFound(error.to_string()),
            CredentialsError::Invalid => ControlError::Invalid(error.to_string()),
            CredentialsError::Unavailable => ControlError::Unavailable(error.to_string()),
            _ => ControlError::Refused(error.to_string()),
        })
    }
}

impl Credentials for StoredCredentials {
    fn now_ms(&self) -> u64 {
        self.cluster.now_ms()
    }

    fn tokens(&self) -> Vec<TokenRow> {
        self.control().credentials().tokens().map(token_row).collect()
    }

    fn find_token(&self, hash: &SecretHash) -> Option<TokenRow> {
        let is_match = |token: &&ApiToken| bool::from(token.hash[..].ct_eq(hash));
        self.control().credentials().tokens().find(is_match).map(token_row)
    }

    fn add_token(&self, token: NewToken, hash: SecretHash, by: String) -> ControlFuture<'_, TokenRow> {
        Box::pin(async move {
            let token = token_record(token, &hash, self.now_ms())?;
            if self.control().credentials().token(&token.name).is_some() {
                let reason =
                    format!("token {:?} already exists; choose another name, or remove it first", token.name);
                return Err(ControlError::Refused(reason));
            }
            let row = token_row(&token);
            self.change(Change::AddToken(token), by).await?;
            Ok(row)
        })
    }

    fn remove_token(&self, name: String, by: String) -> ControlFuture<'_, TokenRow> {
        Box::pin(async move {
            let (hash, row) = self.named_token(&name)?;
            self.change(Change::RemoveToken(hash), by).await?;
            Ok(row)
        })
    }

    fn find_session(&self, hash: &SecretHash) -> Option<LoginSession> {
        self.control().credentials().session(hash).and_then(login_session)
    }

    fn add_session(&self, hash: SecretHash, session: LoginSession) -> ControlFuture<'_, ()> {
        Box::pin(async move {
            let LoginSession { name, role, expires_ms, origin } = session;
            let origin = Some(match origin {
                SessionOrigin::NamedToken => Origin::TokenHash(self.named_token(&name)?.0),
                SessionOrigin::TokenFile(mac) => Origin::TokenFileMac(Bytes::copy_from_slice(&mac)),
                SessionOrigin::Local => Origin::Local(true),
            });
            let hash = Bytes::copy_from_slice(&hash);
            let role = role_record(role).into();
            let session = DashboardSession { hash, name, role, created_ms: 0, expires_ms, origin };
            self.change(Change::AddSession(session), String::new()).await
        })
    }

    fn remove_session(&self, hash: SecretHash) -> ControlFuture<'_, ()> {
        Box::pin(async move {
            // Anyone can request a logout, so a made-up cookie must not cause a write to the Raft log.
            if self.find_session(&hash).is_none() {
                return Ok(());
            }
            self.change(Change::RemoveSession(Bytes::copy_from_slice(&hash)), String::new()).await
        })
    }
}

/// Validates a new token, and returns its record.
fn token_record(token: NewToken, hash: &SecretHash, now_ms: u64) -> Result<ApiToken, ControlError> {
    let NewToken { name, role, expires_in_s } = token;
    check_token_name(&name).map_err(|error| ControlError::Invalid(error.to_string()))?;
    if expires_in_s == Some(0) {
        let reason = "expires_in_s must be at least 1; omit it for a token that does not expire";
        return Err(ControlError::Invalid(reason.to_owned()));
    }
    Ok(ApiToken {
        name,
        hash: Bytes::copy_from_slice(hash),
        role: role_record(role).into(),
        created_ms: now_ms,
        expires_ms: expires_in_s.map_or(0, |seconds| now_ms.saturating_add(u64::from(seconds) * 1_000)),
    })
}

fn token_row(token: &ApiToken) -> TokenRow {
    TokenRow {
        name: token.name.clone(),
        role: role_from_record(token.role()),
        created_ms: token.created_ms,
        expires_ms: Some(token.expires_ms).filter(|expires_ms| *expires_ms != 0),
    }
}

fn login_session(session: &DashboardSession) -> Option<LoginSession> {
    let origin = match session.origin.as_ref()? {
        Origin::TokenHash(_) => SessionOrigin::NamedToken,
        Origin::TokenFileMac(mac) => SessionOrigin::TokenFile(mac[..].try_into().ok()?),
        Origin::Local(_) => SessionOrigin::Local,
    };
    let name = session.name.clone();
    let role = role_from_record(session.role());
    Some(LoginSession { name, role, expires_ms: session.expires_ms, origin })
}

fn role_record(role: ApiRole) -> records::ApiRole {
    match role {
        ApiRole::Read => records::ApiRole::Read,
        ApiRole::Operate => records::ApiRole::Operate,
        ApiRole::Admin => records::ApiRole::Admin,
    }
}

fn role_from_record(role: records::ApiRole) -> ApiRole {
    match role {
        // The state machine stores no credential without a role.
        records::ApiRole::Unspecified | records::ApiRole::Read => ApiRole::Read,
        records::ApiRole::Operate => ApiRole::Operate,
        records::ApiRole::Admin => ApiRole::Admin,
    }
}
