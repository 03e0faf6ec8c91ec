//! The profile `google-pubsub` against a strict server, and the rules of that server.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use anyhow::Result;
use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use ring::rand::SystemRandom;
use ring::signature::RSA_PKCS1_SHA256;
use serde_json::{Value, json};
use zwerm_api_types::{ConnectorRow, ConnectorState, ConnectorTest};
use zwerm_harness::{Certificates, DEADLINE, request, until};
use zwerm_wire::MessageProperties;

use super::plain::{sized, with_properties};
use crate::connectors::harness::{
    CONNECTOR_DEADLINE, ConnectorCluster, Counters, Publisher, Sequence, number_of, publish_each,
};
use crate::connectors::manual::example;
use crate::connectors::strict::pubsub::{
    ACCOUNT, AUDIENCE, Message, PUBLISH_PATH, PubSub, SCOPE, TOKEN_PREFIX,
};

fn messages_of(server: &PubSub, topic: &str) -> Vec<Message> {
    server
        .state()
        .received
        .iter()
        .filter(|message| message.attributes["mqtt_topic"] == topic)
        .cloned()
        .collect()
}

/// Waits until a publisher's messages up to `last` have arrived, and checks their order and their ordering key.
async fn assert_complete(server: &PubSub, client: &str, last: u64) -> Result<()> {
    let topic = format!("plant/{client}");
    let arrived = async || Some(messages_of(server, &topic)).filter(|found| found.len() as u64 >= last);
    let mut sequence = Sequence::default();
    for message in until("messages in Pub/Sub", CONNECTOR_DEADLINE, arrived).await?.0 {
        assert_eq!([&message.ordering_key, &message.attributes["mqtt_client"]], [client; 2]);
        sequence.record(number_of(&BASE64_STANDARD.decode(message.data)?)?)?;
    }
    assert_eq!((sequence.highest, sequence.duplicates), (last, 0));
    Ok(())
}

#[tokio::test]
async fn pubsub_receives_everything_that_it_can_take_across_token_renewals() -> Result<()> {
    let cluster = ConnectorCluster::start(1).await?;
    let server = PubSub::start(Some(Certificates::generate(cluster.secrets_dir())?.rustls_server()?)).await?;
    cluster.write_secret("service-account.json", server.key_file().to_string())?;
    let local = format!("endpoint = 'https://localhost:{}'\nca = 'ca.pem'", server.port());
    cluster.apply(&example("clouds.md", "google", &local)?).await?;
    cluster.wait_for_state("google", ConnectorState::Running).await?;
    let [mut a, mut b] = ["a", "b"].map(|id| Publisher::start(&cluster.mqtt(), id, &format!("plant/{id}")));
    tokio::try_join!(a.publish_until(600), b.publish_until(600))?;
    tokio::try_join!(assert_complete(&server, "a", 600), assert_complete(&server, "b", 600))?;
    assert_eq!(server.state().tokens.len(), 1, "the token was not reused");

    // A revoked token is replaced after a 401 response, and the next ones expire soon.
    server.state().token_lifetime_s = 3;
    server.state().tokens[0] = Instant::now();
    let mut last = 600;
    let is_renewed = async || {
        last += 1;
        let delivery = async {
            a.publish_until(last).await?;
            assert_complete(&server, "a", last).await
        };
        let outcome = delivery.await;
        let state = server.state();
        let unprompted_renewals = state.tokens.len() - 1 - state.expired_requests;
        (outcome.is_err() || unprompted_renewals > 0).then_some(outcome)
    };
    until("the renewal of a token before it expires", CONNECTOR_DEADLINE, is_renewed).await?.0?;
    assert!(server.state().expired_requests > 0);
    server.state().token_lifetime_s = 3_600;

    only_what_exceeds_a_limit_is_lost(&cluster, &server).await?;
    let test: ConnectorTest = cluster.call("POST", "/connectors/google/test", "{}").await?;
    assert_eq!((test.error, server.state().violations.clone()), (None, Vec::new()));

    let mut stranger = server.key_file();
    stranger["client_email"] = "stranger@example.org".into();
    cluster.write_secret("service-account.json", stranger.to_string())?;
    let has_reason = |row: &ConnectorRow| json!(row.workers).to_string().contains("invalid_grant");
    cluster
        .wait_for("google", "a failure", |row| row.state == ConnectorState::Failing && has_reason(row))
        .await?;
    cluster.write_secret("token", format!("{TOKEN_PREFIX}100\n"))?;
    server.state().tokens.resize(101, Instant::now() + CONNECTOR_DEADLINE);
    let with_token = example("clouds.md", "google", &local)?.replace("credentials_file", "token_file");
    cluster.apply(&with_token.replace("service-account.json", "token")).await?;
    b.publish_until(601).await?;
    assert_complete(&server, "b", 601).await?;
    cluster.assert_not_disclosed(TOKEN_PREFIX).await?;
    cluster.assert_not_disclosed("PRIVATE KEY").await?;
    cluster.finish().await
}

