//! Exclusive subscriptions have one holder at a time.

use zwerm_oracle::{EventKind, Granted, Guarantee, ViolationKind};

use crate::script::Script;

const FILTER: &str = "$exclusive/t/+";

/// Returns a history in which two clients are granted the subscription, and then a message is published.
fn both() -> Script {
    let setup = Script::new().transient("p", 1).transient("a", 1).subscribed("a", 1, FILTER);
    setup.transient("b", 1).subscribed("b", 1, FILTER).wait(1).publish("p", 1, 7, "t/1", 0)
}

#[test]
fn delivery_to_the_first_holder_after_a_second_grant_is_a_violation() {
    let served = both().received_with("b", 1, 7, "t/1", 0, false).received_with("a", 1, 7, "t/1", 0, false);
    served.fails(Guarantee::P3, ViolationKind::TwoHolders, 7);
}

#[test]
fn second_grant_passes_if_the_first_holder_receives_nothing_more() {
    both().received_with("b", 1, 7, "t/1", 0, false).lost("a", 1).passes();
}

#[test]
fn delivery_through_another_subscription_is_not_a_violation() {
    let setup = Script::new().transient("p", 1).transient("a", 1).subscribed("a", 1, FILTER);
    let both = setup.subscribed("a", 1, "t/#").transient("b", 1).subscribed("b", 1, FILTER);
    both.wait(1).publish("p", 1, 7, "t/1", 0).received_with("a", 1, 7, "t/1", 0, false).passes();
}

#[test]
fn successive_holders_are_allowed_and_must_receive_acknowledged_messages() {
    let setup = Script::new().transient("p", 1).transient("a", 1).subscribed("a", 1, FILTER);
    let setup = setup.published_qos_1("p", 1, "t/1").received("a", 1, 1, "t/1").unsubscribe("a", 1, FILTER);
    let next = setup.durable("b", 1, false).subscribed("b", 1, FILTER).published_qos_1("p", 2, "t/2");
    next.clone().received("b", 1, 2, "t/2").drained("b", 1).passes();
    next.drained("b", 1).fails(Guarantee::P4, ViolationKind::Lost, 2);
}

#[test]
fn rejected_subscriber_needs_no_messages() {
    let setup = Script::new().transient("p", 1).transient("a", 1).subscribed("a", 1, FILTER);
    let granted = vec![Granted::Refused];
    let refused = setup.transient("b", 1).subscribe("b", 1, FILTER);
    let refused = refused.event("b", 1, EventKind::SubAck { packet_id: 1, granted });
    refused
        .published_qos_1("p", 1, "t/1")
        .received("a", 1, 1, "t/1")
        .drained("a", 1)
        .drained("b", 1)
        .passes();
}
