//! Verifies passwords within the CPU that the node has, and reports every outcome to the login throttle.
//!
//! A hash takes between 5 and 500 ms, so it is computed only for a client that is still there when its turn comes. Start at
//! [`PasswordChecker::begin`] and [`PasswordChecker::verify`].

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use bytestring::ByteString;
use tokio::time::Instant;
use tracing::{info, warn};
use zwerm_credentials::{Credential, PasswordVerifier};

use crate::authentication::Denial;
use crate::login_throttle::{Guess, LoginThrottle, Reputation};
use crate::wait_queue::{Priority, WaitQueue};

/// The maximum number of concurrent memory-hard password checks, so that a reconnect storm cannot exhaust memory.
const MAX_MEMORY_HARD_CHECKS: usize = 2;

/// Returns whether the client of a login has given up. It is asked before a password is hashed or a token is verified.
pub type HasLeft<'a> = &'a mut (dyn FnMut() -> bool + Send);

/// The password verification state, shared by all listeners.
#[derive(Debug)]
pub(crate) struct PasswordChecker {
    /// The password verifier, created on first use.
    passwords: OnceLock<PasswordVerifier>,
    /// Limits concurrent checks, each of which occupies a CPU.
    checks: Arc<WaitQueue>,
    /// Limits concurrent memory-hard checks, each of which needs up to 128 MiB.
    memory_hard_checks: WaitQueue,
    pub(crate) throttle: LoginThrottle,
}

/// A login that the throttle has let through, and whose outcome it must learn.
#[derive(Debug, Clone)]
pub(crate) struct PendingLogin {
    user: ByteString,
    pub(crate) guess: Guess,
    reputation: Reputation,
}

impl PasswordChecker {
    pub(crate) fn new(login_failures: u32, checks: Arc<WaitQueue>) -> Self {
        Self {
            passwords: OnceLock::new(),
            memory_hard_checks: checks.with_permits(MAX_MEMORY_HARD_CHECKS),
            checks,
            throttle: LoginThrottle::new(login_failures),
        }
    }

    pub(crate) fn passwords(&self) -> &PasswordVerifier {
        self.passwords.get_or_init(|| PasswordVerifier::new(rand::random()))
    }

    /// Asks the throttle about a login. `key` identifies the account of `user`, and `password` is `None` for SCRAM.
    pub(crate) fn begin(
        &self,
        user: &str,
        key: &str,
        password: Option<&[u8]>,
        address: Option<IpAddr>,
    ) -> Result<PendingLogin, Denial> {
        let guess = self.throttle.guess(key, password, address);
        match self.throttle.check(&guess, Instant::now().into_std()) {
            Reputation::Blocked => Err(Denial::Throttled),
            reputation => Ok(PendingLogin { user: user.into(), guess, reputation }),
        }
    }

    /// Asks the throttle again after a wait. Guesses that are sent in parallel would otherwise all get an answer.
    pub(crate) fn recheck(&self, login: &PendingLogin) -> Result<(), Denial> {
        let is_blocked = login.reputation != Reputation::Known
            && self.throttle.check(&login.guess, Instant::now().into_std()) == Reputation::Blocked;
        if is_blocked { Err(Denial::Throttled) } else { Ok(()) }
    }

    /// Checks a password, and records the outcome. Without a credential, the check takes the usual time and fails.
    pub(crate) async fn verify(
        self: &Arc<Self>,
        login: PendingLogin,
        credentials: &[Credential],
        password: &[u8],
        has_left: HasLeft<'_>,
    ) -> Result<(), Denial> {
        // Most logins of a storm never get their turn, so this is left until it is needed.
        let prepare = || self.passwords().attempt(&login.user, credentials, password);
        // Any other login must wait for its turn even if it is cached. A client could otherwise test guesses without being
        // counted, by leaving whenever the answer does not come at once.
        if login.reputation == Reputation::Known && self.passwords().is_cached(&prepare()) {
            return Ok(());
        }
        let priority = if login.reputation == Reputation::Suspect { Priority::Low } else { Priority::Normal };
        let memory_hard_permit = if PasswordVerifier::is_memory_hard(credentials) {
            Some(self.memory_hard_checks.acquire_with(priority).await.ok_or(Denial::Busy)?)
        } else {
            None
        };
        let priority = if memory_hard_permit.is_some() { Priority::Kept } else { priority };
        let permit = self.checks.acquire_with(priority).await.ok_or(Denial::Busy)?;
        if has_left() {
            return Err(Denial::Abandoned);
        }
        self.recheck(&login)?;
        let attempt = prepare();
        if self.passwords().is_cached(&attempt) {
            return self.record(&login, true);
        }
        let checker = Arc::clone(self);
        let check = tokio::task::spawn_blocking(move || {
            // The hash goes on if this future is dropped, so it must keep the permits and record the outcome itself.
            let _permits = (memory_hard_permit, permit);
            checker.record(&login, checker.passwords().verify(&attempt))
        });
        check.await.unwrap_or(Err(Denial::BadCredentials))
    }

