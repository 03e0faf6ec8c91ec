//! Hashes the passwords in a change request, for callers that cannot do so themselves, such as the dashboard.
//!
//! Only the hashes go any further, so a password reaches neither the Raft log nor the audit log. Start at
//! [`PasswordHasher::replace_passwords`].

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::timeout;
use zwerm_admin::ControlError;
use zwerm_api_types::{PolicyChange, Redacted, UserChange};
use zwerm_credentials::{Credential, CredentialError, ITERATIONS, Mechanism, SALT_BYTES};

use super::blocking::run_blocking;

/// The maximum number of passwords in one request. Each takes several milliseconds per mechanism.
const MAX_PASSWORDS: usize = 100;
/// The maximum length of a password in bytes (MQTT 5.0 section 3.1.3.6).
const MAX_PASSWORD_BYTES: usize = 65_535;
/// How long a request waits while the passwords of other requests are hashed.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Hashes the passwords of one request at a time, so that the other cores stay available to clients.
#[derive(Debug)]
pub(super) struct PasswordHasher(Arc<Semaphore>);

impl PasswordHasher {
    pub(super) fn new() -> Self {
        Self(Arc::new(Semaphore::new(1)))
    }

    /// Returns the changes with credentials in place of each password.
    pub(super) async fn replace_passwords(
        &self,
        mut changes: Vec<PolicyChange>,
    ) -> Result<Vec<PolicyChange>, ControlError> {
        let count = users(&mut changes).filter(|user| user.password.is_some()).count();
        if count == 0 {
            return Ok(changes);
        }
        if count > MAX_PASSWORDS {
            return Err(ControlError::Invalid(format!(
                "the request has {count} passwords, and the limit is {MAX_PASSWORDS}; split it, or send hashes in \
                 `credentials`"
            )));
        }
        let Ok(Ok(permit)) = timeout(WAIT_TIMEOUT, Arc::clone(&self.0).acquire_owned()).await else {
            let reason = "this node is busy hashing the passwords of other requests; try again later";
            return Err(ControlError::Unavailable(reason.to_owned()));
        };
        run_blocking(move || {
            // The thread holds the permit, because it continues if the request is cancelled.
            let _permit = permit;
            users(&mut changes).try_for_each(replace_password)?;
            Ok(changes)
        })
        .await
    }
}

fn users(changes: &mut [PolicyChange]) -> impl Iterator<Item = &mut UserChange> {
    changes.iter_mut().filter_map(|change| match change {
        PolicyChange::AddUser(user) | PolicyChange::ChangeUser(user) => Some(user),
        _ => None,
    })
}

fn replace_password(user: &mut UserChange) -> Result<(), ControlError> {
    let Some(Redacted(password)) = user.password.take() else { return Ok(()) };
    let invalid = |reason: &str| ControlError::Invalid(format!("user {:?}: {reason}", user.name));
    if user.credentials.is_some() {
        return Err(invalid("set either `password` or `credentials`, and not both"));
    }
    if password.len() > MAX_PASSWORD_BYTES {
        return Err(invalid(&format!("a password must not be longer than {MAX_PASSWORD_BYTES} bytes")));
    }
    let credentials = credentials(&password).map_err(|error| invalid(&error.to_string()))?;
    user.credentials = Some(Redacted(credentials));
    Ok(())
}

/// Derives a salted credential for each mechanism.
fn credentials(password: &str) -> Result<Vec<String>, CredentialError> {
    let derive = |mechanism| {
        let salt: [u8; SALT_BYTES] = rand::random();
        Credential::derive(mechanism, password, &salt, ITERATIONS).map(|credential| credential.to_string())
    };
    Mechanism::ALL.into_iter().map(derive).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    async fn replaced(changes: Value) -> Result<Vec<PolicyChange>, ControlError> {
        PasswordHasher::new().replace_passwords(from_value(changes).unwrap()).await
    }

    #[tokio::test]
    async fn a_password_becomes_a_credential_for_each_mechanism() {
        let changes =
            json!([{"add_user": {"name": "ben"}}, {"change_user": {"name": "anna", "password": "s3cret"}}]);
        let parsed: Vec<PolicyChange> = from_value(changes.clone()).unwrap();
        assert!(!format!("{parsed:?}").contains("s3cret"));
        let mut changes = replaced(changes).await.unwrap();
        assert_eq!(changes[0], parsed[0]);
        let anna = users(&mut changes).last().unwrap();
        let hashes = &anna.credentials.as_ref().unwrap().0;
        assert_eq!((&anna.password, hashes.len()), (&None, Mechanism::ALL.len()));
        assert!(hashes.iter().all(|hash| hash.parse::<Credential>().unwrap().verify(b"s3cret")));
    }

    #[tokio::test]
    async fn invalid_passwords_are_rejected_without_being_repeated() {
        let user = |password: &str| json!({"add_user": {"name": "anna", "password": password}});
        for (changes, reason) in [
            (json!([user("")]), "must not be empty"),
            (json!([user("s3cret\n")]), "control characters"),
            (json!([user(&"s3cret".repeat(11_000))]), "longer than 65535 bytes"),
            (json!([{"add_user": {"name": "anna", "password": "s3cret", "credentials": []}}]), "not both"),
            (Value::Array(vec![user("s3cret"); MAX_PASSWORDS + 1]), "has 101 passwords"),
        ] {
            let Err(ControlError::Invalid(error)) = replaced(changes).await else { panic!("{reason}") };
            assert!(error.contains(reason) && !error.contains("s3cret"), "{error}");
        }
    }
}
