//! Exclusive subscriptions: acquiring and releasing a filter, and detecting a stale holder.

#![allow(clippy::unwrap_used, clippy::panic, reason = "tests fail by panicking")]

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use zwerm_state_machine::records::shard_command::Command;
use zwerm_state_machine::records::shard_reply::Reply;
use zwerm_state_machine::records::*;

use crate::commands::*;

const FILTER: &str = "$exclusive/a/+";

fn exclude(by: Option<Holder>, gone: Option<Holder>) -> Command {
    Command::AcquireExclusive(AcquireExclusive { filter: FILTER.into(), by, gone })
}

fn vacate(by: Option<Holder>) -> Command {
    Command::ReleaseExclusive(ReleaseExclusive { filter: FILTER.into(), by })
}

fn holds(by: Option<Holder>) -> Command {
    Command::CheckExclusive(CheckExclusive { filter: FILTER.into(), by })
}

fn subscribe(client_id: &str, epoch: u64) -> Command {
    let subscriptions = vec![Subscription { filter: FILTER.into(), qos: 1, ..Subscription::default() }];
    Command::Subscribe(Subscribe {
        client_id: client_id.into(),
        epoch,
        subscriptions,
        replay: false,
        only_keeps: false,
    })
}

/// Tries to acquire the filter and returns the resulting holder.
fn try_acquire(shard: &mut Replica, by: Option<Holder>, gone: Option<Holder>) -> Option<Holder> {
    match shard.reply(NOW, exclude(by, gone)) {
        Reply::ExclusiveAcquired(excluded) => excluded.holder,
        other => panic!("unexpected reply: {other:?}"),
    }
}

fn held(shard: &mut Replica, by: Option<Holder>) -> Held {
    match shard.reply(NOW, holds(by)) {
        Reply::Held(held) => held,
        other => panic!("unexpected reply: {other:?}"),
    }
}

#[test]
fn first_client_holds_the_filter_until_stale_or_released() {
    let mut shard = Replica::new();
    let one = holder("one", 5);
    let two = holder("two", 3);
    assert_eq!(try_acquire(&mut shard, one.clone(), None), one);
    assert_eq!(try_acquire(&mut shard, two.clone(), None), one);
    assert_eq!(
        try_acquire(&mut shard, two.clone(), holder("one", 4)),
        one,
        "a different epoch was reported stale"
    );
    assert_eq!(try_acquire(&mut shard, two.clone(), one.clone()), two);
    assert_eq!(try_acquire(&mut shard, one.clone(), one.clone()), two);
    let mut shard = shard.restored();
    assert_eq!(try_acquire(&mut shard, one.clone(), None), two);
    shard.apply_ok(NOW, vacate(one.clone()));
    assert_eq!(try_acquire(&mut shard, one.clone(), None), two, "only the holder can release");
    shard.apply_ok(NOW, vacate(two));
    assert_eq!(shard.exclusives_len(), 0);
    assert_eq!(try_acquire(&mut shard, one.clone(), None), one);
}

#[test]
fn a_later_connection_of_the_holder_holds_and_an_earlier_one_does_not() {
    let mut shard = Replica::new();
    assert_eq!(try_acquire(&mut shard, holder("one", 5), None), holder("one", 5));
    assert_eq!(try_acquire(&mut shard, holder("one", 5), None), holder("one", 5));
    assert_eq!(try_acquire(&mut shard, holder("one", 7), None), holder("one", 7));
    assert_eq!(try_acquire(&mut shard, holder("one", 5), None), holder("one", 7));
    shard.apply_ok(NOW, vacate(holder("one", 5)));
    assert_eq!(shard.exclusives("").collect::<Vec<_>>(), [(FILTER, &holder("one", 7).unwrap())]);
    assert_eq!(shard.exclusives(FILTER).count(), 0);
    shard.apply_ok(NOW, vacate(holder("one", 9)));
    assert_eq!(shard.exclusives_len(), 0);
}

#[test]
fn a_transient_connection_holds_while_it_is_the_owner() {
    let mut shard = Replica::new();
    assert_eq!(held(&mut shard, holder("client", 1)), Held { held: false, before: 1 });
    let first = shard.claim(&transient()).epoch;
    assert_eq!(held(&mut shard, holder("client", first)), Held { held: true, before: first });
    let second = shard.claim(&transient()).epoch;
    assert_eq!(held(&mut shard, holder("client", first)), Held { held: false, before: second });
    assert_eq!(held(&mut shard, holder("client", second)), Held { held: true, before: second });
    shard.apply_ok(NOW, Command::OwnerLost(OwnerLost { node: 1, incarnation: 1, presence: None }));
    assert_eq!(held(&mut shard, holder("client", second)), Held { held: false, before: second + 1 });
}

