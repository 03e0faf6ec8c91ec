//! Why a client may not read a stream, or no longer. Start at [`Rejection`].

use thiserror::Error;
use zwerm_access::MountError;
use zwerm_cluster::StreamError;
use zwerm_state_machine::InvalidStart;
use zwerm_wire::ReasonCode;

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
}
