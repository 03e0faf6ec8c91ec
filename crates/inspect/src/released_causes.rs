//! Infers causes from the texts of nodes before 0.5.0, which send none. These texts are frozen.

use zwerm_api_types::{ClientEvent, ClientEventKind, EventCause};

use crate::why::Source;

const DROPS: [(&str, EventCause); 7] = [
    ("session_discarded: ", EventCause::SessionDiscarded),
    ("session_deleted: ", EventCause::SessionDeleted),
    ("purged: ", EventCause::QueuePurged),
    ("queue_full", EventCause::MailboxFull),
    ("expired", EventCause::MessageExpired),
    ("too_large", EventCause::MessageTooLarge),
    ("unencodable", EventCause::MessageUnencodable),
];

const ENDINGS: [(&str, EventCause); 5] = [
    ("the client sent DISCONNECT", EventCause::ClientDisconnect),
    ("certificate revoked", EventCause::CertificateRevoked),
    ("packet of ", EventCause::PacketTooLarge),
    ("the user has reached the max_connections limit", EventCause::ConnectionLimit),
    ("the authorization service (auth.http.acl_url) is unavailable", EventCause::BackendUnavailable),
];

/// Returns the cause of an event, whichever version has recorded it.
pub(crate) fn cause_of(event: &ClientEvent) -> EventCause {
    event.cause.unwrap_or_else(|| infer(event.kind, &event.detail))
}

fn infer(kind: ClientEventKind, detail: &str) -> EventCause {
    let by_prefix = |table: &[(&str, EventCause)]| {
        table
            .iter()
            .find(|(prefix, _)| detail.starts_with(prefix))
            .map_or(EventCause::Other, |(_, cause)| *cause)
    };
    // A failed login quotes the user name, which must not be taken for the reason that follows it.
    let login_failure = detail.rsplit('"').next().unwrap_or_default();
    let names_backend = ["auth.http backend did not respond", "auth.postgres gave no usable result"]
        .iter()
        .any(|words| detail.starts_with("ServerUnavailable") && login_failure.contains(words));
    match kind {
        ClientEventKind::Connected if detail.ends_with("resumed its session") => EventCause::SessionResumed,
        ClientEventKind::Connected => EventCause::Other,
        ClientEventKind::Denied => EventCause::AclDenied,
        ClientEventKind::Dropped => by_prefix(&DROPS),
        ClientEventKind::Rejected if names_backend => EventCause::BackendUnavailable,
        ClientEventKind::Rejected | ClientEventKind::Disconnected | ClientEventKind::TakenOver => {
            by_prefix(&ENDINGS)
        }
    }
}

/// Returns where the rule comes from that the reason of an ACL decision names.
pub(crate) fn infer_source(reason: &str) -> Source {
    // The topics of a rule follow the colon.
    let location = reason.split(':').next().unwrap_or_default();
    match location {
        _ if location.starts_with("role ") => Source::Policy,
        _ if location.contains("ACL row") => Source::Database,
        _ if location.contains("authorization service") => Source::Service,
        _ if location.starts_with("rule ") => Source::Login,
        _ => Source::Policy,
    }
}

/// Returns whether a subscription was rejected because of a role's limit.
pub(crate) fn infer_role_limit(rejection: &str) -> bool {
    rejection.contains("max_subscriptions")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_texts_of_0_4_0_have_their_causes() {
        use ClientEventKind::{Connected, Disconnected, Dropped};
        for (kind, text, cause) in [
            (Connected, "MQTT 5.0 over tcp, resumed its session", EventCause::SessionResumed),
            (Disconnected, "the client sent DISCONNECT", EventCause::ClientDisconnect),
            (Disconnected, "packet of 9 bytes exceeds mqtt.max_packet_size (8)", EventCause::PacketTooLarge),
            (Dropped, "expired: the message expired before it could be sent", EventCause::MessageExpired),
        ] {
            assert_eq!(infer(kind, text), cause, "{text}");
        }
    }

    #[test]
    fn a_user_name_is_not_taken_for_a_cause() {
        let words = "the auth.http backend did not respond";
        let failed =
            format!("ServerUnavailable (0x88), user name \"anna\": {words}; see the log for the cause");
        assert_eq!(infer(ClientEventKind::Rejected, &failed), EventCause::BackendUnavailable);
        let named = format!("BadUserNameOrPassword (0x86), user name \"{words}\"");
        assert_eq!(infer(ClientEventKind::Rejected, &named), EventCause::Other);
    }
}
