//! Tests that at most one client in the cluster holds `$exclusive/filter`, despite client and node failures.

use std::collections::BTreeMap;

use futures::future::join_all;
use zwerm_broker::{Config, Counter};
use zwerm_state_machine::records::Holder;
use zwerm_wire::{
    Connect, ConnectProperties, Publish, QoS, ReasonCode, Subscribe, SubscribeFilter, SubscribeOptions,
    TopicFilter, Unsubscribe,
};

use crate::client::{Brokers, Client, WithBrokers as _, connect, connect_durable, publish, sub_filter};
use zwerm_fixture::{soon, until};

const FILTER: &str = "$exclusive/t/+";

impl Client {
    /// Subscribes to `FILTER` and returns the reason code.
    async fn try_acquire(&mut self) -> ReasonCode {
        self.subscribe(vec![sub_filter(FILTER, QoS::AtLeastOnce)], 0).await[0]
    }

    async fn acquire(&mut self) {
        assert_eq!(self.try_acquire().await, ReasonCode::GrantedQoS1);
    }

    async fn assert_rejected(&mut self) {
        assert_eq!(self.try_acquire().await, ReasonCode::QuotaExceeded);
    }

    /// Retries until the subscription is granted. Every earlier attempt must be rejected with `QuotaExceeded`.
    async fn acquire_eventually(&mut self) {
        soon("the filter becomes free", async {
            loop {
                match self.try_acquire().await {
                    ReasonCode::GrantedQoS1 => return,
                    other => assert_eq!(other, ReasonCode::QuotaExceeded),
                }
            }
        })
        .await;
    }
}

