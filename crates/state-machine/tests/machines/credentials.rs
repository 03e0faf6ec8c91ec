//! API tokens and dashboard sessions: their limits, revocation, retries, and what a restored cluster keeps.

use bytes::Bytes;
use zwerm_state_machine::limits::{MAX_API_TOKENS, MAX_DASHBOARD_SESSIONS};
use zwerm_state_machine::records::control_command::Command;
use zwerm_state_machine::records::control_reply::Reply;
use zwerm_state_machine::records::dashboard_session::Origin;
use zwerm_state_machine::records::set_credentials::Change;
use zwerm_state_machine::records::{ApiRole, ApiToken, DashboardSession, Refusal, SetCredentials};
use zwerm_state_machine::{Control, TokenNameError, check_token_name};

use crate::access::{formed, full_change};
use crate::commands::*;

// The feature levels of the logs that these tests replay.
const ACCESS: u32 = 3;
const API_TOKENS: u32 = 4;

const HOUR_MS: u64 = 3_600_000;

/// Returns the hash of the secret with this number.
fn hash(secret: u16) -> Bytes {
    secret.to_be_bytes().repeat(16).into()
}

/// Builds a command whose ID depends only on its kind and secret, so that building it again yields a retry.
fn set(change: Change) -> Command {
    let (kind, hash) = match &change {
        Change::AddToken(token) => (1, &token.hash),
        Change::RemoveToken(hash) => (2, hash),
        Change::AddSession(session) => (3, &session.hash),
        Change::RemoveSession(hash) => (4, hash),
    };
    let id = hash.iter().take(2).fold(kind, |id, byte| (id << 8) + u64::from(*byte));
    Command::SetCredentials(SetCredentials { change: Some(change), id, by: "anna".to_owned() })
}

fn token(name: &str, secret: u16) -> ApiToken {
    let name = name.to_owned();
    let role = ApiRole::Operate.into();
    ApiToken { name, hash: hash(secret), role, created_ms: NOW, expires_ms: NOW + 2 * HOUR_MS }
}

pub(crate) fn add_token(name: &str, secret: u16) -> Command {
    set(Change::AddToken(token(name, secret)))
}

pub(crate) fn remove_token(secret: u16) -> Command {
    set(Change::RemoveToken(hash(secret)))
}

pub(crate) fn session_of(name: &str, token: u16, secret: u16) -> DashboardSession {
    DashboardSession {
        hash: hash(secret),
        name: name.to_owned(),
        role: ApiRole::Operate.into(),
        created_ms: 0,
        expires_ms: NOW + HOUR_MS,
        origin: Some(Origin::TokenHash(hash(token))),
    }
}

pub(crate) fn add_session(session: DashboardSession) -> Command {
    set(Change::AddSession(session))
}

pub(crate) fn end_session(secret: u16) -> Command {
    set(Change::RemoveSession(hash(secret)))
}

/// Applies a command that must succeed, without the cost of a digest.
fn apply_at(control: &mut Control, at_ms: u64, command: Command) {
    let reply = control.apply(&control_command(at_ms, command)).reply;
    assert!(matches!(reply, Some(Reply::Applied(_))), "{reply:?}");
}

fn with_tokens(names: &[&str]) -> Control {
    let mut control = formed(API_TOKENS);
    for (secret, name) in (1..).zip(names) {
        apply_at(&mut control, NOW, add_token(name, secret));
    }
    control
}

fn names(control: &Control) -> Vec<&str> {
    control.credentials().tokens().map(|token| &*token.name).collect()
}

fn has_session(control: &Control, secret: u16) -> bool {
    control.credentials().session(&hash(secret)).is_some()
}

#[test]
fn token_names_are_validated() {
    for name in ["ci", "anna@example.com", "A-b_c.1", ".x", "tokens", &"x".repeat(64)] {
        assert_eq!(check_token_name(name), Ok(()), "{name}");
    }
    for name in ["", ".", "..", "a b", "a/b", "é", "a\n", &"x".repeat(65)] {
        assert_eq!(check_token_name(name), Err(TokenNameError::Invalid), "{name}");
    }
    for name in ["local", "token", "unknown", "file", "Local"] {
        assert!(matches!(check_token_name(name), Err(TokenNameError::Reserved(_))), "{name}");
    }
}

