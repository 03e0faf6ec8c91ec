//! Tokens and sessions in memory, with a clock that the test advances.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use zwerm_admin::{ControlError, ControlFuture, Credentials, LoginSession, SecretHash};
use zwerm_api_types::{ApiRole, NewToken, TokenRow};

/// Unlike a cluster, it keeps the sessions of a revoked token, so that the tests see the server's own checks.
#[derive(Default)]
pub(crate) struct FakeCredentials {
    now_ms: AtomicU64,
    pub(crate) has_lost_quorum: AtomicBool,
    pub(crate) tokens: Mutex<BTreeMap<SecretHash, TokenRow>>,
    pub(crate) sessions: Mutex<BTreeMap<SecretHash, LoginSession>>,
}

impl FakeCredentials {
    pub(crate) fn advance_s(&self, seconds: u64) {
        self.now_ms.fetch_add(seconds * 1000, Ordering::Relaxed);
    }

    /// Adds a token whose secret is `zwerm_` followed by its name.
    pub(crate) fn grant(&self, name: &str, role: ApiRole) {
        let token = TokenRow { name: name.into(), role, created_ms: 0, expires_ms: None };
        self.tokens.lock().insert(Sha256::digest(format!("zwerm_{name}")).into(), token);
    }

    fn write<T: Send + 'static>(
        &self,
        change: impl FnOnce() -> Result<T, ControlError>,
    ) -> ControlFuture<'_, T> {
        let is_down = self.has_lost_quorum.load(Ordering::Relaxed);
        Box::pin(ready(if is_down { Err(ControlError::Unavailable("no quorum".into())) } else { change() }))
    }
}

impl Credentials for FakeCredentials {
    fn now_ms(&self) -> u64 {
        self.now_ms.load(Ordering::Relaxed)
    }

    fn tokens(&self) -> Vec<TokenRow> {
        self.tokens.lock().values().cloned().collect()
    }

    fn find_token(&self, hash: &SecretHash) -> Option<TokenRow> {
        self.tokens.lock().get(hash).cloned()
    }

    fn add_token(&self, token: NewToken, hash: SecretHash, _by: String) -> ControlFuture<'_, TokenRow> {
        let NewToken { name, role, expires_in_s } = token;
        let created_ms = self.now_ms();
        let expires_ms = expires_in_s.map(|seconds| created_ms + u64::from(seconds) * 1000);
        self.write(|| {
            Ok(self
                .tokens
                .lock()
                .entry(hash)
                .or_insert(TokenRow { name, role, created_ms, expires_ms })
                .clone())
        })
    }

    fn remove_token(&self, name: String, _by: String) -> ControlFuture<'_, TokenRow> {
        self.write(|| {
            let removed = self.tokens.lock().extract_if(.., |_, token| token.name == name).next();
            removed.map(|(_, token)| token).ok_or_else(|| ControlError::NotFound("no such token".into()))
        })
    }

    fn find_session(&self, hash: &SecretHash) -> Option<LoginSession> {
        self.sessions.lock().get(hash).cloned()
    }

    fn add_session(&self, hash: SecretHash, session: LoginSession) -> ControlFuture<'_, ()> {
        self.write(|| {
            self.sessions.lock().insert(hash, session);
            Ok(())
        })
    }

    fn remove_session(&self, hash: SecretHash) -> ControlFuture<'_, ()> {
        self.write(|| {
            self.sessions.lock().remove(&hash);
            Ok(())
        })
    }
}