async fn publish_once(world: &Brokers, payload: &str) {
    let mut publisher = world.client(3, "publisher").await;
    publisher.publish_accepted(publish("t/1", payload, QoS::AtLeastOnce, 1)).await;
    publisher.disconnect().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_client_is_rejected_on_any_node_until_the_first_unsubscribes() {
    let world = Brokers::formed(Config::default()).await;
    let mut one = world.client(1, "one").await;
    let mut two = world.client(2, "two").await;
    let mut plain = world.client(2, "plain").await;
    plain.subscribe(vec![sub_filter("t/#", QoS::AtLeastOnce)], 0).await;
    one.acquire().await;
    two.assert_rejected().await;
    let entries = ["a", FILTER, "$exclusive/t/1", "b"].map(|filter| sub_filter(filter, QoS::AtMostOnce));
    let codes = two.subscribe(entries.into(), 0).await;
    let granted = ReasonCode::Success;
    assert_eq!(
        codes,
        [granted, ReasonCode::QuotaExceeded, granted, granted],
        "exclusivity applies to the exact filter text"
    );
    two.unsubscribe("$exclusive/t/1").await;
    one.acquire().await;
    publish_once(&world, "x").await;
    assert_eq!(one.payloads(1).await, ["x"]);
    assert_eq!(plain.payloads(1).await, ["x"]);
    let unsubscribe = Unsubscribe {
        packet_id: 1.try_into().unwrap(),
        user: Vec::new(),
        filters: ["a", FILTER, "t/+"].map(|filter| TopicFilter::new(filter).unwrap()).into(),
    };
    let codes = soon("an UNSUBACK", two.attachment.unsubscribe(unsubscribe)).await;
    assert_eq!(codes, [granted, ReasonCode::NoSubscriptionExisted, ReasonCode::NoSubscriptionExisted]);
    two.assert_rejected().await;

    one.unsubscribe(FILTER).await;
    two.acquire().await;
    one.assert_rejected().await;
    publish_once(&world, "y").await;
    assert_eq!(two.payloads(1).await, ["y"], "nothing may arrive before the filter is acquired");
    assert_eq!(plain.payloads(2).await, ["x", "y"]);
    one.take();
    assert_eq!(one.taken_payloads(), ["x"]);
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn filter_is_released_however_a_clean_session_ends() {
    let mut world = Brokers::formed(Config::default()).await;
    let mut next = world.client(2, "next").await;
    for holder in ["leaves", "dropped"] {
        let mut client = world.client(1, holder).await;
        client.acquire().await;
        next.assert_rejected().await;
        if holder == "leaves" {
            client.disconnect().await
        } else {
            drop(client)
        }
        next.acquire_eventually().await;
        next.unsubscribe(FILTER).await;
    }
    let mut killed = world.client(3, "killed").await;
    killed.acquire().await;
    world.kill(3).await;
    next.acquire_eventually().await;
    world.start(3, Config::default()).await;
    world.ready().await;
    world.shutdown().await;
}

/// The old connection is disconnected by the time another client acquires the filter.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn taken_over_holder_is_disconnected_before_the_filter_is_reassigned() {
    let world = Brokers::formed(Config::default()).await;
    let mut one = world.client(1, "one").await;
    one.acquire().await;
    let mut again = world.client(2, "one").await;
    let mut two = world.client(3, "two").await;
    two.acquire().await;
    assert_eq!(one.attachment.kicked(), Some(ReasonCode::SessionTakenOver));
    assert_eq!(again.attachment.kicked(), None);
    again.assert_rejected().await;
    let taken_over = |node| Counter::get(&world.app(node).counters().kicked_taken_over);
    assert_eq!([1, 2, 3].map(taken_over), [1, 0, 0]);
    // Closing the first connection must not release the filter of the current holder.
    one.disconnect().await;
    again.assert_rejected().await;
    two.disconnect().await;
    again.acquire().await;
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn persistent_session_holds_the_filter_until_it_ends() {
    let world = Brokers::formed(Config::default()).await;
    let mut other = world.client(3, "other").await;
    let mut holder = world.durable(1, "holder").await;
    holder.acquire().await;
    other.assert_rejected().await;
    holder.disconnect().await;
    other.assert_rejected().await;
    publish_once(&world, "away").await;
    let mut holder = world.durable(2, "holder").await;
    assert_eq!(holder.payloads(1).await, ["away"]);
    other.assert_rejected().await;
    let mut taken_over = std::mem::replace(&mut holder, world.durable(1, "holder").await);
    assert_eq!(taken_over.kicked().await, ReasonCode::SessionTakenOver);
    other.assert_rejected().await;
    taken_over.disconnect().await;
    holder.unsubscribe(FILTER).await;
    other.acquire().await;
    holder.assert_rejected().await;
    other.unsubscribe(FILTER).await;
    holder.acquire().await;
    // Resume the session, so that the shard's record of the holder refers to an earlier connection.
    holder.disconnect().await;
    let properties = ConnectProperties { session_expiry: Some(1), ..ConnectProperties::default() };
    let holder = Client::attach(world.app(3), Connect { properties, ..connect_durable("holder") }).await;
    other.assert_rejected().await;
    holder.disconnect().await;
    other.acquire_eventually().await;
    other.disconnect().await;

    let mut holder = world.durable(1, "holder").await;
    holder.acquire().await;
    holder.disconnect().await;
    let clean = world.client(2, "holder").await;
    let mut other = world.client(3, "other").await;
    other.acquire().await;
    drop(clean);
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn persistent_holder_survives_node_failure() {
    let mut world = Brokers::formed(Config::default()).await;
    let mut holder = world.durable(3, "holder").await;
    holder.acquire().await;
    let incarnation = world.cluster(3).own.incarnation();
    world.kill(3).await;
    until("node 3 is down", || !world.cluster(1).control.is_up(3, incarnation)).await;
    let mut other = world.client(1, "other").await;
    other.assert_rejected().await;
    let mut holder = world.durable(2, "holder").await;
    assert!(holder.session_present);
    holder.acquire().await;
    other.assert_rejected().await;
    holder.unsubscribe(FILTER).await;
    other.acquire().await;
    world.start(3, Config::default()).await;
    world.ready().await;
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitioned_holder_receives_nothing_after_reassignment() {
    let config = Config { partition_timeout: std::time::Duration::from_secs(600), ..Config::default() };
    let world = Brokers::formed(config).await;
    let mut holder = world.client(3, "holder").await;
    holder.acquire().await;
    let mut other = world.client(1, "other").await;
    world.isolate(3);
    other.acquire_eventually().await;
    assert!(!world.cluster(3).lease.is_valid());
    let mut publisher = world.client(2, "p").await;
    publisher.publish_accepted(publish("t/1", "x", QoS::AtLeastOnce, 1)).await;
    assert_eq!(other.payloads(1).await, ["x"]);
    world.rejoin(3);
    assert_eq!(holder.kicked().await, ReasonCode::UseAnotherServer);
    holder.take();
    assert!(holder.taken.is_empty());
    world.ready().await;
    world.shutdown().await;
}

/// Each round has a new, arbitrary winner. The rounds cover the different ways of releasing the filter.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exactly_one_concurrent_subscriber_wins() {
    const ROUNDS: u64 = 40;
    let world = Brokers::formed(Config::default()).await;
    let mut winners = BTreeMap::new();
    for round in 0..ROUNDS {
        let mut clients = Vec::new();
        for number in 0..6_u64 {
            let id = format!("{round}-{number}");
            let is_durable = (number + round).is_multiple_of(2);
            let connect = if is_durable { connect_durable(&id) } else { connect(&id) };
            clients.push(Client::attach(world.app(number % 3 + 1), connect).await);
        }
        let tasks = clients.into_iter().map(|mut client| {
            tokio::spawn(async move {
                let code = client.try_acquire().await;
                (client, code)
            })
        });
        let requests: Vec<_> = join_all(tasks).await.into_iter().map(Result::unwrap).collect();
        let is_winner = |code| code == ReasonCode::GrantedQoS1;
        assert!(requests.iter().all(|(_, code)| is_winner(*code) || *code == ReasonCode::QuotaExceeded));
        let won: Vec<_> = requests.iter().map(|(_, code)| is_winner(*code)).collect();
        assert_eq!(won.iter().filter(|won| **won).count(), 1, "round {round}: {won:?}");
        *winners.entry(won.iter().position(|won| *won).unwrap() % 3 + 1).or_insert(0) += 1;
        for (mut client, code) in requests {
            if is_winner(code) && round.is_multiple_of(2) {
                client.unsubscribe(FILTER).await;
            }
            // A persistent winner still holds the filter while offline, so end its session with a clean start.
            let id = client.attachment.client_id().to_string();
            client.disconnect().await;
            world.client(1, &id).await.disconnect().await;
        }
    }
    assert_eq!(winners.values().sum::<u64>(), ROUNDS);
    world.shutdown().await;
}

/// The requests of one connection apply in order, regardless of which reply is awaited first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_of_a_connection_apply_in_order() {
    let world = Brokers::formed(Config::default()).await;
    let mut other = world.client(2, "other").await;
    for durable in [false, true] {
        let mut client = if durable { world.durable(1, "c").await } else { world.client(1, "c").await };
        for kept in [true, false] {
            let mut requests = Vec::new();
            for step in 0..if kept { 5 } else { 6 } {
                let packet_id = 1.try_into().unwrap();
                let user = Vec::new();
                requests.push(if step % 2 == 0 {
                    let filters = vec![sub_filter(FILTER, QoS::AtLeastOnce)];
                    client.attachment.subscribe(Subscribe { packet_id, subscription_id: None, user, filters })
                } else {
                    let filters = vec![TopicFilter::new(FILTER).unwrap()];
                    client.attachment.unsubscribe(Unsubscribe { packet_id, user, filters })
                });
            }
            requests.reverse();
            let codes = client.await_reply("answers", join_all(requests)).await;
            assert!(codes.iter().flatten().all(|code| !code.is_error()), "{codes:?}");
            if kept {
                other.assert_rejected().await;
                publish_once(&world, "x").await;
                client.payloads(1).await;
            } else {
                other.acquire().await;
                other.unsubscribe(FILTER).await;
            }
        }
        client.disconnect().await;
    }
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn supports_subscription_options_and_coexists_with_a_plain_subscription() {
    let world = Brokers::formed(Config::default()).await;
    let mut publisher = world.client(2, "publisher").await;
    let retained = Publish { retain: true, ..publish("t/kept", "kept", QoS::AtLeastOnce, 1) };
    publisher.publish_accepted(retained.clone()).await;
    for durable in [false, true] {
        let mut client = if durable { world.durable(1, "c").await } else { world.client(1, "c").await };
        let options = SubscribeOptions {
            no_local: true,
            retain_as_published: true,
            ..sub_filter(FILTER, QoS::AtLeastOnce).options
        };
        let filter = TopicFilter::new(FILTER).unwrap();
        let codes = client.subscribe(vec![SubscribeFilter { filter, options }], 7).await;
        assert_eq!(codes, [ReasonCode::GrantedQoS1]);
        client.until("the retained message", |client| client.taken.len() == 1).await;
        assert!(client.taken[0].retain);
        client.publish_accepted(publish("t/1", "own", QoS::AtLeastOnce, 1)).await;
        publisher.publish_accepted(retained.clone()).await;
        client.until("a live message", |client| client.taken.len() == 2).await;
        assert!(client.taken.iter().all(|taken| taken.subscription_ids[0].get() == 7));
        assert!(client.taken[1].retain, "the retain flag must be as published");
        assert_eq!(
            client.taken_payloads(),
            ["kept", "kept"],
            "No Local must suppress the client's own message"
        );
        // The same filter without `$exclusive` is a separate subscription.
        client.subscribe(vec![sub_filter("t/+", QoS::AtMostOnce)], 0).await;
        client.until("the retained message", |client| client.taken.len() == 3).await;
        client.unsubscribe("t/+").await;
        publisher.publish_accepted(publish("t/2", "still", QoS::AtLeastOnce, 1)).await;
        assert_eq!(client.payloads(4).await.last().unwrap(), "still");
        client.unsubscribe(FILTER).await;
        client.disconnect().await;
    }
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sweep_removes_only_stale_holders() {
    let world = Brokers::formed(Config::default()).await;
    let subscribe = async |client: &mut Client, filter: &str| {
        client.subscribe(vec![sub_filter(filter, QoS::AtLeastOnce)], 0).await;
    };
    let mut transient = world.client(1, "transient").await;
    subscribe(&mut transient, "$exclusive/connected").await;
    let mut durable = world.durable(2, "durable").await;
    for number in 0..20 {
        subscribe(&mut durable, &format!("$exclusive/kept/{number}")).await;
    }
    durable.disconnect().await;
    let mut gone = world.durable(3, "gone").await;
    for number in 0..20 {
        subscribe(&mut gone, &format!("$exclusive/gone/{number}")).await;
    }
    gone.disconnect().await;
    // A clean start ends the session without releasing its filters.
    world.client(1, "gone").await.disconnect().await;
    let held = || -> Vec<String> {
        let views = world.cluster(1).replicas.all();
        let states: Vec<_> = views.values().map(|view| view.state()).collect();
        let name = |(filter, _): (&str, &Holder)| filter.to_owned();
        states.iter().flat_map(|state| state.exclusives("").map(name).collect::<Vec<_>>()).collect()
    };
    until("node 1 has applied all holders", || held().len() == 41).await;
    // Repeat the sweep, because a shard whose leadership moves during a pass is swept by neither leader.
    let swept = async {
        while held().len() != 21 {
            for node in 1..=3 {
                world.cluster(node).exclusives.sweep(&mut BTreeMap::new()).await;
            }
            tokio::time::sleep(std::time::Duration::from_millis(3)).await;
        }
    };
    soon("node 1 has removed the stale holders", swept).await;
    assert!(held().iter().all(|filter| !filter.contains("gone")));
    world.shutdown().await;
}
