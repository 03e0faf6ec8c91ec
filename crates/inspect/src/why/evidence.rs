//! The query for what only single nodes know about a missing message: ACL decisions, denials and queue overflows.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use zwerm_broker::{AclDecision, AclDenial, DeniedOperation};
use zwerm_wire::{TopicFilter, TopicName};

use crate::local::Local;
use crate::query::Query;

/// Asks a node what it knows about a subscriber, a topic and optionally a publisher.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct FindEvidence {
    pub(super) client_id: String,
    pub(super) topic: String,
    pub(super) publisher: Option<String>,
}

/// What one node knows.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Evidence {
    /// Whether the subscriber may receive the topic, if it is connected to the node.
    pub(super) receive: Option<Decision>,
    /// Whether the publisher may publish to the topic, if it is connected to the node.
    pub(super) publish: Option<Decision>,
    pub(super) denied_subscription: Option<Denial>,
    pub(super) denied_publish: Option<Denial>,
    /// The hash of the subscriber's user name or 0 for none, if the node has a replica of its shard.
    pub(super) user_hash: Option<u64>,
    pub(super) overflow: Option<QueueOverflow>,
}

impl Evidence {
    /// Combines the evidence of two nodes. Replicas count the same overflows, so their counts are not added.
    pub(super) fn merge(self, other: Self) -> Self {
        Self {
            receive: self.receive.or(other.receive),
            publish: self.publish.or(other.publish),
            denied_subscription: self.denied_subscription.max(other.denied_subscription),
            denied_publish: self.denied_publish.max(other.denied_publish),
            user_hash: self.user_hash.or(other.user_hash),
            overflow: self.overflow.max(other.overflow),
        }
    }
}

/// Whether the ACL allows an operation, and the deciding rule.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Decision {
    pub(super) user: Option<String>,
    pub(super) is_allowed: bool,
    pub(super) reason: String,
}

impl From<AclDecision> for Decision {
    fn from(AclDecision { user, is_allowed, reason }: AclDecision) -> Self {
        Self { user, is_allowed, reason }
    }
}

/// An operation that the ACL denied. Later ones are greater.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Denial {
    pub(super) at_ms: u64,
    pub(super) client_id: String,
    /// The topic or filter.
    pub(super) topic: String,
    pub(super) reason: String,
}

/// The drops of a full persistent queue. The record of a replica that knows more is greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct QueueOverflow {
    pub(super) last_ms: u64,
    /// A lower bound of the number of dropped messages.
    pub(super) count: u64,
}

impl Query for FindEvidence {
    const NAME: &'static str = "find_evidence";
    type Reply = Evidence;

    async fn answer(self, local: &Arc<Local>) -> Evidence {
        let Ok(topic) = TopicName::new(self.topic) else { return Evidence::default() };
        let broker = &local.broker;
        let id = self.client_id.as_str();
        let publisher = self.publisher.as_deref();
        let denials = broker.denials();
        let is_by = |denial: &AclDenial, id: &str| denial.client_id == AclDenial::truncate(id);
        let denied_subscription = latest(&denials, DeniedOperation::Subscribe, |denial| {
            is_by(denial, id)
                && TopicFilter::new(denial.topic.as_str()).is_ok_and(|filter| filter.matches(&topic))
        });
        let denied_publish = latest(&denials, DeniedOperation::Publish, |denial| {
            denial.topic == AclDenial::truncate(&topic) && publisher.is_none_or(|id| is_by(denial, id))
        });
        let replica = local.cluster().shard_of(id).and_then(|shard| local.cluster().replicas.get(shard));
        let overflow =
            replica.as_ref().and_then(|view| view.overflows().get(view.state().session(id)?.number()));
        Evidence {
            receive: broker.explain_receive(id, &topic).map(Decision::from),
            publish: publisher.and_then(|id| broker.explain_publish(id, &topic)).map(Decision::from),
            denied_subscription,
            denied_publish,
            user_hash: replica.and_then(|view| view.state().owner(id).map(|entry| entry.user().unwrap_or(0))),
            overflow: overflow.map(|found| QueueOverflow { last_ms: found.last_ms, count: found.count }),
        }
    }
}

fn latest(
    denials: &[AclDenial],
    operation: DeniedOperation,
    is_relevant: impl Fn(&AclDenial) -> bool,
) -> Option<Denial> {
    let found = denials.iter().rfind(|denial| denial.operation == operation && is_relevant(denial))?;
    let AclDenial { at_ms, client_id, topic, reason, .. } = found.clone();
    Some(Denial { at_ms, client_id, topic, reason })
}
