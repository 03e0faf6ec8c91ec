//! Which tokens a node accepts: key rotation and withdrawal, several providers, and audiences.

use std::fs;

use anyhow::{Result, ensure};
use hmac::{Hmac, KeyInit as _, Mac as _};
use serde_json::{Value, json};
use sha2::Sha256;
use tempfile::TempDir;
use tokio::sync::watch;
use zwerm_harness::raw::{Connect, Connection, DISCONNECT};
use zwerm_harness::{Cluster, DEADLINE, Version, until};

use super::provider::{Key, Server, token};

const ACCEPTED: u8 = 0;
const BAD_PASSWORD: u8 = 0x86;

/// Connects with MQTT 5.0 and the token as the password, and returns the reason code of CONNACK.
async fn connect(cluster: &Cluster, token: &str) -> Result<(u8, Connection)> {
    let mut connection = Connection::open(cluster.mqtt(1)).await?;
    let connack =
        connection.handshake(&Connect { password: Some(token), ..Connect::new(Version::V5, "") }).await?;
    Ok((connack.reason_code()?, connection))
}

async fn expect(cluster: &Cluster, token: &str, expected: u8) -> Result<Connection> {
    let (reason, connection) = connect(cluster, token).await?;
    ensure!(reason == expected, "expected {expected:#x}, got {reason:#x} for {token}");
    Ok(connection)
}

/// Retries until the token is accepted, because downloads are rate limited.
async fn eventually_accepted(cluster: &Cluster, token: &str) -> Result<Connection> {
    let accepted = async || connect(cluster, token).await.ok().filter(|(reason, _)| *reason == ACCEPTED);
    Ok(until("a login with the new key", DEADLINE, accepted).await?.0.1)
}

async fn expect_disconnect(connection: &mut Connection) -> Result<()> {
    let reason = connection.expect(DISCONNECT).await?.reason_code()?;
    ensure!(reason == 0xa0, "expected DISCONNECT 0xa0, got {reason:#x}");
    Ok(())
}

async fn node(settings: &[&str]) -> Result<Cluster> {
    Cluster::start_with(1, &[&["cluster.shards=1"], settings].concat()).await
}

/// Serves the JWKS entries that were last sent to the returned channel.
async fn publish_keys(entries: Value) -> Result<(Server, watch::Sender<Value>)> {
    let (sender, entries) = watch::channel(entries);
    Ok((Server::start(None, move |_| Ok(json!({ "keys": *entries.borrow() }))).await?, sender))
}

fn anna() -> Value {
    json!({ "aud": "mqtt", "sub": "anna" })
}

#[tokio::test]
async fn a_token_without_kid_triggers_a_download() -> Result<()> {
    let old = Key::ed25519("old")?;
    let mut new = Key::ed25519("new")?;
    new.header = json!({ "alg": "EdDSA" });
    let (server, keys) = publish_keys(json!([old.jwk])).await?;
    let cluster = node(&[&format!("auth.jwt.keys={}", server.url), "auth.jwt.audience=mqtt"]).await?;
    expect(&cluster, &old.token(&anna())?, ACCEPTED).await?;
    keys.send_replace(json!([old.jwk, new.jwk]));
    eventually_accepted(&cluster, &new.token(&anna())?).await?;
    cluster.finish().await
}

#[tokio::test]
async fn unknown_jwks_entries_are_ignored() -> Result<()> {
    let key = Key::ed25519("known")?;
    let (server, _keys) =
        publish_keys(json!([{ "kid": "no kty" }, { "kty": "AKP", "kid": 7 }, null, key.jwk])).await?;
    let cluster = node(&[&format!("auth.jwt.keys={}", server.url), "auth.jwt.audience=mqtt"]).await?;
    expect(&cluster, &key.token(&anna())?, ACCEPTED).await?;
    cluster.finish().await
}

#[tokio::test]
async fn a_key_withdrawn_from_a_url_loses_its_connections_and_other_keys_keep_theirs() -> Result<()> {
    let [leaked, unchanged, new] = [Key::ed25519("leaked")?, Key::ed25519("kept")?, Key::ed25519("new")?];
    let (server, keys) = publish_keys(json!([leaked.jwk, unchanged.jwk])).await?;
    let cluster = node(&[&format!("auth.jwt.keys={}", server.url), "auth.jwt.audience=mqtt"]).await?;
    let forged = leaked.token(&json!({ "aud": "mqtt", "sub": "eve" }))?;
    let mut intruder = expect(&cluster, &forged, ACCEPTED).await?;
    let mut bystander = expect(&cluster, &unchanged.token(&anna())?, ACCEPTED).await?;
    keys.send_replace(json!([unchanged.jwk, new.jwk]));
    eventually_accepted(&cluster, &new.token(&anna())?).await?;
    expect_disconnect(&mut intruder).await?;
    bystander.ping().await?;

    keys.send_replace(json!([]));
    let token = unchanged.token(&anna())?;
    until("the withdrawal of the last key", DEADLINE, async || {
        // The unknown key triggers the download.
        connect(&cluster, &forged).await.ok()?;
        expect(&cluster, &token, BAD_PASSWORD).await.ok()
    })
    .await?;
    expect_disconnect(&mut bystander).await?;
    cluster.finish().await
}

