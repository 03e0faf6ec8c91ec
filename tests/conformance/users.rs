//! Cases for a node with a users file: password authentication, and enhanced authentication (5.0 section 4.12) with
//! SCRAM-SHA-256.
//!
//! [`ScramClient`] implements the client side of SCRAM.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use zwerm_harness::zwerm_binary;

use crate::case;
use crate::case::{Case, Env};
use crate::client::Client;
use crate::packet::{
    Connect, DISCONNECT, PINGREQ, Property, Publish, Value, Will, auth, auth_continue, binary, byte, four,
    id, reason, subscribe, text,
};
use crate::response::Auth;

pub(crate) const CASES: &[Case] = &[
    case!(a_name_needs_its_password,
        V31 ["MQTT31-codes"],
        V311 ["MQTT-3.2.2-4", "MQTT-3.2.2-5"],
        V5 ["MQTT-3.1.4-2"]),
    case!(rejected_client_has_no_side_effects, V31 [], V311["MQTT-3.1.4-5"], V5["MQTT-3.1.4-6"]),
    case!(password_login_gets_no_auth_packet, V5["MQTT-4.12.0-6"]),
    case!(scram_authenticates_both_sides, V5 ["MQTT-4.12.0-2", "MQTT-4.12.0-5", "MQTT-3.15.2-1"]),
    case!(response_must_use_the_continue_code, V5["MQTT-4.12.0-3"]),
    case!(method_must_match_connect, V5["MQTT-4.12.0-5"]),
    case!(failed_authentication_is_rejected, V5["MQTT-4.12.0-4"]),
    case!(nothing_but_auth_may_come_in_an_exchange, V5["MQTT-3.1.2-30"]),
    case!(client_can_reauthenticate, V5["MQTT-4.12.1-1"]),
    case!(reauthentication_must_use_the_same_method, V5["MQTT-4.12.1-1"]),
    case!(failed_reauthentication_disconnects, V5["MQTT-4.12.1-2"]),
    case!(auth_respects_the_maximum_packet_size, V5 ["MQTT-3.15.2-2", "MQTT-3.15.2-3", "MQTT-3.1.2-24", "MQTT-3.14.0-1"]),
    case!(auth_respects_request_problem_information, V5["MQTT-3.1.2-29"]),
];

const NAME: &str = "anna";
const PASSWORD: &str = "pencil";
const METHOD: &str = "SCRAM-SHA-256";

/// Creates the users file with `zwerm passwd`.
pub(crate) async fn write(file: &Path) -> Result<()> {
    let mut command = Command::new(zwerm_binary()?);
    command.arg("passwd").arg(file).args([NAME, "--iterations", "4096"]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).kill_on_drop(true).spawn()?;
    let mut stdin = child.stdin.take().context("no standard input")?;
    stdin.write_all(format!("{PASSWORD}\n").as_bytes()).await?;
    drop(stdin);
    let status = child.wait().await?;
    ensure!(status.success(), "zwerm passwd exited with {status}");
    Ok(())
}

fn named(env: &Env, client: &str) -> Connect {
    env.clean(client).user(NAME).password(PASSWORD)
}

fn mac(key: &[u8], text: &str) -> Result<Vec<u8>> {
    Ok(Hmac::<Sha256>::new_from_slice(key)?.chain_update(text).finalize().into_bytes().to_vec())
}

/// The client's side of SCRAM (RFC 5802) without channel binding.
struct ScramClient {
    /// Its first message without the header of RFC 5802.
    bare: String,
    password: &'static str,
}

/// The client's final message and the expected server signature.
struct FinalMessages {
    client_final: String,
    server_final: String,
}

impl ScramClient {
    fn new(name: &str, password: &'static str) -> Self {
        Self { bare: format!("n={name},r=abc"), password }
    }

    fn valid() -> Self {
        Self::new(NAME, PASSWORD)
    }

    fn first(&self) -> String {
        format!("n,,{}", self.bare)
    }

    fn last(&self, server_first: &str) -> Result<FinalMessages> {
        let part = |key| {
            let found = server_first.split(',').find_map(|part| part.strip_prefix(key));
            found.with_context(|| format!("no {key} in {server_first:?}"))
        };
        let nonce = part("r=")?;
        let salt = BASE64.decode(part("s=")?)?;
        let rounds = part("i=")?.parse()?;
        let ours = self.bare.split_once("r=").map(|(_, nonce)| nonce).unwrap_or_default();
        ensure!(
            nonce.len() > ours.len() && nonce.starts_with(ours),
            "the nonce is not ours: {server_first:?}"
        );
        let mut salted = [0; 32];
        pbkdf2::pbkdf2_hmac::<Sha256>(self.password.as_bytes(), &salt, rounds, &mut salted);
        let client_key = mac(&salted, "Client Key")?;
        let without_proof = format!("c=biws,r={nonce}");
        let fields = format!("{},{server_first},{without_proof}", self.bare);
        let signature = mac(&Sha256::digest(&client_key), &fields)?;
        let proof: Vec<u8> = client_key.iter().zip(signature).map(|(key, sign)| key ^ sign).collect();
        let server_final = BASE64.encode(mac(&mac(&salted, "Server Key")?, &fields)?);
        let client_final = format!("{without_proof},p={}", BASE64.encode(proof));
        Ok(FinalMessages { client_final, server_final: format!("v={server_final}") })
    }

