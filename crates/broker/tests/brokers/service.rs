//! Tests of clients with an authorization service, whose every answer the test gives.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};
use zwerm_broker::{
    AuthorizationService, Config, Decision, External, Identity, Question, Ruling, ServiceSettings,
};
use zwerm_fixture::soon;
use zwerm_wire::{Connect, Protocol, QoS, ReasonCode};

use crate::acl::WithPolicy as _;
use crate::client::{Brokers, Client, WithBrokers as _, connect, connect_durable, publish, sub_filter};

type Request = (String, oneshot::Sender<Decision>);

/// A request fails when the test drops it.
#[derive(Debug)]
struct Service(mpsc::Sender<Request>, ServiceSettings);

impl AuthorizationService for Service {
    fn ask<'a>(&'a self, question: Question<'a>) -> BoxFuture<'a, Result<Ruling, String>> {
        Box::pin(async move {
            let (reply, decision) = oneshot::channel();
            self.0.send((question.topic.to_owned(), reply)).await.map_err(|error| error.to_string())?;
            decision.await.map(Ruling::from).map_err(|error| error.to_string())
        })
    }

    fn settings(&self) -> ServiceSettings {
        self.1
    }
}

struct Requests(mpsc::Receiver<Request>);

impl Requests {
    async fn expect(&mut self, topic: &str) -> oneshot::Sender<Decision> {
        let (asked, reply) = soon("a request", self.0.recv()).await.unwrap();
        assert_eq!(asked, topic);
        reply
    }

    async fn answer(&mut self, answers: &[(&str, Decision)]) {
        for (topic, decision) in answers {
            self.expect(topic).await.send(*decision).unwrap();
        }
    }
}

const HOUR: Duration = Duration::from_secs(3_600);
const PATIENT: ServiceSettings =
    ServiceSettings { checks_deliveries: false, cache_ttl: HOUR, cache_size: 8, wait: HOUR };

fn identity(settings: ServiceSettings) -> (Identity, Requests) {
    let (sender, requests) = mpsc::channel(16);
    let external = External { service: Some(Arc::new(Service(sender, settings))), ..External::default() };
    (Identity { external: Some(Box::new(external)), ..Identity::default() }, Requests(requests))
}

/// Publishes messages whose payload is their topic.
fn offer(client: &mut Client, topics: &[&str]) {
    topics.iter().zip(1..).for_each(|(topic, id)| client.offer(publish(topic, topic, QoS::AtLeastOnce, id)));
}

async fn cluster() -> (Brokers, Client) {
    let world = Brokers::formed(Config::default()).await;
    let rules = r#"[{ allow = "all", client_id = "other" }, { allow = "all", topic = "open" }]"#;
    world.set_policy(&format!("[role.everyone]\nrules = {rules}")).await;
    let mut other = world.client(1, "other").await;
    other.subscribe(vec![sub_filter("#", QoS::AtLeastOnce)], 0).await;
    (world, other)
}

#[tokio::test]
async fn messages_wait_in_order_and_stale_responses_are_discarded() {
    use Decision::{Allow, Deny, Ignore};
    use ReasonCode::{NotAuthorized, Success};
    let (world, mut other) = cluster().await;
    let (identity, mut requests) = identity(PATIENT);
    let mut client = Client::attach_as(world.app(1), connect("device"), identity).await;
    offer(&mut client, &["stale", "a", "open", "a", "closed"]);
    drop(requests.expect("stale").await);
    let retry = requests.expect("stale").await;
    assert_eq!(other.publish_accepted(publish("b", "b", QoS::AtLeastOnce, 1)).await, Success);
    assert_eq!(world.app(1).clear_decisions().await, 0);
    retry.send(Allow).unwrap();
    tokio::join!(
        requests.answer(&[("stale", Deny), ("a", Allow), ("open", Ignore), ("closed", Ignore)]),
        client.until("five results", |client| client.accepted.len() == 5)
    );
    let reasons: Vec<_> = client.accepted.iter().map(|accepted| accepted.reason).collect();
    assert_eq!(reasons, [NotAuthorized, Success, Success, Success, NotAuthorized]);
    assert_eq!(other.payloads(4).await, ["b", "a", "open", "a"]);
    world.shutdown().await;
}