    /// Records whether the password of a login was right, and returns that as a result.
    pub(crate) fn record(&self, login: &PendingLogin, is_right: bool) -> Result<(), Denial> {
        if is_right {
            self.throttle.record_success(&login.guess);
            return Ok(());
        }
        self.record_failure(login, false);
        Err(Denial::BadCredentials)
    }

    /// Records a failed login, and logs the lockout if it starts one. See [`LoginThrottle::record_failure`].
    pub(crate) fn record_failure(&self, login: &PendingLogin, may_be_outage: bool) {
        let (user, address) = (&*login.user, login.guess.address.map(tracing::field::display));
        info!(target: "audit", address, user, reason = "password", "login refused");
        let now = Instant::now().into_std();
        if let Some(lockout) = self.throttle.record_failure(&login.guess, may_be_outage, now) {
            warn!(
                address,
                user,
                scope = lockout.scope,
                blocked = ?lockout.duration,
                "too many failed logins; further attempts are rejected without a password check"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt as _;
    use futures::future::join_all;
    use zwerm_credentials::Mechanism;

    use super::*;

    fn checker(max_waiting: usize) -> Arc<PasswordChecker> {
        Arc::new(PasswordChecker::new(2, Arc::new(WaitQueue::new(1, max_waiting, Duration::from_secs(60)))))
    }

    async fn log_in(
        checker: &Arc<PasswordChecker>,
        password: &str,
        address: &str,
        has_left: bool,
    ) -> Result<(), Denial> {
        let credential = Credential::derive(Mechanism::Sha256, "pencil", b"some salt", 4_096).unwrap();
        let login = checker.begin("anna", "anna", Some(password.as_bytes()), address.parse().ok())?;
        checker.verify(login, &[credential], password.as_bytes(), &mut || has_left).await
    }

    #[tokio::test]
    async fn only_a_client_that_has_logged_in_from_its_address_bypasses_the_queue() {
        let checker = checker(0);
        assert_eq!(log_in(&checker, "pencil", "192.0.2.1", true).await, Err(Denial::Abandoned));
        assert_eq!(log_in(&checker, "pencil", "192.0.2.1", false).await, Ok(()));
        let _hashing = checker.checks.acquire().await.unwrap();
        assert_eq!(log_in(&checker, "pencil", "192.0.2.1", false).await, Ok(()));
        assert_eq!(log_in(&checker, "pencil", "192.0.2.2", false).await, Err(Denial::Busy));
        // A busy node does not tell a right guess from a wrong one.
        for guess in ["pen", "pencil"] {
            assert_eq!(log_in(&checker, guess, "192.0.2.1", false).await, Err(Denial::Busy));
        }
    }

    #[tokio::test]
    async fn parallel_guesses_are_limited_like_consecutive_ones() {
        let checker = checker(100);
        let hashing = checker.checks.acquire().await.unwrap();
        let guesses: Vec<_> = (0..20).map(|guess| guess.to_string()).collect();
        let mut logins = join_all(guesses.iter().map(|guess| log_in(&checker, guess, "192.0.2.1", false)));
        assert!(futures::poll!(&mut logins).is_pending());
        drop(hashing);
        let answers = logins.await;
        assert_eq!(answers.iter().filter(|answer| **answer != Err(Denial::Throttled)).count(), 3);
    }

    #[test]
    fn a_dropped_check_keeps_its_permit_until_its_hash_ends_and_is_counted() {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().max_blocking_threads(1).build();
        runtime.unwrap().block_on(async {
            // This occupies the only thread, so the hash cannot finish.
            let (release, released) = std::sync::mpsc::sync_channel(1);
            let occupied = tokio::task::spawn_blocking(move || released.recv());
            let checker = checker(1);
            assert_eq!(log_in(&checker, "pen", "192.0.2.1", false).now_or_never(), None);
            assert_eq!(checker.checks.available(), 0);

            release.send(()).unwrap();
            occupied.await.unwrap().unwrap();
            assert!(checker.checks.acquire().await.is_some());
            let repeat = checker.begin("anna", "anna", Some(b"pen"), "192.0.2.1".parse().ok());
            assert_eq!(repeat.unwrap().reputation, Reputation::Suspect);
        });
    }
}