#[test]
fn durable_session_holds_existing_and_pending_subscriptions() {
    let mut shard = Replica::new();
    let first = shard.claim(&durable()).epoch;
    assert!(held(&mut shard, holder("client", first)).held, "its SUBSCRIBE may be in flight");
    shard.apply_ok(NOW, Command::Release(vanished(first)));
    assert!(!held(&mut shard, holder("client", first)).held);
    let late = shard.apply_rejected(subscribe("client", first));
    assert_eq!(late, Refusal::StaleEpoch, "a stale holder cannot subscribe");
    let second = shard.claim(&durable()).epoch;
    shard.reply(NOW, subscribe("client", second));
    shard.apply_ok(NOW, Command::Release(vanished(second)));
    assert!(held(&mut shard, holder("client", second)).held, "while it is offline");
    assert!(held(&mut shard.restored(), holder("client", second)).held);
    let third = shard.claim(&Claim { node: 2, ..durable() }).epoch;
    assert!(held(&mut shard, holder("client", second)).held, "after it is resumed");
    let filters = vec![FILTER.into()];
    shard.reply(NOW, Command::Unsubscribe(Unsubscribe { client_id: "client".into(), epoch: third, filters }));
    assert!(!held(&mut shard, holder("client", second)).held);
    assert!(held(&mut shard, holder("client", third)).held);
    shard.reply(NOW, subscribe("client", third));
    shard.apply_ok(NOW, Command::Release(vanished(third)));
    shard.tick(NOW + 99_999);
    assert!(held(&mut shard, holder("client", third)).held);
    shard.tick(NOW + 100_000);
    assert!(!held(&mut shard, holder("client", third)).held, "when it has expired");
}

#[test]
fn invalid_filter_or_holder_is_rejected() {
    let mut shard = Replica::new();
    let command = |filter: &str| AcquireExclusive { filter: filter.into(), by: holder("one", 1), gone: None };
    for filter in ["", "a", "$share/g/a", "$exclusive/", "$exclusive/a/#/b"] {
        assert_eq!(
            shard.apply_rejected(Command::AcquireExclusive(command(filter))),
            Refusal::Invalid,
            "{filter}"
        );
        let vacate = ReleaseExclusive { filter: filter.into(), by: holder("one", 1) };
        assert_eq!(shard.apply_rejected(Command::ReleaseExclusive(vacate)), Refusal::Invalid, "{filter}");
        let holds = CheckExclusive { filter: filter.into(), by: holder("one", 1) };
        assert_eq!(shard.apply_rejected(Command::CheckExclusive(holds)), Refusal::Invalid, "{filter}");
    }
    for by in [None, holder("", 1)] {
        assert_eq!(shard.apply_rejected(exclude(by, None)), Refusal::Invalid);
    }
    assert_eq!(shard.apply_rejected(exclude(holder(&"x".repeat(65_536), 1), None)), Refusal::Limit);
    assert_eq!(shard.apply_rejected(vacate(None)), Refusal::Invalid);
    assert_eq!(shard.apply_rejected(holds(None)), Refusal::Invalid);
}

const CLIENTS: [&str; 3] = ["one", "two", "three"];

