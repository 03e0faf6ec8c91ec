//! Runs the commands of the guides, from creating the role `plant` to the Keycloak example, against a mock of Keycloak.

use std::process::Output;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::process::Command;
use zwerm_harness::{Certificates, Cluster, DEADLINE, zwerm_binary};

use super::provider::{Key, Request, Server};

const PAGES: &str = concat!(
    include_str!("../../../../docs/guides/users-and-roles.md"),
    include_str!("../../../../docs/guides/jwt.md")
);
const KEYCLOAK: &str = "https://id.example.org";

/// Points `zwerm pub` and `zwerm sub` at the test's node, ends a subscriber once it is subscribed, and enters a password.
const PRELUDE: &str = r#"
set -euo pipefail
zwerm() {
    case $1 in
        sub) "$PROGRAM" "$@" -h 127.0.0.1 -p "$MQTT_PORT" -E ;;
        pub) "$PROGRAM" "$@" -h 127.0.0.1 -p "$MQTT_PORT" ;;
        *) "$PROGRAM" "$@" <<< 'a password' ;;
    esac
}
"#;

/// Responds like Keycloak for the realm of the page, set up as the page describes.
fn keycloak(key: &Key, request: &Request) -> Result<Value> {
    match request.path.strip_prefix("/realms/plant/protocol/openid-connect/") {
        Some("certs") => {
            let encryption = json!({ "kid": "e", "kty": "RSA", "alg": "RSA-OAEP", "use": "enc", "n": key.jwk["n"], "e": "AQAB" });
            Ok(json!({ "keys": [encryption, key.jwk] }))
        }
        Some("token") => {
            let field = |name: &str| request.body.split('&').find_map(|field| field.strip_prefix(name));
            ensure!(field("grant_type=") == Some("client_credentials") && field("client_secret=").is_some());
            let client = field("client_id=").context("no client_id")?;
            let token = key.token(&json!({
                "iss": format!("https://{}/realms/plant", request.host),
                "aud": ["mqtt", "account"],
                "sub": "6b0f6c1e-3a52-4d7b-9a41-0c8e5d2f7a19",
                "typ": "Bearer",
                "azp": client,
                "client_id": client,
                "preferred_username": format!("service-account-{}", client.to_lowercase()),
                "realm_access": { "roles": ["default-roles-plant", "offline_access", "uma_authorization", "mqtt-plant"] },
                "scope": "profile email",
            }))?;
            Ok(json!({ "access_token": token, "token_type": "Bearer" }))
        }
        _ => bail!("unknown path {}", request.path),
    }
}

/// Returns the first code block after `heading` that contains `text`, with `url` as the address of Keycloak.
fn block(heading: &str, text: &str, url: &str) -> Result<String> {
    let (_, rest) = PAGES.split_once(&format!("\n## {heading}\n")).context("the heading is missing")?;
    let block = rest.split("```").skip(1).step_by(2).find(|block| block.contains(text));
    let (_language, code) =
        block.and_then(|block| block.split_once('\n')).with_context(|| format!("no block has {text:?}"))?;
    ensure!(
        !code.replace(KEYCLOAK, "").contains("://"),
        "the block names a server that the test does not have: {code}"
    );
    Ok(code.replace(KEYCLOAK, url))
}

async fn shell(cluster: &Cluster, certificates: &Certificates, script: &str) -> Result<Output> {
    let mut command = Command::new("bash");
    command.arg("-c").arg(format!("{PRELUDE}{script}")).kill_on_drop(true);
    command.env("PROGRAM", zwerm_binary()?).env("MQTT_PORT", cluster.mqtt(1).port().to_string());
    command.env("ZWERM_HTTP", cluster.node(1).http().to_string());
    command.env("CURL_CA_BUNDLE", certificates.ca()).env("no_proxy", "*");
    Ok(tokio::time::timeout(2 * DEADLINE, command.output()).await??)
}

#[tokio::test]
async fn the_keycloak_example_of_the_jwt_guide_works() -> Result<()> {
    let dir = TempDir::new()?;
    let key = Key::rsa("s")?;
    let certificates = Certificates::generate(dir.path())?;
    let server = Server::start(Some(&certificates), move |request| keycloak(&key, request)).await?;
    let config = block("Setting up Keycloak", "[auth.jwt]", &server.url)?;
    let keys = config.lines().filter_map(|line| line.split_once(" = "));
    let mut settings: Vec<_> =
        keys.map(|(key, value)| format!("auth.jwt.{key}={}", value.trim_matches('"'))).collect();
    settings.extend([format!("auth.jwt.ca={}", certificates.ca().display()), "cluster.shards=1".to_owned()]);
    let cluster = Cluster::start_with(1, &settings.iter().map(String::as_str).collect::<Vec<_>>()).await?;

    for line in block("Creating a role and a user", "zwerm ctl role", &server.url)?.lines() {
        let output = shell(&cluster, &certificates, line).await?;
        ensure!(output.status.code() == Some(i32::from(line.contains("# refused"))), "{line}: {output:?}");
    }
    let login = block("Setting up Keycloak", "zwerm sub", &server.url)?;
    let output = shell(&cluster, &certificates, &login).await?;
    ensure!(output.status.success(), "{login}: {output:?}");

    let lock_out = block("Setting up Keycloak", "zwerm ctl user disable", &server.url)?;
    let output = shell(&cluster, &certificates, &lock_out).await?;
    ensure!(output.status.success(), "{lock_out}: {output:?}");
    let output = shell(&cluster, &certificates, &login).await?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(!output.status.success() && error.contains("0x87"), "the disabled device logged in: {output:?}");
    cluster.finish().await
}