async fn only_what_exceeds_a_limit_is_lost(cluster: &ConnectorCluster, server: &PubSub) -> Result<()> {
    let long_name = "n".repeat(257);
    let long_value = "v".repeat(1_025);
    let unfit =
        [("mqtt_topic", "forged"), ("googkey", "v"), ("", "v"), (&long_name, "v"), ("n", &long_value)];
    let unfit = unfit.map(|(name, value)| (name.into(), value.into()));
    let user =
        unfit.into_iter().chain((0..100).map(|number| (number.to_string().into(), "v".into()))).collect();
    let messages = [
        sized(&format!("plant/{}", "a".repeat(1_024)), 1),
        with_properties("plant/properties", MessageProperties { user, ..MessageProperties::default() }),
        sized("plant/empty", 0),
    ];
    publish_each(cluster.mqtt()[0], messages).await?;
    until("the empty message", CONNECTOR_DEADLINE, async || messages_of(server, "plant/empty").pop()).await?;
    let attributes = messages_of(server, "plant/properties").remove(0).attributes;
    assert_eq!((attributes.len(), attributes["zwerm_id"].len(), &*attributes["96"]), (100, 36, "v"));
    let counts =
        |row: &ConnectorRow| row.workers.first().map(|worker| json!([worker.skipped, worker.events]));
    let expected = Some(json!([{ "topic_too_long": 1 }, { "properties_omitted": 1 }]));
    cluster.wait_for("google", "the counters", |row| counts(row) == expected).await.map(drop)
}

/// Starts a server and a connector that waits for full batches. No request times out while its reply is held.
async fn connect_with_batch(cluster: &ConnectorCluster, batch: usize) -> Result<PubSub> {
    let server = PubSub::start(Some(Certificates::generate(cluster.secrets_dir())?.rustls_server()?)).await?;
    cluster.write_secret("service-account.json", server.key_file().to_string())?;
    let settings = format!(
        "endpoint = 'https://localhost:{}'\nca = 'ca.pem'\nbatch = {batch}\nlinger_ms = 60000\ntimeout_s = 600",
        server.port()
    );
    cluster.apply(&example("clouds.md", "google", &settings)?).await?;
    cluster.wait_for_state("google", ConnectorState::Running).await?;
    Ok(server)
}

#[tokio::test]
async fn different_ordering_keys_are_in_flight_together_and_each_stays_in_order() -> Result<()> {
    const DEVICES: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let cluster = ConnectorCluster::start_small().await?;
    let batch = 2 * DEVICES.len();
    let server = connect_with_batch(&cluster, batch).await?;
    server.hold_replies(true);
    let mut publishers = DEVICES.map(|id| Publisher::start(&cluster.mqtt(), id, &format!("plant/{id}")));
    for number in 1..=6 {
        for publisher in &mut publishers {
            publisher.publish_until(number).await?;
        }
    }
    let in_flight = async || Some(server.state().received.len()).filter(|count| *count >= batch);
    let (count, _) = until("a request for each ordering key", DEADLINE, in_flight).await?;
    assert_eq!(count, batch, "an ordering key has two requests in flight");
    server.hold_replies(false);
    for device in DEVICES {
        assert_complete(&server, device, 6).await?;
    }
    cluster.finish().await
}

/// The messages that were published before the fault began do not prove that the others are bad.
#[tokio::test]
async fn a_fault_that_begins_within_a_batch_holds_the_queue() -> Result<()> {
    let cluster = ConnectorCluster::start_small().await?;
    let server = connect_with_batch(&cluster, 21).await?;
    server.state().refuse = |message| (message.ordering_key == "a").then_some(400);
    server.hold_replies(true);
    let [mut a, mut b] = ["a", "b"].map(|id| Publisher::start(&cluster.mqtt(), id, &format!("plant/{id}")));
    a.publish_until(1).await?;
    b.publish_until(1).await?;
    a.publish_until(20).await?;
    assert_complete(&server, "b", 1).await?;
    server.state().refuse = |_| Some(400);
    server.hold_replies(false);
    cluster.wait_for_state("google", ConnectorState::Failing).await?;
    cluster.wait_for_counters("google", Counters { queued: 21, ..Counters::default() }).await?;
    cluster.finish().await
}

/// Sends a request, and returns its status and the rule that it has violated.
async fn post(
    server: &PubSub,
    path: &str,
    headers: &[&str],
    body: &str,
) -> Result<(u16, Option<&'static str>)> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, server.port()));
    let status = request(address, "POST", path, headers, body).await?.status;
    Ok((status, server.state().violations.pop()))
}

