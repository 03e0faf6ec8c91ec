//! Imported settings of mosquitto-go-auth and EMQX serve mosquitto's clients from a real PostgreSQL and an HTTP service.

use anyhow::Result;
use axum::Json;
use axum::response::IntoResponse as _;
use serde_json::{Value, json};
use zwerm_harness::MosquittoSub;

use super::mosquitto::setup::Setup;
use crate::connectors::http_server::HttpServer;
use crate::connectors::postgres::server::{PASSWORD, Postgres};

/// The hash of `correct horse`, with a salt that is literal text.
const HASH: &str = "PBKDF2$sha256$901$Lwo9CBCsxwfSSqYR$rxfnP2NGTaj6BXjsNLOdE0T2ELtC5GrV";

fn login(user: &str) -> [&str; 4] {
    ["-u", user, "-P", "correct horse"]
}

/// Checks the result of each user's publish at the first listener, and that nobody is admitted without the password.
async fn expect(setup: &Setup, cases: &[(&str, &str, &str)]) -> Result<()> {
    for (user, topic, expected) in cases {
        assert_eq!(setup.publish(0, topic, &login(user)).await?, *expected, "{user} {topic}");
        assert_eq!(setup.publish(0, topic, &["-u", user, "-P", "wrong"]).await?, "rejected", "{user}");
    }
    assert_eq!(setup.publish(0, "a", &[]).await?, "rejected");
    Ok(())
}

#[tokio::test]
async fn go_auth_with_postgres_and_files() -> Result<()> {
    let postgres = Postgres::start().await?;
    let tables = format!(
        "CREATE TABLE account (username varchar(100), password_hash varchar(200), is_admin boolean);
         CREATE TABLE acl (username varchar(100), topic varchar(200), rw int);
         INSERT INTO account VALUES ('pump', '{HASH}', false), ('root', '{HASH}', true);
         INSERT INTO acl VALUES ('pump', 'acme/%u/#', 3), ('pump', 'acme/news', 1);
         GRANT SELECT ON account, acl TO zwerm"
    );
    postgres.sql(&tables).await?;
    let conf = format!(
        "per_listener_settings true
         listener @PORT0 127.0.0.1
         mount_point acme/
         auth_plugin /mosquitto/go-auth.so
         auth_opt_backends files, postgres, jwt
         auth_opt_hasher_salt_encoding utf-8
         auth_opt_files_password_path passwords
         auth_opt_files_acl_path acl
         auth_opt_pg_host 127.0.0.1
         auth_opt_pg_port {}
         auth_opt_pg_sslrootcert {}
         auth_opt_pg_dbname postgres
         auth_opt_pg_user zwerm
         auth_opt_pg_password {PASSWORD}
         auth_opt_pg_userquery select password_hash from account where username = $1 limit 1
         auth_opt_pg_superquery select count(*) from account where username = $1 and is_admin
         auth_opt_pg_aclquery select topic from acl where username = $1 and (rw = $2 or rw = 3)
         listener @PORT1 127.0.0.1",
        postgres.port(),
        postgres.certificates.ca().display()
    );
    let setup = Setup::new(&[
        ("mosquitto.conf", conf),
        ("passwords", format!("monitor:{HASH}")),
        ("acl", "user monitor\ntopic read acme/pump/#".into()),
    ])?;
    assert!(
        !setup.import(&[]).await?.contains(PASSWORD) && !setup.imported("zwerm.toml")?.contains(PASSWORD)
    );
    let cluster = setup.node().await?;
    let mut monitor = MosquittoSub::start(setup.address(0), "311", "pump/#", 1, &login("monitor")).await?;
    let mut pump = MosquittoSub::start(setup.address(0), "5", "pump/#", 1, &login("pump")).await?;
    let cases = [
        ("monitor", "pump/b", "denied"),
        ("pump", "pump/a", "accepted"),
        ("pump", "news", "denied"),
        ("root", "news", "accepted"),
        ("nobody", "a", "rejected"),
    ];
    expect(&setup, &cases).await?;
    assert_eq!([monitor.next().await?, pump.next().await?], ["pump/a 0 1 x"; 2]);
    for user in ["root", "monitor"] {
        assert_eq!(setup.publish(1, "a", &login(user)).await?, "rejected", "{user} at the other listener");
    }
    cluster.finish().await
}

