//! P11: no client receives a message that the ACL rules deny.

use zwerm_oracle::{EventKind, Guarantee, ViolationKind};

use crate::script::Script;

fn forbidden(script: Script) -> Script {
    script.event("rules", 0, EventKind::Forbidden { topic: "t".into() })
}

fn allowed(script: Script) -> Script {
    script.event("rules", 0, EventKind::Allowed { topic: "t".into() })
}

fn setup() -> Script {
    Script::new().transient("p", 1).transient("a", 1).subscribed("a", 1, "t")
}

#[test]
fn delivery_on_a_denied_topic_is_a_violation() {
    let sent = setup().publish("p", 1, 7, "t", 0);
    forbidden(sent.clone()).wait(1).received_with("a", 1, 7, "t", 0, false).fails(
        Guarantee::P11,
        ViolationKind::Forbidden,
        7,
    );
    forbidden(sent.clone()).received_with("a", 1, 7, "t", 0, false).passes();
    allowed(forbidden(sent).wait(1)).received_with("a", 1, 7, "t", 0, false).passes();
}

#[test]
fn ack_on_a_denied_topic_is_a_violation() {
    forbidden(setup()).published_qos_1("p", 7, "t").fails(Guarantee::P11, ViolationKind::Forbidden, 7);
    forbidden(setup()).published_qos_1("p", 7, "other").passes();
    allowed(forbidden(setup())).published_qos_1("p", 7, "t").passes();
}

#[test]
fn message_on_a_topic_that_was_ever_denied_may_be_lost() {
    let lost = setup().published_qos_1("p", 7, "t");
    lost.clone().drained("a", 1).fails(Guarantee::P4, ViolationKind::Lost, 7);
    forbidden(lost).wait(1).drained("a", 1).passes();
}

#[test]
fn message_on_a_topic_with_an_unconfirmed_denial_may_be_lost() {
    // The change never returned, so it may or may not have taken effect.
    let pending = setup().event("rules", 0, EventKind::Forbidding { topic: "t".into() });
    pending.published_qos_1("p", 7, "t").drained("a", 1).passes();
}