    /// Responds to the server's challenge and returns the expected server signature.
    async fn answer(&self, client: &mut Client) -> Result<String> {
        let challenge = client.auth().await?;
        let last = self.last(&data_of(&challenge, 0x18)?)?;
        client.send(auth_continue(METHOD, &last.client_final)).await?;
        Ok(last.server_final)
    }
}

/// Returns the data of an AUTH after checking its code and method.
fn data_of(auth: &Auth, code: u8) -> Result<String> {
    ensure!(auth.code == code, "expected AUTH {code:#04x}, got {auth:?}");
    auth_data(&auth.properties)
}

/// Returns the authentication data after checking the method.
fn auth_data(properties: &[Property]) -> Result<String> {
    let values = |id| crate::packet::values(properties, id);
    ensure!(values(id::AUTH_METHOD) == [Value::Text(METHOD.to_owned())], "another method: {properties:?}");
    match &values(id::AUTH_DATA)[..] {
        [Value::Binary(data)] => Ok(String::from_utf8(data.clone())?),
        _ => anyhow::bail!("no data: {properties:?}"),
    }
}

fn scram(env: &Env, client: &str, exchange: &ScramClient) -> Connect {
    let data = binary(id::AUTH_DATA, exchange.first().as_bytes());
    env.clean(client).with(text(id::AUTH_METHOD, METHOD)).with(data)
}

/// Connects a client and completes SCRAM authentication.
async fn authenticate(env: &Env, connect: &Connect) -> Result<Client> {
    let mut client = env.send_raw(connect.bytes()).await?;
    let expected = ScramClient::valid().answer(&mut client).await?;
    client.connack = client.connack().await?;
    ensure!(client.connack.code == 0, "refused: {:?}", client.connack);
    ensure!(auth_data(&client.connack.properties)? == expected, "invalid server signature");
    Ok(client)
}

async fn a_name_needs_its_password(env: Env) -> Result<()> {
    env.connect(&named(&env, "a")).await?.expect_idle().await?;
    for hello in [
        env.clean("b").user(NAME).password("pen"),
        env.clean("c").user(NAME).password(""),
        env.clean("d").user(NAME),
        env.clean("e").user("ben").password(PASSWORD),
        env.clean("f").user("ANNA").password(PASSWORD),
        env.durable("g").user(NAME).password("pencil "),
    ] {
        let bytes = hello.bytes();
        env.send_raw(bytes).await?.expect_rejected(reason::USER_OR_PASSWORD, Some(4)).await?;
    }
    for hello in [env.clean("h"), env.clean("i").user("").password(PASSWORD)] {
        env.send_raw(hello.bytes()).await?.expect_rejected(reason::NOT_AUTHORIZED, Some(5)).await?;
    }
    Ok(())
}

/// A rejected client causes no takeover, and its will and pipelined packets are ignored.
async fn rejected_client_has_no_side_effects(env: Env) -> Result<()> {
    let topic = env.topic("t");
    let mut witness = env.connect(&named(&env, "w")).await?;
    witness.subscribe(&[(&topic, 0)]).await?;
    let mut victim = env.connect(&named(&env, "v")).await?;
    // The rejected client also uses another client's ID.
    let intruder = env.clean("v").user(NAME).password("pen").will(Will::new(&topic, "will"));
    let early = Publish::new(&topic, "early").retain().bytes(env.version);
    let bytes = [intruder.bytes(), early, subscribe(env.version, 1, &[], &[("#", 0)])].concat();
    env.send_raw(bytes).await?.expect_rejected(reason::USER_OR_PASSWORD, Some(4)).await?;
    victim.expect_idle().await?;
    victim.publish(Publish::new(&topic, "marker"), 1).await?;
    witness.expect_payload("marker").await?;
    witness.expect_idle().await
}

async fn password_login_gets_no_auth_packet(env: Env) -> Result<()> {
    let mut client = env.connect(&named(&env, "a")).await?; // CONNACK is the first packet
    let named = client.connack.values(id::AUTH_METHOD).len() + client.connack.values(id::AUTH_DATA).len();
    ensure!(named == 0, "authentication in {:?}", client.connack);
    client.expect_idle().await?;
    client.send(auth(0x19, &[text(id::AUTH_METHOD, METHOD)])).await?;
    client.expect_disconnect(reason::PROTOCOL_ERROR).await
}