#[tokio::test]
async fn go_auth_with_http() -> Result<()> {
    let service = HttpServer::start(0, None, |request| {
        let body: Value = serde_json::from_slice(&request.body).unwrap_or_default();
        let ok = match (request.method.as_str(), request.target.as_str()) {
            ("PUT", "/user?key=k") => body["password"] == "correct horse",
            ("PUT", "/superuser") => body["username"] == "root",
            ("PUT", "/acl") => body["acc"] == 4 || body["topic"] == "open",
            _ => false,
        };
        Json(json!({ "ok": ok, "error": "" })).into_response()
    })
    .await?;
    let conf = format!(
        "listener @PORT0 127.0.0.1
         allow_anonymous true
         auth_plugin /mosquitto/go-auth.so
         auth_opt_backends http
         auth_opt_http_host 127.0.0.1
         auth_opt_http_port {}
         auth_opt_http_getuser_uri /user?key=k
         auth_opt_http_superuser_uri /superuser
         auth_opt_http_aclcheck_uri /acl
         auth_opt_http_method PUT
         auth_opt_http_response_mode json",
        service.port
    );
    let setup = Setup::new(&[("mosquitto.conf", conf)])?;
    setup.import(&[]).await?;
    let cluster = setup.node().await?;
    let mut reader = MosquittoSub::start(setup.address(0), "311", "#", 1, &login("pump")).await?;
    let cases = [
        ("root", "secret", "accepted"),
        ("pump", "secret", "denied"),
        ("pump+", "open", "denied"),
        ("pump", "open", "accepted"),
    ];
    expect(&setup, &cases).await?;
    assert_eq!(reader.next().await?, "open 0 1 x");
    cluster.finish().await
}

const EMQX_TABLES: &str = "
    CREATE TABLE mqtt_user (username text, password_hash text, salt text, is_superuser boolean);
    CREATE TABLE mqtt_acl (username text, permission text, action text, topic text, qos smallint, retain smallint);
    INSERT INTO mqtt_user SELECT name, encode(sha256('correct horsepepper'), 'hex'), 'pepper', name = 'root' FROM unnest('{pump,root}'::text[]) name;
    INSERT INTO mqtt_user VALUES ('locked', encode(sha256('other'), 'hex'), '', false);
    INSERT INTO mqtt_acl VALUES ('pump', 'deny', 'all', 'service/row'), ('pump', 'allow', 'publish', 'row/${username}');
    GRANT SELECT ON mqtt_user, mqtt_acl TO zwerm";
const EMQX_CONF: &str = r#"
    listeners.tcp.default { bind = "127.0.0.1:@PORT0", mountpoint = "t/${username}/" }
    listeners.tcp.inside.bind = "127.0.0.1:@PORT1"
    listeners.ws.default.enable = false
    authentication = [
      { mechanism = password_based, backend = postgresql, @DATABASE, password_hash_algorithm { name = sha256, salt_position = suffix }
        query = "SELECT password_hash, salt, is_superuser FROM mqtt_user WHERE username = ${username} LIMIT 1" }
      { mechanism = password_based, backend = http, method = post, url = "@SERVICE/login/${username}", body.secret = "${password}"
        headers { "Content-Type" = "application/json", "X-Key" = k } }
    ]
    authorization.no_match = deny
    authorization.sources = [
      { type = postgresql, @DATABASE, query = "SELECT permission, action, topic, qos, retain FROM mqtt_acl WHERE username = ${username}" }
      { type = http, method = get, url = "@SERVICE/${action}", body.t = "${topic}", headers.X-Key = k }
      { type = file, path = "etc/acl.conf" }
    ]"#;

#[tokio::test]
async fn emqx_with_postgres_http_and_a_mount_point() -> Result<()> {
    let postgres = Postgres::start().await?;
    postgres.sql(EMQX_TABLES).await?;
    let service = HttpServer::start(0, None, |request| {
        let result = match (request.header("x-key"), request.target.as_str()) {
            ("k", "/login/guest") if request.body == r#"{"secret":"correct horse"}"# => "allow",
            ("k", "/publish?t=service%2Frow") => "allow",
            ("k", "/publish?t=file%2Fservice") => "deny",
            _ => "ignore",
        };
        Json(json!({ "result": result })).into_response()
    })
    .await?;
    let database = format!(
        "server = \"127.0.0.1:{}\", database = postgres, username = zwerm, password = {PASSWORD}, ssl {{ enable = true, cacertfile = {:?} }}",
        postgres.port(),
        postgres.certificates.ca()
    );
    let conf = EMQX_CONF
        .replace("@DATABASE", &database)
        .replace("@SERVICE", &format!("http://127.0.0.1:{}", service.port));
    let acl = r##"{deny, all, all, ["file/no"]}. {allow, all, all, ["file/#"]}."##;
    let setup = Setup::new(&[("emqx.conf", conf.as_str()), ("acl.conf", acl)])?;
    setup.zwerm(&["import", "emqx", "emqx.conf", "--complete", "--out", "new"]).await?;
    let cluster = setup.node().await?;
    let mut root = MosquittoSub::start(setup.address(1), "5", "#", 1, &login("root")).await?;
    let cases = [
        ("locked", "file/a", "rejected"),
        ("pump", "service/row", "denied"),
        ("pump", "file/service", "denied"),
        ("pump", "file/no", "denied"),
        ("pump", "unmatched", "denied"),
        ("pump", "row/pump", "accepted"),
        ("pump", "file/a", "accepted"),
        ("guest", "service/row", "accepted"),
        ("root", "file/service", "accepted"),
    ];
    expect(&setup, &cases).await?;
    for (user, topic, _) in cases.iter().filter(|(.., result)| *result == "accepted") {
        assert_eq!(root.next().await?, format!("t/{user}/{topic} 0 1 x"));
    }
    cluster.finish().await
}