fn assertion(server: &PubSub, claims: &Value) -> String {
    let parts = [&json!({ "alg": "RS256", "typ": "JWT" }), claims];
    let signed = parts.map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    let mut signature = [0; 256];
    server.key().sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), signed.as_bytes(), &mut signature).unwrap();
    format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature))
}

#[tokio::test]
async fn the_token_endpoint_enforces_its_rules() -> Result<()> {
    const GRANT: &str = "grant_type=urn%3Aietf%3Aparams%3Aoauth%3Agrant-type%3Ajwt-bearer";
    let server = PubSub::start(None).await?;
    let form = ["Content-Type: application/x-www-form-urlencoded"];
    let exchange = async |grant: &str, jwt: &str| {
        post(&server, "/token", &form, &format!("{grant}&assertion={jwt}")).await
    };
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let valid = json!({ "iss": ACCOUNT, "scope": SCOPE, "aud": AUDIENCE, "iat": now, "exp": now + 3_600 });
    let jwt = assertion(&server, &valid);
    assert_eq!(exchange(GRANT, &jwt).await?, (200, None));
    assert_eq!(exchange("grant_type=password", &jwt).await?, (400, Some("grant type")));
    assert_eq!(exchange(GRANT, &jwt.replacen('.', ".e30", 1)).await?, (400, Some("signature")));
    for (claim, value, rule) in [
        ("iss", json!("other"), "iss"),
        ("scope", json!("other"), "scope"),
        ("aud", json!("other"), "aud"),
        ("exp", json!(now + 3_601), "lifetime"),
        ("exp", json!(now), "lifetime"),
        ("iat", json!(now + 3_000), "lifetime"),
    ] {
        let mut claims = valid.clone();
        claims[claim] = value;
        assert_eq!(exchange(GRANT, &assertion(&server, &claims)).await?, (400, Some(rule)));
    }
    Ok(())
}

#[tokio::test]
async fn pubsub_enforces_its_rules() -> Result<()> {
    let server = PubSub::start(None).await?;
    server.state().tokens = vec![Instant::now() + CONNECTOR_DEADLINE, Instant::now()];
    let publish = async |token: usize, messages: Value| {
        let headers =
            [&*format!("Authorization: Bearer {TOKEN_PREFIX}{token}"), "Content-Type: application/json"];
        post(&server, PUBLISH_PATH, &headers, &json!({ "messages": messages }).to_string()).await
    };
    let plain = json!({ "data": "eA==" });
    assert_eq!(publish(1, json!([plain])).await?, (401, None));
    assert_eq!(publish(2, json!([plain])).await?, (401, Some("token")));
    assert_eq!(
        post(&server, "/v1/projects/other/topics/telemetry:publish", &[], "").await?,
        (404, Some("path"))
    );
    let attributes =
        |count: usize| (0..count).map(|number| (number.to_string(), json!(""))).collect::<Value>();
    let limits: [(_, _, &dyn Fn(usize) -> Value); 5] = [
        ("message count", 1_000, &|n| json!(vec![&plain; n])),
        ("attribute count", 100, &|n| json!([{ "attributes": attributes(n) }])),
        ("attribute key", 256, &|n| json!([{ "attributes": { "k".repeat(n): "" } }])),
        ("attribute value", 1_024, &|n| json!([{ "attributes": { "k": "v".repeat(n) } }])),
        ("ordering key size", 1_024, &|n| json!([{ "data": "eA==", "orderingKey": "k".repeat(n) }])),
    ];
    for (rule, limit, messages) in limits {
        assert_eq!(publish(0, messages(limit)).await?, (200, None));
        assert_eq!(publish(0, messages(limit + 1)).await?, (400, Some(rule)));
    }
    for (rule, messages) in [
        ("request size", json!([{ "data": "A".repeat(10_000_000) }])),
        ("empty message", json!([{}])),
        ("Base64", json!([{ "data": "?" }])),
        ("JSON", json!([{ "payload": "eA==" }])),
        ("attribute key", json!([{ "attributes": { "goog": "" } }])),
        ("one ordering key", json!([plain, { "data": "eA==", "orderingKey": "k" }])),
    ] {
        assert_eq!(publish(0, messages).await?, (400, Some(rule)));
    }
    let large = json!([{ "data": "A".repeat(4_000_000), "orderingKey": "k" }]);
    let is_throttled = async || (publish(0, large.clone()).await.ok()? == (429, None)).then_some(());
    until("the throughput limit of an ordering key", CONNECTOR_DEADLINE, is_throttled).await.map(drop)
}
