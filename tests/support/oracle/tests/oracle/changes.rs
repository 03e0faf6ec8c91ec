//! A session that changes and overlaps its subscriptions gets each message once, and in order.

use zwerm_oracle::{EventKind, Guarantee, NewSubscription, Stage, ViolationKind};

use crate::script::Script;

impl Script {
    /// Adds a change whose packet ID and subscription identifier are `number`.
    fn changing(self, number: u16, filter: &str, qos: Option<u8>) -> Self {
        let subscription = qos.map(|qos| NewSubscription { qos, identifier: number.into() });
        self.event("s", 1, EventKind::ChangeSent { packet_id: number, filter: filter.into(), subscription })
    }

    fn answered(self, number: u16) -> Self {
        self.event("s", 1, EventKind::ChangeAnswered { packet_id: number, success: true })
    }

    fn changed(self, number: u16, filter: &str, qos: Option<u8>) -> Self {
        self.changing(number, filter, qos).answered(number)
    }

    fn copy(self, message: u64, qos: u8, identifiers: &[u32]) -> Self {
        let identifiers = EventKind::Identifiers(identifiers.to_vec());
        self.received_with("s", 1, message, "t", qos, false).event("s", 1, identifiers)
    }

    fn disturbed(self) -> Self {
        self.event("nemesis", 0, EventKind::Fault("Crash 1".into()))
    }

    fn finished(self) -> Self {
        self.wait(2).drained("s", 1)
    }
}

fn subscribed(qos: u8) -> Script {
    Script::new().transient("p", 1).durable("s", 1, false).changed(1, "t", Some(qos))
}

#[test]
fn no_fault_excuses_a_loss_while_some_filter_has_qos_1() {
    let sent = || subscribed(1).disturbed().publish("p", 1, 7, "t", 1);
    let finish = |script: Script| script.acked("p", 1, 7, Stage::PubAck).finished();
    let replaced = || sent().changing(2, "#", Some(2)).changing(3, "t", None);
    finish(replaced().answered(2).answered(3)).fails(Guarantee::P1, ViolationKind::Lost, 7);
    finish(replaced().answered(3)).passes();
    finish(sent().changed(2, "t", None).changed(3, "#", Some(2))).passes();
    finish(sent().changed(2, "t", Some(0))).passes();
}

#[test]
fn only_its_own_suback_shows_that_a_filter_is_routed() {
    let connected = || Script::new().transient("p", 1).durable("s", 1, false);
    let overtaken = || connected().changing(1, "t", Some(1)).changed(2, "other", Some(0));
    overtaken().published_qos_1("p", 7, "t").answered(1).finished().passes();
    overtaken().answered(1).published_qos_1("p", 7, "t").finished().fails(
        Guarantee::P1,
        ViolationKind::Lost,
        7,
    );
}

#[test]
fn any_qos_is_enough_on_one_undisturbed_connection() {
    let acked = || subscribed(1).changing(2, "t", Some(0)).published_qos_1("p", 7, "t").answered(2);
    acked().finished().fails(Guarantee::P1, ViolationKind::Lost, 7);
    acked().wait(2).disturbed().fails(Guarantee::P1, ViolationKind::Lost, 7);
    acked().copy(7, 0, &[2]).finished().passes();
    acked().disturbed().finished().passes();
    acked().lost("s", 1).durable("s", 2, true).wait(2).drained("s", 2).passes();
}

#[test]
fn an_outbox_may_route_a_message_after_its_acknowledgment() {
    let acked = || subscribed(2).durable("d", 1, false).disturbed().published_qos_2("d", 7, "t");
    acked().changed(2, "t", None).finished().passes();
    let later = acked().published_qos_2("d", 8, "t").copy(8, 2, &[1]);
    later.changed(2, "t", None).finished().fails(Guarantee::P1, ViolationKind::Lost, 7);
}

#[test]
fn only_a_change_explains_an_extra_copy_and_only_with_qos_0() {
    let during = || subscribed(0).changing(2, "t", Some(2)).published_qos_2("p", 7, "t").answered(2);
    during().copy(7, 0, &[1]).copy(7, 2, &[2]).passes();
    during().copy(7, 2, &[2]).copy(7, 2, &[2]).fails(Guarantee::P2, ViolationKind::Twice, 7);
    let after = subscribed(1).changed(2, "#", Some(0)).published_qos_1("p", 7, "t");
    after.copy(7, 0, &[2]).copy(7, 1, &[1, 2]).fails(Guarantee::P2, ViolationKind::Twice, 7);
}

#[test]
fn a_copy_names_the_subscriptions_that_match() {
    let overlapping = || subscribed(1).changed(2, "#", Some(0));
    let acked = || overlapping().published_qos_2("p", 7, "t");
    acked().copy(7, 1, &[1, 2]).passes();
    acked().copy(7, 1, &[1]).fails(Guarantee::P1, ViolationKind::Lost, 7);
    acked().copy(7, 2, &[1, 2]).fails(Guarantee::P1, ViolationKind::Forged, 7);
    let removed = overlapping().changed(3, "t", None).published_qos_1("p", 7, "t");
    removed.copy(7, 0, &[1, 2]).fails(Guarantee::P1, ViolationKind::Forged, 7);
}

#[test]
fn first_arrivals_are_in_order_until_a_fault() {
    let acked =
        || subscribed(0).changing(2, "t", Some(1)).published_qos_1("p", 7, "t").published_qos_1("p", 8, "t");
    acked().copy(7, 0, &[1]).copy(8, 0, &[1]).copy(7, 1, &[2]).passes();
    acked().copy(8, 1, &[2]).copy(7, 0, &[1]).fails(Guarantee::P9, ViolationKind::Reordered, 7);
    acked().disturbed().copy(8, 1, &[2]).copy(7, 0, &[1]).passes();
}
