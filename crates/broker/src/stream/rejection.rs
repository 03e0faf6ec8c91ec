//! Why a client may not read a stream, or no longer. Start at [`Rejection`].

use thiserror::Error;
use zwerm_access::{Client, MountError, Policy, RuleSource};
use zwerm_cluster::{Cluster, StreamError};
use zwerm_state_machine::InvalidStart;
use zwerm_wire::{ReasonCode, TopicFilter};

use crate::access::DeniedOperation;
use crate::delivery::{LocalSessions, Mailbox};

/// The maximum number of streams that one connection reads at once.
pub(crate) const MAX_READERS_PER_CONNECTION: usize = 4;

/// The reason for rejecting or ending a subscription to a stream. Its text is the Reason String.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub(crate) enum Rejection {
    #[error("expected $SYS/stream/NAME/START/FILTER, such as $SYS/stream/orders/-15m/#")]
    Malformed,
    #[error(
        "a shared subscription cannot read a stream; use `zwerm ctl connector replay` to give it the messages"
    )]
    Shared,
    #[error(
        "a persistent session cannot read a stream; connect with a clean session and no session expiry, or use `zwerm \
         ctl connector replay`"
    )]
    Persistent,
    #[error("invalid start: {0}")]
    Start(#[from] InvalidStart),
    #[error(transparent)]
    Stream(#[from] StreamError),
    #[error(transparent)]
    Mount(MountError),
    #[error("none of the client's roles is among the readers of the stream; add one to `readers`")]
    NotReader,
    #[error("the ACL does not allow the client to subscribe to the filter after the start")]
    Denied,
    #[error("the authorization service is unavailable; retry later")]
    Undecided,
    #[error("the client has reached the max_subscriptions limit of its role")]
    RoleLimit,
    #[error(
        "a connection can read at most {MAX_READERS_PER_CONNECTION} streams at once; unsubscribe from one"
    )]
    ConnectionLimit,
    #[error("the node has reached limits.stream_readers; retry later, or raise the limit")]
    NodeLimit,
}

impl Rejection {
    /// Returns the reason code for SUBACK.
    pub(crate) fn reason(self) -> ReasonCode {
        match self {
            Self::Undecided | Self::Stream(StreamError::Unavailable) => ReasonCode::UnspecifiedError,
            Self::Malformed | Self::Persistent | Self::Start(_) | Self::Stream(_) => {
                ReasonCode::TopicFilterInvalid
            }
            Self::Shared => ReasonCode::SharedSubscriptionsNotSupported,
            Self::Mount(_) | Self::NotReader | Self::Denied => ReasonCode::NotAuthorized,
            Self::RoleLimit | Self::ConnectionLimit | Self::NodeLimit => ReasonCode::QuotaExceeded,
        }
    }

    /// Adds it to the node's history of denials, because an MQTT 3 client learns no cause.
    pub(crate) fn record(
        self,
        cluster: &Cluster,
        local: &LocalSessions,
        mailbox: &Mailbox,
        subscription: &TopicFilter,
    ) {
        mailbox.permissions().record_denial(
            &local.rules,
            cluster.now_ms(),
            DeniedOperation::Subscribe,
            subscription.as_str(),
            || Some((RuleSource::Policy, self.to_string())),
        );
    }
}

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
