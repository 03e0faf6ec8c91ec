//! Changes the ACL rules of a running cluster, by denying a topic to all clients and allowing it again.
//!
//! It sends each change to a random node and relies only on the response. Once a denial has returned, the oracle
//! requires every node to enforce it. Start at [`AclMutator::tick`].

use std::sync::Arc;

use tokio::sync::oneshot;
use zwerm_access::{Action, Change, EVERYONE, Effect, Origin, Role, Rule};
use zwerm_cluster::{AccessError, ChangeAccess};
use zwerm_oracle::EventKind;

use crate::node::Node;
use crate::recorder::Recorder;
use crate::rng::Rng;

/// The topic that is denied and allowed.
pub(crate) const GUARDED_TOPIC: &str = "f/0";
/// The time between two changes.
const PAUSE_MS: std::ops::Range<u64> = 200..3_000;
/// How long to wait for a response, because the node may have failed.
const REQUEST_TIMEOUT_MS: u64 = 25_000;

type ResponseReceiver = oneshot::Receiver<Result<u64, AccessError>>;

/// An administrator that keeps changing the ACL rules.
pub(crate) struct AclMutator {
    rng: Rng,
    next_ms: u64,
    pending: Option<PendingChange>,
    /// Whether the last change is known to have been applied, and allows everything.
    is_allowed: bool,
    /// The percentage of changes that deny the topic.
    deny_percent: u64,
}

struct PendingChange {
    response: ResponseReceiver,
    denies: bool,
    deadline_ms: u64,
}

impl AclMutator {
    pub(crate) fn new(mut rng: Rng) -> Self {
        let next_ms = rng.within(PAUSE_MS);
        Self { rng, next_ms, pending: None, is_allowed: true, deny_percent: 60 }
    }

    /// Sets the percentage of changes that deny the topic, until the run ends.
    pub(crate) fn with_deny_percent(self, deny_percent: u64) -> Self {
        Self { deny_percent, ..self }
    }

    /// Returns whether everything is allowed again.
    pub(crate) fn is_settled(&self) -> bool {
        self.is_allowed && self.pending.is_none()
    }

    /// Checks the pending change, or submits the next one if it is due.
    pub(crate) fn tick(&mut self, now_ms: u64, is_ending: bool, nodes: &[Node], recorder: &mut Recorder) {
        if let Some(pending) = &mut self.pending {
            let succeeded = match pending.response.try_recv() {
                Ok(response) => response.is_ok(),
                Err(oneshot::error::TryRecvError::Empty) if now_ms < pending.deadline_ms => return,
                Err(_) => false,
            };
            if succeeded && pending.denies {
                record_event(recorder, now_ms, EventKind::Forbidden { topic: GUARDED_TOPIC.into() });
            }
            self.is_allowed = succeeded && !pending.denies;
            self.pending = None;
            self.next_ms = now_ms + self.rng.within(PAUSE_MS);
        } else if now_ms >= self.next_ms && !(is_ending && self.is_allowed) {
            self.submit(now_ms, is_ending, nodes, recorder);
        }
    }

    fn submit(&mut self, now_ms: u64, is_ending: bool, nodes: &[Node], recorder: &mut Recorder) {
        self.next_ms = now_ms + self.rng.within(PAUSE_MS);
        let index = usize::try_from(self.rng.within(0..nodes.len() as u64)).unwrap_or_default();
        let denies = !is_ending && self.rng.percent(self.deny_percent);
        let Some(response) =
            nodes.get(index).and_then(|node| node.change_access(|version| policy_change(denies, version)))
        else {
            return;
        };
        // The change may take effect from now on, whatever the response is.
        let topic = GUARDED_TOPIC.into();
        record_event(
            recorder,
            now_ms,
            if denies { EventKind::Forbidding { topic } } else { EventKind::Allowed { topic } },
        );
        self.is_allowed = false;
        self.pending = Some(PendingChange { response, denies, deadline_ms: now_ms + REQUEST_TIMEOUT_MS });
    }
}

fn record_event(recorder: &mut Recorder, now_ms: u64, kind: EventKind) {
    recorder.push(now_ms, &Arc::from("rules"), 0, kind);
}

/// Builds a change that is conditional on the policy `version`, so that a delayed older change cannot overwrite it.
fn policy_change(denies: bool, version: u64) -> ChangeAccess {
    let denial = Rule::new(Effect::Deny, Action::All, [GUARDED_TOPIC]);
    let all = Rule::new(Effect::Allow, Action::All, []);
    let rules = denial.into_iter().filter(|_| denies).chain(all).map(Arc::new).collect();
    let role = Role { rules, ..Role::default() };
    ChangeAccess {
        changes: vec![Change::Role(EVERYONE.into(), Some(Arc::new(role)))],
        base: version,
        origin: Origin::Api,
        by: "rules".to_owned(),
    }
}
