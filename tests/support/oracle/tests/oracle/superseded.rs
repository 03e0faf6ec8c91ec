//! P9 across connections: nothing of an earlier connection or an abandoned attempt takes effect after its successor.

use zwerm_oracle::{EventKind, Guarantee, Stage, ViolationKind, Will};

use crate::script::Script;

impl Script {
    /// Sends the first CONNECT of `c` to node 1, with the retained will 9 on `t`.
    fn attempt(self) -> Self {
        let will = Some(Will { message: 9, topic: "t".into(), qos: 1, retain: true, delay: 0 });
        let connect = EventKind::Connect { clean: true, expiry: 0, will };
        self.event("c", 1, connect).event("c", 1, EventKind::ConnectedTo { node: 1 })
    }

    /// Ends the first connection of `c`. Its second one publishes the retained message 2 on `topic`.
    fn successor(self, topic: &str) -> Self {
        let connected = self.lost("c", 1).transient("c", 2);
        connected.publish_with("c", 2, 2, topic, 1, true, false).acked("c", 2, 2, Stage::PubAck)
    }

    fn with_fault(self) -> Self {
        self.event("nemesis", 0, EventKind::Fault("Isolate 1".into()))
    }

    fn reads(self, message: u64) -> Self {
        self.transient("r", 1).subscribed("r", 1, "t").received_with("r", 1, message, "t", 1, true)
    }

    fn fails_as_superseded(self, message: impl Into<Option<u64>>) {
        self.fails(Guarantee::P9, ViolationKind::Superseded, message);
    }
}

/// Returns a history in which `s` is subscribed to everything, and `c` has sent its first CONNECT.
fn attempted() -> Script {
    Script::new().transient("s", 1).subscribed("s", 1, "#").attempt()
}

fn connected() -> Script {
    attempted().connack("c", 1, false)
}

#[test]
fn a_will_precedes_the_next_connection_on_its_topic() {
    let online = || connected().with_fault().successor("t");
    online().received("s", 1, 9, "t").received("s", 1, 2, "t").passes();
    online().received("s", 1, 2, "t").received("s", 1, 9, "t").fails_as_superseded(9);
    connected().successor("u").received("s", 1, 2, "u").received("s", 1, 9, "t").passes();
}

#[test]
fn a_will_does_not_replace_the_retained_value_of_the_next_connection() {
    connected().successor("t").reads(2).passes();
    connected().successor("t").reads(9).fails_as_superseded(9);
    connected().lost("c", 1).reads(9).passes();
}

#[test]
fn a_retained_will_replaces_the_value_of_its_own_connection() {
    let lost = || connected().published_retained("c", 1, "t").lost("c", 1);
    lost().reads(1).passes();
    lost().received("s", 1, 9, "t").reads(1).fails_as_superseded(1);
}

#[test]
fn a_topic_with_a_retained_will_still_has_a_value() {
    let subscribed =
        || connected().published_retained("c", 1, "t").lost("c", 1).transient("r", 1).subscribed("r", 1, "t");
    subscribed().received_with("r", 1, 9, "t", 1, true).drained("r", 1).passes();
    subscribed().drained("r", 1).fails(Guarantee::P5, ViolationKind::Stale, 1);
}

#[test]
fn an_unacknowledged_value_replaces_only_that_of_another_client() {
    let replaced = || connected().publish_with("c", 1, 1, "t", 1, true, false).with_fault().successor("t");
    replaced().reads(1).fails_as_superseded(1);
    replaced().transient("q", 1).published_retained("q", 3, "t").reads(1).passes();
}

#[test]
fn a_routed_copy_may_be_late_only_during_a_fault_and_until_its_node_is_declared_down() {
    let sent = || connected().publish("c", 1, 1, "t", 1);
    let overtaken = |script: Script| script.successor("t").received("s", 1, 2, "t");
    let late = |script: Script| {
        let marker = script.wait(2).transient("p", 1).published_qos_1("p", 3, "u").received("s", 1, 3, "u");
        marker.received("s", 1, 1, "t")
    };
    let down = |node| overtaken(sent().with_fault()).event("nemesis", 0, EventKind::DeclaredDown { node });
    late(overtaken(sent())).fails_as_superseded(1);
    late(overtaken(sent().with_fault())).passes();
    late(down(1)).fails_as_superseded(1);
    late(down(2)).passes();
    // The copy may have been queued before the node was declared down.
    down(1).wait(2).received("s", 1, 1, "t").passes();
}

#[test]
fn a_qos_2_message_of_a_session_may_overtake_a_retransmission_on_its_own_connection() {
    let resumed = || {
        let subscribed = Script::new().transient("s", 1).subscribed("s", 1, "t");
        subscribed.durable("c", 1, false).publish("c", 1, 1, "t", 1).lost("c", 1).durable("c", 2, true)
    };
    let overtaken = |script: Script| {
        let sent = script.publish("c", 2, 2, "t", 2);
        let completed = sent.acked("c", 2, 2, Stage::PubRec).acked("c", 2, 2, Stage::PubComp);
        completed.received("s", 1, 2, "t").received("s", 1, 1, "t")
    };
    overtaken(resumed().publish("c", 2, 1, "t", 1)).passes();
    overtaken(resumed()).fails_as_superseded(1);

    // The copy still must not follow a QoS 1 message of that connection.
    let resent = resumed().publish("c", 2, 1, "t", 1).received("s", 1, 1, "t");
    let followed = resent.publish("c", 2, 3, "t", 1).acked("c", 2, 3, Stage::PubAck).received("s", 1, 3, "t");
    overtaken(followed).fails_as_superseded(1);
}

#[test]
fn an_abandoned_attempt_takes_over_only_if_it_is_recent_or_was_delayed_on_its_way() {
    let taken_over = |script: Script| script.successor("t").event("c", 2, EventKind::TakenOver);
    taken_over(attempted().wait(2)).fails_as_superseded(None);
    taken_over(attempted()).passes();
    taken_over(attempted().event("c", 1, EventKind::Stalled).wait(2)).passes();
    attempted().wait(2).successor("t").connect("c", 3, true, 0).event("c", 2, EventKind::TakenOver).passes();
}