async fn scram_authenticates_both_sides(env: Env) -> Result<()> {
    let topic = env.topic("t");
    for connect in
        [scram(&env, "a", &ScramClient::valid()), scram(&env, "b", &ScramClient::valid()).keep_alive(0)]
    {
        let mut client = authenticate(&env, &connect).await?;
        client.subscribe(&[(&topic, 1)]).await?;
        client.publish(Publish::new(&topic, "x"), 1).await?;
        client.expect_payload("x").await?;
        client.disconnect().await?;
    }
    // A client that sends no data in CONNECT is prompted to begin.
    let exchange = ScramClient::valid();
    let mut client = env.send_raw(env.clean("c").with(text(id::AUTH_METHOD, METHOD)).bytes()).await?;
    let question = client.auth().await?;
    ensure!(
        question.code == 0x18 && question.properties == [text(id::AUTH_METHOD, METHOD)],
        "not asked to begin: {question:?}"
    );
    client.send(auth_continue(METHOD, &exchange.first())).await?;
    let expected = exchange.answer(&mut client).await?;
    let connack = client.connack().await?;
    ensure!(connack.code == 0 && auth_data(&connack.properties)? == expected, "{connack:?}");
    client.expect_idle().await
}

/// A client AUTH with any other reason code cannot continue the exchange.
async fn response_must_use_the_continue_code(env: Env) -> Result<()> {
    for code in [0x00, 0x19] {
        let exchange = ScramClient::valid();
        let mut client = env.send_raw(scram(&env, "a", &exchange).bytes()).await?;
        let last = exchange.last(&data_of(&client.auth().await?, 0x18)?)?;
        let data = binary(id::AUTH_DATA, last.client_final.as_bytes());
        client.send(auth(code, &[text(id::AUTH_METHOD, METHOD), data])).await?;
        client.expect_rejected(reason::PROTOCOL_ERROR, None).await?;
    }
    Ok(())
}

async fn method_must_match_connect(env: Env) -> Result<()> {
    for method in [Some("SCRAM-SHA-512"), Some("scram-sha-256"), Some(""), None] {
        let exchange = ScramClient::valid();
        let mut client = env.send_raw(scram(&env, "a", &exchange).bytes()).await?;
        let last = exchange.last(&data_of(&client.auth().await?, 0x18)?)?;
        let data = binary(id::AUTH_DATA, last.client_final.as_bytes());
        let properties: Vec<_> = method.map(|method| text(id::AUTH_METHOD, method)).into_iter().collect();
        client.send(auth(0x18, &[properties, vec![data]].concat())).await?;
        client.expect_rejected(reason::PROTOCOL_ERROR, None).await?;
    }
    Ok(())
}

async fn failed_authentication_is_rejected(env: Env) -> Result<()> {
    // Failure at the last step. An unknown user is not revealed any earlier.
    for exchange in [ScramClient::new(NAME, "pen"), ScramClient::new("ben", PASSWORD)] {
        let mut client = env.send_raw(scram(&env, "a", &exchange).bytes()).await?;
        exchange.answer(&mut client).await?;
        client.expect_rejected(reason::NOT_AUTHORIZED, None).await?;
    }
    let mut client = env.send_raw(scram(&env, "a", &ScramClient::valid()).bytes()).await?;
    client.auth().await?;
    client.send(auth_continue(METHOD, "nonsense")).await?;
    client.expect_rejected(reason::PROTOCOL_ERROR, None).await?;
    // Failure at the first step.
    let connect = env.clean("a").with(text(id::AUTH_METHOD, METHOD));
    let connect = connect.with(binary(id::AUTH_DATA, b"nonsense"));
    env.send_raw(connect.bytes()).await?.expect_rejected(reason::PROTOCOL_ERROR, None).await
}

async fn nothing_but_auth_may_come_in_an_exchange(env: Env) -> Result<()> {
    let topic = env.topic("t");
    let mut witness = env.connect(&named(&env, "w")).await?;
    witness.subscribe(&[(&topic, 0)]).await?;
    let connect = scram(&env, "a", &ScramClient::valid());
    for early in [
        Publish::new(&topic, "early").bytes(env.version),
        subscribe(env.version, 1, &[], &[(&topic, 0)]),
        PINGREQ.to_vec(),
        connect.bytes(),
    ] {
        let mut client = env.send_raw(connect.bytes()).await?;
        client.auth().await?;
        client.send(early).await?;
        client.expect_rejected(reason::PROTOCOL_ERROR, None).await?;
    }
    let mut client = env.send_raw(connect.bytes()).await?;
    client.auth().await?;
    client.send(DISCONNECT).await?;
    client.expect_closed().await?;
    env.connect(&named(&env, "m")).await?.publish(Publish::new(&topic, "marker"), 0).await?;
    witness.expect_payload("marker").await.map(drop)
}