#[tokio::test]
async fn an_emptied_key_file_admits_no_token_even_after_a_restart() -> Result<()> {
    let dir = TempDir::new()?;
    let key = Key::ed25519("only")?;
    let file = dir.path().join("keys.json");
    let token = key.token(&anna())?;
    fs::write(&file, json!({ "keys": [key.jwk] }).to_string())?;
    let mut cluster = node(&[&format!("auth.jwt.keys={}", file.display()), "auth.jwt.audience=mqtt"]).await?;
    let mut client = expect(&cluster, &token, ACCEPTED).await?;
    fs::write(&file, r#"{"keys":[]}"#)?;
    expect_disconnect(&mut client).await?;
    expect(&cluster, &token, BAD_PASSWORD).await?;
    cluster.node_mut(1).terminate(DEADLINE).await?;
    cluster.run().await?;
    expect(&cluster, &token, BAD_PASSWORD).await?;
    cluster.finish().await
}

#[tokio::test]
async fn each_of_several_providers_signs_only_for_its_own_issuer() -> Result<()> {
    let dir = TempDir::new()?;
    let plant = Key::ed25519("1")?;
    let office = Key::ed25519("1")?;
    let (server, _keys) = publish_keys(json!([plant.jwk])).await?;
    let file = dir.path().join("office.json");
    fs::write(&file, json!({ "keys": [office.jwk] }).to_string())?;
    let keys = format!("auth.jwt.keys={}", json!([server.url, file]));
    let cluster =
        node(&[&keys, r#"auth.jwt.issuer=["plant", "office"]"#, r#"auth.jwt.audience=["mqtt", "web"]"#])
            .await?;
    for (key, issuer, audience, expected) in [
        (&plant, "plant", "mqtt", ACCEPTED),
        (&office, "office", "web", ACCEPTED),
        (&office, "office", "mail", BAD_PASSWORD),
        (&office, "plant", "mqtt", BAD_PASSWORD),
        (&plant, "office", "mqtt", BAD_PASSWORD),
        (&plant, "other", "mqtt", BAD_PASSWORD),
    ] {
        expect(&cluster, &key.token(&json!({ "sub": "anna", "iss": issuer, "aud": audience }))?, expected)
            .await?;
    }
    cluster.finish().await
}

/// Writes a secret file that ends in `ending`. Returns its setting, and a function that signs claims with the secret.
fn secret(dir: &TempDir, ending: &str) -> Result<(String, impl Fn(Value) -> Result<String> + use<>)> {
    const SECRET: &str = "a secret that is at least 32 characters long";
    let file = dir.path().join("secret");
    fs::write(&file, format!("{SECRET}{ending}"))?;
    let sign = |message: &[u8]| {
        Ok(Hmac::<Sha256>::new_from_slice(SECRET.as_bytes())?
            .chain_update(message)
            .finalize()
            .into_bytes()
            .to_vec())
    };
    Ok((format!("auth.jwt.secret_file={}", file.display()), move |claims| {
        token(&json!({ "alg": "HS256" }), &claims, sign)
    }))
}

#[tokio::test]
async fn trailing_whitespace_in_the_secret_file_is_ignored() -> Result<()> {
    let dir = TempDir::new()?;
    let (file, sign) = secret(&dir, " \n")?;
    let cluster = node(&[&file, "auth.jwt.audience=mqtt"]).await?;
    expect(&cluster, &sign(anna())?, ACCEPTED).await?;
    cluster.finish().await
}

#[tokio::test]
async fn tokens_without_aud_are_accepted_only_if_configured() -> Result<()> {
    let dir = TempDir::new()?;
    let (file, sign) = secret(&dir, "")?;
    let access = |client: &str| {
        sign(json!({ "sub": "anna", "iss": "pool", "client_id": client, "token_use": "access" }))
    };
    for (settings, own_app, other_app) in [
        (&["auth.jwt.audience=app"][..], BAD_PASSWORD, BAD_PASSWORD),
        (&["auth.jwt.audience=*"], ACCEPTED, ACCEPTED),
        (&["auth.jwt.audience=app", "auth.jwt.audience_claim=client_id"], ACCEPTED, BAD_PASSWORD),
    ] {
        let cluster =
            node(&[&[file.as_str(), r#"auth.jwt.issuer=["other pool", "pool"]"#], settings].concat()).await?;
        expect(&cluster, &access("app")?, own_app).await?;
        expect(&cluster, &access("other")?, other_app).await?;
        cluster.finish().await?;
    }
    Ok(())
}
