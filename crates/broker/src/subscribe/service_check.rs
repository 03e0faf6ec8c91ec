//! Asks a client's authorization service about its subscriptions: at SUBSCRIBE, when its session is resumed, and when the
//! decisions are cleared.

use std::sync::atomic::Ordering;

use futures::{StreamExt as _, stream};
use tokio::time::Instant;
use zwerm_access::RuleSource;
use zwerm_wire::{QoS, ReasonCode, SubscribeFilter, TopicFilter};

use super::subscribing::Subscribing;
use crate::access::{Answer, ClientPermissions, Decision, DeniedOperation, Operation, Rules, SERVICE_DENIES};
use crate::error::AttachError;

/// The number of concurrent requests about the existing subscriptions of one client.
const CONCURRENT_REQUESTS: usize = 4;
/// The reason for denying a filter to which no decision can be applied.
const INVALID_IN_RULE: &str =
    "with an authorization service, a filter must not exceed 1024 bytes or contain control characters";

/// Returns the answer about a filter, or `None` if the client's own rules decide.
async fn decide(
    client: &ClientPermissions,
    rules: &Rules,
    filter: &TopicFilter,
    qos: QoS,
    deadline: Instant,
) -> Result<Option<Answer>, AttachError> {
    let is_open = client.query(rules, |acl| acl.at(qos).decides_subscription(filter)) == Some(false);
    let Some(service) = client.service().filter(|_| is_open) else { return Ok(None) };
    let answer = service.decide(rules, Operation::Subscribe(qos), service.subject_of(filter), deadline).await;
    Ok(Some(answer.ok_or(AttachError::Undecided)?))
}

fn record_denial(client: &ClientPermissions, rules: &Rules, now_ms: u64, filter: &TopicFilter, reason: &str) {
    client.record_denial(rules, now_ms, DeniedOperation::Subscribe, filter.as_str(), || {
        Some((RuleSource::Service, reason.to_owned()))
    });
}

/// Asks once about existing subscriptions, and stops at the first failure. A denied one stays, and delivers nothing until
/// the service allows it again. If the denial is new and doubtful, the client is held instead.
pub(crate) async fn reauthorize(
    client: &ClientPermissions,
    rules: &Rules,
    now_ms: u64,
    subscriptions: Vec<(TopicFilter, QoS)>,
) -> Result<(), AttachError> {
    let Some(service) = client.service() else { return Ok(()) };
    let requests = stream::iter(subscriptions).map(|(filter, qos)| async move {
        let answer = decide(client, rules, &filter, qos, Instant::now()).await?;
        let decision = answer.map(|answer| answer.decision);
        let is_denied = decision == Some(Decision::Deny);
        let is_new_denial = is_denied && !service.denies(&filter);
        let is_valid = if is_new_denial && answer.is_some_and(|answer| answer.is_doubtful) {
            service.doubt_subscription(&filter, qos)
        } else {
            if is_new_denial {
                record_denial(client, rules, now_ms, &filter, SERVICE_DENIES);
            }
            service.set_subscription(&filter, qos, decision)
        };
        if is_valid {
            rules.has_denied_subscriptions.fetch_or(is_denied, Ordering::AcqRel);
            return Ok(());
        }
        record_denial(client, rules, now_ms, &filter, INVALID_IN_RULE);
        Err(AttachError::Rejected)
    });
    let mut results = requests.buffer_unordered(CONCURRENT_REQUESTS);
    while let Some(result) = results.next().await {
        result?;
    }
    client.invalidate();
    Ok(())
}

impl Subscribing {
    /// Asks about the filters of a SUBSCRIBE that arrived at `since`, and returns the reason to reject each, if any. The
    /// client's ACL then includes the decisions.
    pub(super) async fn ask_service(
        &self,
        filters: &[SubscribeFilter],
        since: Instant,
    ) -> Vec<Option<ReasonCode>> {
        let client = self.mailbox.permissions();
        let Some(service) = client.service() else { return Vec::new() };
        let deadline = since + service.settings.wait;
        let mut rejections = Vec::with_capacity(filters.len());
        for SubscribeFilter { filter, options } in filters {
            let Ok(answer) = decide(client, &self.local.rules, filter, options.qos, deadline).await else {
                break;
            };
            let decision = answer.map(|answer| answer.decision);
            let denial = match decision {
                Some(Decision::Deny) => Some(SERVICE_DENIES),
                _ => (!service.set_subscription(filter, options.qos, decision)).then_some(INVALID_IN_RULE),
            };
            denial.inspect(|reason| {
                record_denial(client, &self.local.rules, self.cluster.now_ms(), filter, reason)
            });
            rejections.push(denial.map(|_| ReasonCode::NotAuthorized));
        }
        for entry in filters.iter().skip(rejections.len()) {
            self.local.counters.undecided.add(1);
            rejections.push(Some(self.reject(&entry.filter, ReasonCode::UnspecifiedError)));
        }
        client.invalidate();
        rejections
    }

    /// Forgets the decisions about those of `filters` that the client neither subscribes to nor reads from a stream.
    pub(super) fn forget_decisions(&self, filters: &[TopicFilter]) {
        let client = self.mailbox.permissions();
        let Some(service) = client.service() else { return };
        let is_used = |filter| {
            self.local.subscriptions.is_recorded(filter, self.key)
                || self.local.stream_readers.uses(self.key, filter)
        };
        for filter in filters.iter().filter(|filter| !is_used(*filter)) {
            service.remove_subscription(filter);
            client.invalidate();
        }
    }
}