#[test]
fn invalid_and_unsupported_commands_have_no_effect() {
    assert_eq!(apply(&mut formed(ACCESS), add_token("ci", 1)), Err(Refusal::Level));
    let mut control = with_tokens(&["ci"]);
    let new = token("new", 2);
    let session = session_of("ci", 1, 9);
    let same_secret = Some(Change::AddToken(token("new", 1)));
    let short_mac = Some(Origin::TokenFileMac(Bytes::new()));
    for (command, reason) in [
        (add_token("ci", 2), Refusal::NameTaken),
        (add_token("local", 2), Refusal::Invalid),
        (set(Change::AddToken(ApiToken { role: 9, ..new.clone() })), Refusal::Invalid),
        (set(Change::AddToken(ApiToken { hash: "short".into(), ..new })), Refusal::Invalid),
        (
            Command::SetCredentials(SetCredentials { change: same_secret, ..Default::default() }),
            Refusal::Invalid,
        ),
        (Command::SetCredentials(SetCredentials::default()), Refusal::Invalid),
        (remove_token(2), Refusal::UnknownToken),
        (add_session(session_of("other", 1, 9)), Refusal::UnknownToken),
        (
            add_session(DashboardSession { role: ApiRole::Admin.into(), ..session.clone() }),
            Refusal::UnknownToken,
        ),
        (add_session(DashboardSession { role: 0, ..session.clone() }), Refusal::Invalid),
        (add_session(DashboardSession { origin: None, ..session.clone() }), Refusal::Invalid),
        (add_session(DashboardSession { origin: short_mac, ..session }), Refusal::Invalid),
    ] {
        assert_eq!(apply(&mut control, command.clone()), Err(reason), "{command:?}");
    }
}

