//! Checks whether a client's roles may read a stream, and records rejections. Start at [`check_role`].

use zwerm_access::{Client, Policy, RuleSource};
use zwerm_cluster::{Cluster, StreamError};
use zwerm_wire::TopicFilter;

use super::rejection::Rejection;
use crate::access::DeniedOperation;
use crate::delivery::{LocalSessions, Mailbox};

/// Checks that one of the client's roles may read a stream. The ACL alone does not suffice, because the history may be
/// older than the client's rights.
pub(crate) fn check_role(cluster: &Cluster, mailbox: &Mailbox, stream: &str) -> Result<(), Rejection> {
    check_roles(cluster, &cluster.control.access().policy, &mailbox.permissions().client(), stream)
}

/// Like [`check_role`], for any client and policy.
pub(crate) fn check_roles(
    cluster: &Cluster,
    policy: &Policy,
    client: &Client<'_>,
    stream: &str,
) -> Result<(), Rejection> {
    let control = cluster.control.state();
    let readers = &control.connectors().stream(stream).ok_or(StreamError::NotFound)?.readers;
    let is_reader = policy.roles_of(client).any(|(role, _)| readers.iter().any(|reader| **reader == **role));
    if is_reader { Ok(()) } else { Err(Rejection::NotReader) }
}

/// Adds a rejection to the node's history of denials, because an MQTT 3 client learns no cause.
pub(crate) fn record_rejection(
    cluster: &Cluster,
    local: &LocalSessions,
    mailbox: &Mailbox,
    subscription: &TopicFilter,
    rejection: Rejection,
) {
    mailbox.permissions().record_denial(
        &local.rules,
        cluster.now_ms(),
        DeniedOperation::Subscribe,
        subscription.as_str(),
        || Some((RuleSource::Policy, rejection.to_string())),
    );
}