/// One action of a connection on the filter. Each step is a separate command, so steps of different clients interleave.
#[derive(Debug, Clone)]
enum Step {
    /// Client, durable, clean start.
    Connect(usize, bool, bool),
    Disconnect(usize),
    /// Tries to acquire the filter, naming the holder that the client knows to be stale.
    Exclude(usize),
    /// Checks whether the reported holder is still valid.
    Check(usize),
    /// Subscribes if the client has acquired the filter.
    Subscribe(usize),
    /// Unsubscribes. `Vacate` then releases the filter.
    Unsubscribe(usize),
    Vacate(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let client = 0..CLIENTS.len();
    prop_oneof![
        3 => (client.clone(), any::<bool>(), any::<bool>()).prop_map(|(client, durable, clean)| Step::Connect(client, durable, clean)),
        2 => client.clone().prop_map(Step::Disconnect),
        6 => client.clone().prop_map(Step::Exclude),
        5 => client.clone().prop_map(Step::Check),
        5 => client.clone().prop_map(Step::Subscribe),
        2 => client.clone().prop_map(Step::Unsubscribe),
        2 => client.prop_map(Step::Vacate),
    ]
}

/// A client as its node sees it.
#[derive(Debug, Clone, Default)]
struct ModelClient {
    epoch: u64,
    durable: bool,
    connected: bool,
    /// The holder in the last response.
    last_holder: Option<Holder>,
    gone: Option<Holder>,
    subscribed: bool,
    /// The client has unsubscribed but not yet released the filter.
    to_vacate: bool,
}

impl ModelClient {
    fn by(&self, client: usize) -> Option<Holder> {
        holder(CLIENTS[client], self.epoch)
    }
}

fn connect(shard: &mut Replica, id: &str, client: &mut ModelClient, durable: bool, clean_start: bool) {
    let claim = Claim {
        client_id: id.into(),
        clean_start,
        expiry_s: if durable { 100 } else { 0 },
        ..crate::commands::durable()
    };
    let claimed = shard.claim(&claim);
    let still_subscribed = claimed.session_present && client.subscribed;
    *client = ModelClient {
        epoch: claimed.epoch,
        durable: claimed.durable,
        connected: true,
        subscribed: still_subscribed,
        ..ModelClient::default()
    };
}

/// Executes a step as the broker would.
fn run_step(shard: &mut Replica, clients: &mut [ModelClient], step: &Step) {
    match *step {
        Step::Connect(client, durable, clean_start) => {
            connect(shard, CLIENTS[client], &mut clients[client], durable, clean_start);
        }
        Step::Disconnect(client) => {
            let state = &mut clients[client];
            if std::mem::take(&mut state.connected) {
                let release = Release { client_id: CLIENTS[client].into(), ..vanished(state.epoch) };
                shard.apply_ok(NOW, Command::Release(release));
                let outlives = state.durable && shard.session(CLIENTS[client]).is_some();
                state.subscribed &= outlives;
                state.last_holder = None;
            }
        }
        Step::Exclude(client) => {
            let state = &mut clients[client];
            if state.connected && !state.to_vacate {
                state.last_holder = try_acquire(shard, state.by(client), state.gone.take());
            }
        }
        Step::Check(client) => {
            let state = &mut clients[client];
            let last_holder = state.last_holder.clone();
            if last_holder.is_some()
                && last_holder != state.by(client)
                && !held(shard, last_holder.clone()).held
            {
                state.gone = last_holder;
            }
        }
        Step::Subscribe(client) => {
            let state = &mut clients[client];
            if state.connected && state.last_holder.is_some() && state.last_holder == state.by(client) {
                if state.durable {
                    let reply = shard.reply(NOW, subscribe(CLIENTS[client], state.epoch));
                    assert!(matches!(reply, Reply::Subscribed(_)));
                }
                state.subscribed = true;
            }
        }
        Step::Unsubscribe(client) => {
            let state = &mut clients[client];
            if state.connected && state.subscribed {
                if state.durable {
                    let client_id = CLIENTS[client].into();
                    let filters = vec![FILTER.into()];
                    let unsubscribe = Unsubscribe { client_id, epoch: state.epoch, filters };
                    shard.reply(NOW, Command::Unsubscribe(unsubscribe));
                }
                state.subscribed = false;
                state.to_vacate = true;
                state.last_holder = None;
            }
        }
        Step::Vacate(client) => {
            let state = &mut clients[client];
            if std::mem::take(&mut state.to_vacate) && state.connected {
                shard.apply_ok(NOW, vacate(state.by(client)));
            }
        }
    }
}

proptest! {
    #[test]
    fn filter_has_at_most_one_holder_under_any_interleaving(steps in prop::collection::vec(step(), 0..120)) {
        let mut shard = Replica::new();
        let mut clients = vec![ModelClient::default(); CLIENTS.len()];
        // A stale holder never becomes valid again.
        let mut gone: BTreeSet<(String, u64)> = BTreeSet::new();
        let mut epochs: BTreeMap<String, BTreeSet<u64>> = BTreeMap::new();
        for step in &steps {
            run_step(&mut shard, &mut clients, step);
            let holding: Vec<usize> =
                (0..CLIENTS.len()).filter(|client| clients[*client].subscribed).collect();
            prop_assert!(holding.len() <= 1, "{holding:?} after {step:?}");
            if let Some(client) = holding.first() {
                let (_, by) = shard.exclusives("").next().unwrap();
                prop_assert_eq!(&by.client_id, CLIENTS[*client]);
            }
            let known: Vec<Holder> = shard.exclusives("").map(|(_, by)| by.clone()).collect();
            for by in known {
                epochs.entry(by.client_id).or_default().insert(by.epoch);
            }
            for (client_id, epochs) in &epochs {
                for epoch in epochs {
                    let is_holder = shard.exclusives("").any(|(_, by)| by.client_id == *client_id && by.epoch == *epoch);
                    let held = held(&mut shard, holder(client_id, *epoch)).held;
                    let name = (client_id.clone(), *epoch);
                    if !held && is_holder {
                        gone.insert(name);
                    } else if is_holder {
                        prop_assert!(!gone.contains(&name), "{name:?} came back after {step:?}");
                    }
                }
            }
        }
        prop_assert_eq!(shard.restored().digest(), shard.digest());
    }
}