#[test]
fn the_number_of_tokens_is_limited() {
    let all: Vec<String> = (0..MAX_API_TOKENS).map(|number| number.to_string()).collect();
    let mut control = with_tokens(&all.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(apply(&mut control, add_token("more", 5_000)), Err(Refusal::Limit));
    apply(&mut control, remove_token(1)).unwrap();
    apply(&mut control, add_token("more", 5_000)).unwrap();
}

#[test]
fn a_revocation_is_final_for_the_token_and_its_sessions() {
    let mut control = with_tokens(&["ci", "other"]);
    apply(&mut control, add_session(session_of("ci", 1, 10))).unwrap();
    apply(&mut control, add_session(session_of("other", 2, 11))).unwrap();
    apply(&mut control, remove_token(1)).unwrap();
    for secret in 100..200 {
        apply_at(&mut control, NOW, add_session(session_of("other", 2, secret)));
    }
    let mut control = Control::decode_snapshot(&control.encode_snapshot()).unwrap();
    apply(&mut control, add_token("ci", 1)).unwrap();
    assert_eq!(
        names(&control),
        ["other"],
        "a late retry does not bring the token back, even after many logins"
    );
    apply(&mut control, add_token("ci", 3)).unwrap();
    apply(&mut control, remove_token(1)).unwrap();
    assert_eq!(names(&control), ["ci", "other"], "a late retry does not revoke the successor");
    assert_eq!(apply(&mut control, add_session(session_of("ci", 1, 12))), Err(Refusal::UnknownToken));
    assert_eq!([10, 11, 12].map(|secret| has_session(&control, secret)), [false, true, false]);
}

#[test]
fn a_session_ends_with_its_logout_or_with_the_lifetime_of_its_token() {
    let mut control = with_tokens(&["ci"]);
    let login = add_session(DashboardSession { expires_ms: u64::MAX, ..session_of("ci", 1, 10) });
    apply(&mut control, login.clone()).unwrap();
    let session = control.credentials().session(&hash(10)).unwrap();
    assert_eq!((session.created_ms, session.expires_ms), (NOW, NOW + 2 * HOUR_MS));
    apply(&mut control, end_session(10)).unwrap();
    apply(&mut control, login).unwrap();
    assert!(!has_session(&control, 10), "a late retry does not undo the logout");
}

#[test]
fn a_flood_of_logins_evicts_expired_sessions_and_then_only_its_own() {
    let mut control = with_tokens(&["anna", "flood"]);
    apply_at(&mut control, NOW, add_session(session_of("anna", 1, 10)));
    let brief = DashboardSession { expires_ms: NOW + 1, ..session_of("anna", 1, 11) };
    apply_at(&mut control, NOW, add_session(brief));
    let end = 100 + u16::try_from(MAX_DASHBOARD_SESSIONS).unwrap() + 9;
    for secret in 100..end {
        apply_at(&mut control, NOW + u64::from(secret), add_session(session_of("flood", 2, secret)));
    }
    assert_eq!([10, 11].map(|secret| has_session(&control, secret)), [true, false]);
    assert_eq!([109, 110, end - 1].map(|secret| has_session(&control, secret)), [false, true, true]);
    apply_at(&mut control, NOW + 5_000, add_session(session_of("anna", 1, 12)));
    assert_eq!([10, 12, 110].map(|secret| has_session(&control, secret)), [true, true, false]);
    assert_eq!(control.credentials().sessions().count(), MAX_DASHBOARD_SESSIONS);
}

#[test]
fn token_changes_are_audited_without_changing_the_policy() {
    let mut control = with_tokens(&["ci", "gone"]);
    apply(&mut control, add_session(session_of("ci", 1, 10))).unwrap();
    apply(&mut control, remove_token(2)).unwrap();
    let mut control = Control::decode_snapshot(&control.encode_snapshot()).unwrap();
    let audit = control.access().changes();
    let audit: Vec<String> = audit.map(|one| format!("{} {} {}", one.version, one.by, one.what[0])).collect();
    let new = |name| format!("0 anna token {name}: new, with role operate");
    assert_eq!(audit, [new("ci"), new("gone"), "0 anna token gone: deleted".to_owned()]);
    // This change is based on version 0.
    apply(&mut control, Command::SetAccess(full_change())).unwrap();
    assert_eq!((names(&control), has_session(&control, 10)), (vec!["ci"], true));
}

#[test]
fn a_restored_cluster_has_the_tokens_and_no_sessions() {
    let mut old = with_tokens(&["ci"]);
    apply(&mut old, add_session(session_of("ci", 1, 10))).unwrap();
    let mut new = formed(1);
    new.adopt_access(&old);
    let new = Control::decode_snapshot(&new.encode_snapshot()).unwrap();
    assert_eq!((new.credentials().token("ci"), has_session(&new, 10)), (Some(&token("ci", 1)), false));
}

#[test]
fn recovery_keeps_tokens_and_revocations_that_follow_lost_entries() {
    let mut control = Control::new();
    // The bootstrap is lost, and so is the revocation of the first token named `ci`.
    for command in [add_token("ci", 1), add_token("gone", 2), remove_token(2), add_token("ci", 3)] {
        control.apply_after_gap(&control_command(NOW, command));
    }
    assert!(control.credentials().tokens().eq([&token("ci", 3)]));
}

#[test]
fn replaying_a_log_over_its_own_snapshot_revokes_a_token_again() {
    let others: Vec<String> = (0..100).map(|number| number.to_string()).collect();
    let mut control = with_tokens(&others.iter().map(String::as_str).collect::<Vec<_>>());
    apply(&mut control, remove_token(1)).unwrap();
    // The ID of the first command is forgotten by now, and that of the revocation is not.
    apply(&mut control, add_token("0", 1)).unwrap();
    apply(&mut control, remove_token(1)).unwrap();
    assert_eq!(control.credentials().token("0"), None);
}
