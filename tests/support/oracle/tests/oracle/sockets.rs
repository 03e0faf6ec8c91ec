//! The messages of a Socket.IO back end take effect in order.

use zwerm_oracle::{Action, EventKind, Guarantee, ViolationKind};

use crate::script::Script;

impl Script {
    fn sends(self, back_end: &str, message: u64, action: Action) -> Self {
        self.event(back_end, 1, EventKind::BackEndSent { message, socket: "s".into(), action })
    }

    fn confirms(self, message: u64) -> Self {
        self.event("a", 1, EventKind::BackEndConfirmed { message })
    }

    fn receives(self, message: u64) -> Self {
        self.event("s", 1, EventKind::SocketReceived { message })
    }

    /// Adds a confirmed event to the room, followed by a direct event that arrives.
    fn emits_to_room(self, back_end: &str, message: u64, arrives: bool) -> Self {
        let sent = self.sends(back_end, message, Action::EmitToRoom("r".into())).confirms(message);
        let sent = if arrives { sent.receives(message) } else { sent };
        sent.sends(back_end, message + 100, Action::Emit).receives(message + 100)
    }
}

fn joining() -> Script {
    Script::new().sends("a", 1, Action::Join("r".into()))
}

#[test]
fn an_answer_must_not_overtake_an_event_of_the_same_connection() {
    let sent = |answerer| Script::new().sends("a", 1, Action::Emit).sends(answerer, 2, Action::Answer);
    sent("a").receives(1).receives(2).receives(1).passes();
    sent("a").receives(2).receives(1).fails(Guarantee::P9, ViolationKind::Reordered, 1);
    sent("b").receives(2).receives(1).passes();
}

#[test]
fn a_confirmed_join_has_taken_effect_for_every_connection() {
    joining().confirms(1).emits_to_room("b", 2, true).passes();
    joining().confirms(1).emits_to_room("b", 2, false).fails(Guarantee::P9, ViolationKind::Lost, 2);
    joining().emits_to_room("b", 2, false).confirms(1).passes();
}

#[test]
fn the_same_connection_need_not_wait_for_the_confirmation() {
    joining().emits_to_room("a", 2, false).confirms(1).fails(Guarantee::P9, ViolationKind::Lost, 2);
    joining().emits_to_room("a", 2, false).passes();
}

#[test]
fn disconnected_socket_needs_no_events() {
    joining().confirms(1).sends("a", 2, Action::EmitToRoom("r".into())).confirms(2).passes();
}

#[test]
fn room_events_from_before_the_join_or_after_a_confirmed_leave_must_not_arrive() {
    let early = Script::new().sends("a", 2, Action::EmitToRoom("r".into()));
    early.sends("a", 1, Action::Join("r".into())).receives(2).fails(
        Guarantee::P9,
        ViolationKind::Reordered,
        2,
    );
    let leaving = || joining().confirms(1).sends("a", 2, Action::Leave("r".into()));
    leaving().confirms(2).emits_to_room("b", 3, true).fails(Guarantee::P9, ViolationKind::Reordered, 3);
    leaving().confirms(2).emits_to_room("b", 3, false).passes();
    leaving().emits_to_room("b", 3, true).confirms(2).passes();
    leaving().emits_to_room("b", 3, false).confirms(2).passes();
}
