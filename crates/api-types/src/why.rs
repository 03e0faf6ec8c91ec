//! The explanation of why a client does or does not receive a topic.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::Missing;

/// The parameters of `GET /clients/{id}/why`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct WhyQuery {
    /// The topic name of the message, without wildcards. It includes any mount point, which may be omitted if the client
    /// is named by the ID that it sent.
    pub topic: String,
    /// The client ID of the publisher, if it is known. It enables the checks of the publisher.
    pub publisher: Option<String>,
}

/// The response of `GET /clients/{id}/why`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Explanation {
    /// The subscriber.
    pub client_id: String,
    /// The topic.
    pub topic: String,
    /// The worst result of the checks.
    pub result: CheckResult,
    /// The cause that the answer names, or `null` if no check found one.
    pub cause: Option<Cause>,
    /// The answer, in one or two sentences.
    pub answer: String,
    /// The checks, in the order in which they were made. A check that finds several things has an entry for each.
    pub checks: Vec<Check>,
    /// The nodes and shards that did not respond, and whose data is therefore not included.
    pub missing: Vec<Missing>,
}

/// One step of an explanation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Check {
    /// What was checked: `mount_point`, `session`, `subscription`, `authorization`, `nodes`, `publisher`, `queue` or
    /// `drops`.
    pub name: String,
    /// The result.
    pub result: CheckResult,
    /// The cause that the check found, if any.
    pub cause: Option<Cause>,
    /// What the check found, in complete sentences.
    pub message: String,
    /// What to do about it.
    pub remedy: Option<String>,
}

/// The result of a check, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum CheckResult {
    /// Nothing prevents the delivery.
    Ok,
    /// Some messages may be delayed or missing.
    Warning,
    /// The client does not receive the topic at present.
    Failed,
}

/// Why a message did not arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The client is not connected and has no session.
    NoSession,
    /// The persistent session has expired.
    SessionExpired,
    /// The client is or was offline, and its persistent session does not queue QoS 0 messages. For a connector, it is paused or
    /// does not reach its remote system.
    Offline,
    /// The client is banned.
    Banned,
    /// No subscription matches the topic.
    NoMatchingFilter,
    /// A filter would match if it had more levels.
    FilterTooShort,
    /// The client does not receive its own messages.
    NoLocal,
    /// Another member of a shared subscription receives the message.
    SharedSubscription,
    /// The ACL does not let the client receive the topic, or the publisher publish it.
    AclDenied,
    /// A node is down or suspended, or has restarted.
    NodeDown,
    /// The message is still queued.
    Queued,
    /// The client has not acknowledged enough of its earlier messages.
    WindowFull,
    /// Messages were dropped because the mailbox was full.
    MailboxFull,
    /// The persistent queue is at its limit.
    QueueFull,
    /// The message expired before it could be sent.
    MessageExpired,
    /// The message exceeds the maximum packet size of the client.
    MessageTooLarge,
    /// A connection with Clean Session or Clean Start discarded the persistent session.
    SessionDiscarded,
    /// An operator deleted the previous session.
    SessionDeleted,
    /// An operator purged the persistent queue.
    QueuePurged,
    /// The user of the client or of the publisher is disabled or deleted, or may not use its client ID.
    UserDisabled,
    /// The subscription was rejected for another reason than the ACL.
    SubscriptionRejected,
    /// The subscription is shared or has Retain Handling 2, so it did not get the retained message.
    RetainedNotSent,
    /// The publish was rejected for another reason than the ACL.
    PublishRejected,
    /// A connection of the publisher ended abnormally.
    PublisherDisconnected,
    /// The message was published with a delay, and is not due yet.
    Delayed,
    /// Messages were sent, and the client does not acknowledge them.
    Unacknowledged,
    /// The cluster or some of its shards have lost their quorum.
    QuorumLost,
    /// The topic is outside the mount point of the client or of the publisher.
    OutsideMountPoint,
    /// The client ID is in use under mount points, and the question does not say which client is meant.
    AmbiguousClientId,
    /// The database or the HTTP service for logins or authorization is failing.
    BackendUnavailable,
    /// A limit of a role keeps the client or the publisher from connecting, or slows the publisher down.
    RoleLimit,
    /// The certificate of the client or of the publisher was revoked.
    CertificateRevoked,
    /// A topic contains a control character, which makes some clients disconnect or is not the topic that was meant.
    ControlCharacter,
    /// The client reads a stream from a start that the message may precede.
    BeforeStreamStart,
    /// The limits of a stream have removed messages, or kept them out.
    StreamRetention,
    /// A cause that a later version has added. The answer describes it.
    #[serde(other)]
    Other,
}
