//! Collects report notes about the imported sessions and retained messages. Start at [`Remarks::add_name`].

use std::collections::BTreeMap;

use super::report::{Location, Report, Severity};

/// The remark on the bridges, rules and hooks of EMQX and RMQTT.
pub(crate) const NO_INTEGRATIONS: &str = "Integrations are not converted. Define connectors for MQTT, HTTP, PostgreSQL and Kafka with \
     `zwerm ctl connector`, and use an MQTT client for other systems.";

/// A kind of remark, in report order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Remark {
    /// A client has messages that match none of its filters, so it probably had a shared subscription.
    Shared,
    /// A client has no subscriptions, so it may have had a shared one.
    Unsubscribed,
    /// The mount point of a session is uncertain.
    Mount,
    /// A queue exceeds its limits.
    Long,
    /// A subscription has an invalid filter.
    Filter,
    /// An item was invalid or was rejected by its shard.
    Rejected,
    /// Messages that the file refers to but does not contain.
    Missing,
    /// A session had expired.
    SessionExpired,
    /// Messages with QoS 0.
    Qos0,
    /// Messages that had expired.
    Expired,
    /// Messages on `$SYS` topics.
    Sys,
}

impl Remark {
    fn describe(self) -> (Severity, &'static str) {
        match self {
            Self::Shared => (
                Severity::Attention,
                "These clients have queued messages that match none of their subscriptions in the file. The messages \
                 are imported. The clients probably had a shared subscription, which mosquitto does not persist, so \
                 they must subscribe again.",
            ),
            Self::Unsubscribed => (
                Severity::Differs,
                "These clients have no subscription in the file. If they had a shared subscription, which mosquitto \
                 does not persist, they must subscribe again.",
            ),
            Self::Mount => (
                Severity::Attention,
                "The file does not show which mount point these clients had, so their sessions are imported under these IDs. \
                 A client that connects with another mount point starts a new session.",
            ),
            Self::Long => (
                Severity::Attention,
                "These queues exceed mqtt.session_queue_messages or mqtt.session_queue_bytes. They are imported in \
                 full, but messages are dropped once the client connects. Raise the limit before then.",
            ),
            Self::Filter => (
                Severity::Attention,
                "This topic filter is invalid in zwerm, so the subscription is not imported.",
            ),
            Self::Rejected => (Severity::Attention, "This item was rejected and is not imported."),
            Self::Missing => {
                (Severity::Attention, "The file refers to these messages but does not contain them.")
            }
            Self::SessionExpired => (Severity::Ignored, "These sessions had expired."),
            Self::Qos0 => (
                Severity::Differs,
                "These messages are not imported: only QoS 1 and 2 messages are queued for offline clients.",
            ),
            Self::Expired => (Severity::Ignored, "These messages had expired."),
            Self::Sys => {
                (Severity::Ignored, "These messages are not imported: zwerm publishes its own $SYS topics.")
            }
        }
    }
}

/// The remarks of an import, with the affected names or message counts.
#[derive(Debug, Default)]
pub(super) struct Remarks {
    names: BTreeMap<Remark, Vec<String>>,
    messages: BTreeMap<Remark, u64>,
}

impl Remarks {
    pub(super) fn add_name(&mut self, remark: Remark, subject: impl Into<String>) {
        self.names.entry(remark).or_default().push(subject.into());
    }

    /// Counts one affected message.
    pub(super) fn count(&mut self, remark: Remark) {
        *self.messages.entry(remark).or_default() += 1;
    }

    /// Adds a note for every name and count.
    pub(super) fn report(&self, database: &Location, report: &mut Report) {
        let many =
            |count: &u64| if *count == 1 { "1 message".to_owned() } else { format!("{count} messages") };
        let counts = self.messages.iter().map(|(remark, count)| (*remark, many(count)));
        let names =
            self.names.iter().flat_map(|(remark, names)| names.iter().map(|name| (*remark, name.clone())));
        for (remark, subject) in names.chain(counts) {
            let (severity, explanation) = remark.describe();
            report.note(severity, database, subject, explanation);
        }
    }
}