#[tokio::test]
async fn nothing_overtakes_an_undecided_message_that_will_be_resent() {
    let (world, mut other) = cluster().await;
    let (identity, mut requests) = identity(ServiceSettings { wait: Duration::ZERO, ..PATIENT });
    let connect = Connect { protocol: Protocol::V311, ..connect("device") };
    let mut client = Client::attach_as(world.app(1), connect, identity).await;
    offer(&mut client, &["a", "open", "a"]);
    requests.answer(&[("a", Decision::Allow)]).await;
    drop(requests);
    assert_eq!(client.kicked().await, ReasonCode::UnspecifiedError);
    assert_eq!(client.accepted.len(), 1);
    offer(&mut other, &["end"]);
    assert_eq!(other.payloads(2).await, ["a", "end"]);
    world.shutdown().await;
}

#[tokio::test]
async fn an_undecided_message_does_not_follow_those_of_a_newer_connection() {
    let (world, mut other) = cluster().await;
    let (identity, mut requests) = identity(PATIENT);
    let mut older = Client::attach_as(world.app(1), connect("device"), identity).await;
    offer(&mut older, &["old"]);
    let decision = requests.expect("old").await;
    let mut newer = world.client(2, "device").await;
    assert!(older.attachment.check_fence());
    decision.send(Decision::Allow).unwrap();
    assert!(older.attachment.is_flushed());
    assert_eq!(world.app(1).counters().undecided.get(), 1);
    newer.publish_accepted(publish("open", "new", QoS::AtLeastOnce, 1)).await;
    assert_eq!(other.payloads(1).await, ["new"]);
    world.shutdown().await;
}

#[tokio::test]
async fn undecided_deliveries_stay_queued() {
    use Decision::{Allow, Deny};
    let (world, mut other) = cluster().await;
    for connect in [connect("clean"), connect_durable("persistent")] {
        let (identity, mut requests) =
            identity(ServiceSettings { checks_deliveries: true, wait: Duration::ZERO, ..PATIENT });
        let mut client = Client::attach_as(world.app(2), connect, identity).await;
        tokio::join!(
            client.subscribe(vec![sub_filter("#", QoS::AtLeastOnce)], 0),
            requests.answer(&[("#", Allow)])
        );
        for topic in ["a", "secret", "a", "b"] {
            other.publish_accepted(publish(topic, topic, QoS::AtLeastOnce, 1)).await;
        }
        let service = async {
            drop(requests.expect("a").await);
            requests.answer(&[("a", Allow), ("secret", Deny), ("b", Allow)]).await;
        };
        assert_eq!(tokio::join!(client.payloads(3), service).0, ["a", "a", "b"]);
    }
    world.shutdown().await;
}

#[tokio::test]
async fn a_subscription_that_is_denied_later_delivers_nothing() {
    use Decision::{Allow, Deny};
    let (world, mut other) = cluster().await;
    let (identity, mut requests) = identity(PATIENT);
    let attach = || Client::attach_as(world.app(1), connect_durable("device"), identity.clone());
    let mut client = attach().await;
    let filters = ["a", "open"].map(|filter| sub_filter(filter, QoS::AtLeastOnce)).into();
    tokio::join!(client.subscribe(filters, 0), requests.answer(&[("a", Allow), ("open", Allow)]));
    client.disconnect().await;
    offer(&mut other, &["open", "a"]);
    let (mut client, ()) = tokio::join!(attach(), requests.answer(&[("a", Allow), ("open", Deny)]));
    assert_eq!(client.payloads(1).await, ["a"]);
    tokio::join!(world.app(1).clear_decisions(), requests.answer(&[("a", Deny), ("open", Allow)]));
    offer(&mut other, &["a", "open"]);
    assert_eq!(client.payloads(2).await, ["a", "open"]);
    drop(requests);
    assert_eq!(world.app(1).clear_decisions().await, 1);
    world.shutdown().await;
}