/// Other traffic continues during re-authentication.
async fn client_can_reauthenticate(env: Env) -> Result<()> {
    let topic = env.topic("t");
    let exchange = ScramClient::valid();
    let mut client = authenticate(&env, &scram(&env, "a", &exchange)).await?;
    client.subscribe(&[(&topic, 2)]).await?;
    for round in 0..3 {
        let data = binary(id::AUTH_DATA, exchange.first().as_bytes());
        client.send(auth(0x19, &[text(id::AUTH_METHOD, METHOD), data])).await?;
        let message = format!("round {round}");
        client.publish(Publish::new(&topic, &message), 0).await?;
        let expected = exchange.answer(&mut client).await?;
        let proof = data_of(&client.auth().await?, 0x00)?;
        ensure!(proof == expected, "invalid server signature: {proof}");
        client.expect_payload(&message).await?;
    }
    client.publish(Publish::new(&topic, "after"), 2).await?;
    client.expect_payload("after").await?;
    client.expect_idle().await
}

async fn reauthentication_must_use_the_same_method(env: Env) -> Result<()> {
    let exchange = ScramClient::valid();
    let data = || binary(id::AUTH_DATA, exchange.first().as_bytes());
    for (code, method) in [(0x19, "SCRAM-SHA-512"), (0x19, "other"), (0x18, METHOD), (0x00, METHOD)] {
        let mut client = authenticate(&env, &scram(&env, "a", &exchange)).await?;
        client.send(auth(code, &[text(id::AUTH_METHOD, method), data()])).await?;
        client.expect_disconnect(reason::PROTOCOL_ERROR).await?;
    }
    // A second re-authentication while the first is in progress.
    let mut client = authenticate(&env, &scram(&env, "a", &exchange)).await?;
    let again = auth(0x19, &[text(id::AUTH_METHOD, METHOD), data()]);
    client.send([&again[..], &again].concat()).await?;
    client.auth().await?;
    client.expect_disconnect(reason::PROTOCOL_ERROR).await
}

async fn failed_reauthentication_disconnects(env: Env) -> Result<()> {
    let topic = env.topic("will");
    let mut witness = env.connect(&named(&env, "w")).await?;
    witness.subscribe(&[(&topic, 0)]).await?;
    for exchange in [ScramClient::new(NAME, "pen"), ScramClient::new("ben", PASSWORD)] {
        let connect = scram(&env, "a", &ScramClient::valid()).will(Will::new(&topic, "will"));
        let mut client = authenticate(&env, &connect).await?;
        let data = binary(id::AUTH_DATA, exchange.first().as_bytes());
        client.send(auth(0x19, &[text(id::AUTH_METHOD, METHOD), data])).await?;
        exchange.answer(&mut client).await?;
        client.expect_disconnect(reason::NOT_AUTHORIZED).await?;
        witness.expect_payload("will").await?;
    }
    Ok(())
}

/// Packets that exceed the client's maximum size are not sent, and the others have no optional properties.
async fn auth_respects_the_maximum_packet_size(env: Env) -> Result<()> {
    // An empty client ID makes CONNACK longer than the challenge.
    let connect = |max_size: usize| {
        let max_size = u32::try_from(max_size).unwrap_or(u32::MAX);
        let connect = scram(&env, "a", &ScramClient::valid()).with(four(id::PACKET_SIZE, max_size));
        Connect { client_id: Vec::new(), ..connect }
    };
    let mut client = env.send_raw(connect(100_000).bytes()).await?;
    let challenge = client.auth().await?.size;
    let granted = authenticate(&env, &connect(100_000)).await?.connack.size;
    ensure!(granted > challenge, "the case is about a challenge that fits and a CONNACK that does not");
    authenticate(&env, &connect(granted)).await?.expect_idle().await?;
    // First the server signature does not fit, then not even the challenge. Nothing is truncated, and the client is
    // rejected.
    let mut client = env.send_raw(connect(granted - 1).bytes()).await?;
    ScramClient::valid().answer(&mut client).await?;
    client.expect_rejected_or_closed(reason::TOO_LARGE).await?;
    let mut client = env.send_raw(connect(challenge - 1).bytes()).await?;
    client.expect_rejected_or_closed(reason::TOO_LARGE).await
}

async fn auth_respects_request_problem_information(env: Env) -> Result<()> {
    let connect = scram(&env, "a", &ScramClient::valid()).with(byte(id::REQUEST_PROBLEM, 0));
    let mut client = env.send_raw(connect.bytes()).await?;
    let challenge = client.auth().await?;
    let fields =
        [id::REASON_STRING, id::USER].map(|id| crate::packet::values(&challenge.properties, id).len());
    ensure!(fields == [0, 0], "{challenge:?}");
    Ok(())
}
