//! A differential test of imported ACL queries, with random rows in a real PostgreSQL.
//!
//! The expected answers come from a model of each source broker. zwerm never lets a client publish or receive more, and a
//! sentence of the import's report must cover every difference. `ZWERM_SEED` chooses other rows. Start at [`compare`].

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use zwerm_harness::raw::{
    self, Connect, Connection, PUBACK, PUBCOMP, PUBREC, PUBREL, Publish, SUBACK, UNSUBACK,
};
use zwerm_harness::{QoS, Version};

use super::mosquitto::setup::Setup;
use crate::connectors::postgres::server::{PASSWORD, Postgres};

const USERS: usize = 150;
const OPERATIONS: usize = 12;
const LEVELS: [QoS; 3] = [QoS::Zero, QoS::One, QoS::Two];
const FILTERED: &str = "or delivers only that part";
/// The hash of `correct horse`.
const HASH: &str = "$2a$04$L0/zhGh3XssALnnJO8OZfuBZdfJEv8OZg5kCs3ckCSgtmuW18xezu";

/// A row of either broker. Those of mosquitto-go-auth always allow, and their action is `rw`.
#[derive(Debug, Clone)]
struct Row {
    allows: bool,
    action: &'static str,
    topic: String,
    qos: Option<QoS>,
    retain: Option<bool>,
}

#[derive(Debug, Clone, Copy)]
enum Operation<'a> {
    Publish {
        topic: &'a str,
        qos: QoS,
        retain: bool,
    },
    /// `group` is empty, or the prefix of a shared subscription.
    Subscribe {
        group: &'a str,
        filter: &'a str,
        qos: QoS,
    },
    /// The delivery of a message to a subscription that zwerm has granted.
    Receive {
        topic: &'a str,
        filter: &'a str,
        qos: QoS,
    },
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Source {
    /// Since version 5.8.2, a leading wildcard does not match `$`.
    Emqx {
        is_strict: bool,
    },
    GoAuth,
}

/// Both brokers compare words, and take the wildcards of a subscription for ordinary ones.
fn words_match(pattern: &str, subject: &str) -> bool {
    let mut words = subject.split('/');
    for own in pattern.split('/') {
        match words.next() {
            _ if own == "#" => return true,
            Some(word) if own == "+" || own == word => {}
            _ => return false,
        }
    }
    words.next().is_none()
}

fn mqtt_match(filter: &str, topic: &str) -> bool {
    words_match(filter, topic) && !(topic.starts_with('$') && filter.starts_with(['+', '#']))
}

impl Source {
    /// The rules of `emqx_authz_rule.erl`, and of `CheckAcl` in the plugin's `postgres.go`.
    fn allows(self, rows: &[Row], operation: Operation<'_>) -> bool {
        match (self, operation) {
            (Self::GoAuth, Operation::Publish { topic, .. }) => has_row(rows, "2", topic),
            (Self::GoAuth, Operation::Subscribe { group, filter, .. }) => {
                has_row(rows, "4", &format!("{group}{filter}"))
            }
            (Self::GoAuth, Operation::Receive { topic, .. }) => has_row(rows, "1", topic),
            (_, Operation::Publish { topic, qos, retain }) => {
                self.first_allows(rows, (qos, Some(retain)), topic, topic)
            }
            (_, Operation::Subscribe { filter, qos, .. }) => {
                self.first_allows(rows, (qos, None), filter, filter)
            }
            (_, Operation::Receive { filter, qos, .. }) => {
                self.first_allows(rows, (qos, None), filter, filter)
            }
        }
    }

    /// Applies EMQX's rows. Only a message has a retain flag, and `eq` is compared with `text`.
    fn first_allows(
        self,
        rows: &[Row],
        (qos, retain): (QoS, Option<bool>),
        subject: &str,
        text: &str,
    ) -> bool {
        let matches = if self == (Self::Emqx { is_strict: true }) { mqtt_match } else { words_match };
        let action = if retain.is_some() { "publish" } else { "subscribe" };
        let first = rows.iter().find(|row| {
            [action, "all"].contains(&row.action)
                && row.qos.is_none_or(|own| own == qos)
                && row.retain.zip(retain).is_none_or(|(own, retain)| own == retain)
                && row
                    .topic
                    .strip_prefix("eq ")
                    .map_or_else(|| matches(&row.topic, subject), |own| own == text)
        });
        first.is_some_and(|row| row.allows)
    }

    /// Returns the part of the report that explains why zwerm denies what the source allows.
    fn difference(self, rows: &[Row], operation: Operation<'_>) -> Option<&'static str> {
        if let (Self::Emqx { .. }, Operation::Receive { topic, filter, qos }) = (self, operation)
            && !self.first_allows(rows, (qos, None), topic, filter)
        {
            return Some(FILTERED);
        }
        if let Operation::Subscribe { group, filter, qos } = operation {
            let any_topic = |is_denied: &dyn Fn(&str) -> bool| {
                topics(&["a", "b", "other"], 4)
                    .iter()
                    .any(|topic| mqtt_match(filter, topic) && is_denied(topic))
            };
            match self {
                Self::Emqx { .. }
                    if any_topic(&|topic| !self.first_allows(rows, (qos, None), topic, filter)) =>
                {
                    return Some("allow only in part is denied");
                }
                Self::GoAuth if any_topic(&|topic| !has_row(rows, "4", &format!("{group}{topic}"))) => {
                    return Some("needs rows that cover all of its topics");
                }
                Self::GoAuth if !group.is_empty() && any_topic(&|topic| !has_row(rows, "1", topic)) => {
                    return Some("permission to read all of its topics");
                }
                _ => {}
            }
        }
        let (Operation::Publish { topic, .. }
        | Operation::Subscribe { filter: topic, .. }
        | Operation::Receive { topic, .. }) = operation;
        let (sentence, has_wildcard): (_, fn(&Row) -> bool) = match self {
            Self::Emqx { is_strict: true } => ("wildcard always matches in a row that denies", |row| {
                !row.allows && row.topic.starts_with(['+', '#'])
            }),
            Self::Emqx { is_strict: false } => {
                ("+ never does in one that allows", |row| row.allows && row.topic.starts_with('+'))
            }
            Self::GoAuth => ("A level + matches nothing that begins with $", |row| row.topic.contains('+')),
        };
        (topic.starts_with('$') && rows.iter().any(has_wildcard)).then_some(sentence)
    }

    /// Returns whether zwerm has granted a wider subscription than EMQX, but delivers only what EMQX gives to a narrower one.
    fn is_filtered(self, rows: &[Row], operation: Operation<'_>) -> bool {
        match operation {
            _ if self == Self::GoAuth => false,
            Operation::Publish { .. } => false,
            Operation::Subscribe { group, .. } => group.is_empty(),
            Operation::Receive { topic, qos, .. } => self.first_allows(rows, (qos, None), topic, topic),
        }
    }

    fn random_row(self, random: &mut StdRng) -> Row {
        let filter = random_filter(random);
        if self == Self::GoAuth {
            let topic = format!("{}{filter}", pick(random, &["", "", "", "$share/g/", "$share/+/", "+/g/"]));
            return Row {
                allows: true,
                action: pick(random, &["1", "2", "3", "3", "4"]),
                topic,
                qos: None,
                retain: None,
            };
        }
        Row {
            allows: random.random_bool(0.7),
            action: pick(random, &["publish", "subscribe", "all"]),
            topic: format!("{}{filter}", pick(random, &["", "", "", "", "eq "])),
            qos: random.random_bool(0.4).then(|| pick(random, &LEVELS)),
            retain: pick(random, &[None, None, Some(false), Some(true)]),
        }
    }
}

fn has_row(rows: &[Row], acc: &str, subject: &str) -> bool {
    rows.iter().any(|row| [acc, "3"].contains(&row.action) && words_match(&row.topic, subject))
}

fn pick<T: Copy>(random: &mut StdRng, choices: &[T]) -> T {
    choices[random.random_range(0..choices.len())]
}

fn random_filter(random: &mut StdRng) -> String {
    match pick(random, &["a", "a", "b", "+", "$s", "#"]) {
        "#" => "#".to_owned(),
        first => format!("{first}{}", pick(random, &["", "/a", "/b", "/+", "/#", "/#", "/a/#", "/+/b"])),
    }
}

/// Returns all topics of these words, the first of which can also be `$s`.
fn topics(words: &[&str], depth: usize) -> Vec<String> {
    let first: Vec<_> = words.iter().chain(&["$s"]).map(ToString::to_string).collect();
    let deeper = |all: &Vec<String>| {
        Some(all.iter().flat_map(|topic| words.iter().map(move |word| format!("{topic}/{word}"))).collect())
    };
    std::iter::successors(Some(first), deeper).take(depth).flatten().collect()
}

/// Stores random rows. Everyone may also use the topic `$fence`, which no random filter matches.
async fn store_rows(postgres: &Postgres, source: Source, random: &mut StdRng) -> Result<Vec<Vec<Row>>> {
    let action = if source == Source::GoAuth { "3" } else { "all" };
    let fence = Row { allows: true, action, topic: "$fence".to_owned(), qos: None, retain: None };
    let users: Vec<Vec<_>> = (0..USERS)
        .map(|_| (0..random.random_range(1..7)).map(|_| source.random_row(random)).collect())
        .collect();
    let number = |value: Option<u8>| value.map_or("NULL".to_owned(), |value| value.to_string());
    let rows = users
        .iter()
        .enumerate()
        .flat_map(|(user, rows)| [&fence].into_iter().chain(rows).map(move |row| (user, row)));
    let values = rows.enumerate().map(|(id, (user, Row { allows, action, topic, qos, retain }))| {
        let permission = if *allows { "allow" } else { "deny" };
        let (qos, retain) = (number(qos.map(|qos| qos as u8)), number(retain.map(u8::from)));
        format!("({id}, '{user}', '{permission}', '{action}', '{topic}', {qos}, {retain})")
    });
    let values = values.collect::<Vec<_>>().join(", ");
    let table = "acl (id, username, permission, action, topic, qos, retain)";
    postgres.sql(&format!("CREATE TABLE {table} AS VALUES {values}; GRANT SELECT ON acl TO zwerm")).await?;
    Ok(users)
}

/// Imports a configuration that uses the table, and in which `root` is a superuser.
async fn import(postgres: &Postgres, source: Source) -> Result<Setup> {
    let (port, ca) = (postgres.port(), postgres.certificates.ca());
    let Source::Emqx { is_strict } = source else {
        let options = format!(
            "host 127.0.0.1\nport {port}\nsslrootcert {}\ndbname postgres\nuser zwerm\npassword {PASSWORD}
             userquery select '{HASH}' where $1 <> ''
             superquery select count(*) where $1 = 'root'
             aclquery select topic from acl where username = $1 and action::int in ($2, 3)",
            ca.display()
        );
        let options: Vec<_> = options.lines().map(|line| format!("auth_opt_pg_{}", line.trim())).collect();
        let conf = "listener @PORT0 127.0.0.1\nauth_plugin /go-auth.so\nauth_opt_backends postgres\nauth_opt_hasher bcrypt";
        let setup = Setup::new(&[("mosquitto.conf", format!("{conf}\n{}", options.join("\n")))])?;
        setup.import(&[]).await?;
        return Ok(setup);
    };
    let database = format!(
        "server = \"127.0.0.1:{port}\", database = postgres, username = zwerm, password = {PASSWORD}, ssl {{ enable = true, cacertfile = {ca:?} }}"
    );
    let conf = format!(
        r#"listeners.tcp.default.bind = "127.0.0.1:@PORT0"
           listeners.ws.default.enable = false
           authentication = [{{ mechanism = password_based, backend = postgresql, {database}, password_hash_algorithm.name = bcrypt
             query = "SELECT '{HASH}' AS password_hash, ${{username}} = 'root' AS is_superuser" }}]
           authorization.no_match = deny
           authorization.sources = [{{ type = postgresql, {database}
             query = "SELECT permission, action, topic, qos, retain FROM acl WHERE username = ${{username}} ORDER BY id" }}]"#
    );
    let setup = Setup::new(&[("emqx.conf", conf)])?;
    setup.zwerm(&["import", "emqx", "emqx.conf", "--complete", "--out", "new"]).await?;
    // Only an export states the version.
    let config =
        setup.imported("zwerm.toml")?.replace("wildcards = true", &format!("wildcards = {is_strict}"));
    std::fs::write(setup.dir().join("new/zwerm.toml"), config)?;
    Ok(setup)
}

/// Returns whether zwerm accepts a message. `root` receives all of them, which shows the result at QoS 0 too.
async fn publish(client: &mut Connection, root: &mut Connection, message: Publish<'_>) -> Result<bool> {
    client.send(&message.encode(Version::V5)).await?;
    let code = match message.qos {
        QoS::Zero => None,
        QoS::One => Some(client.expect(PUBACK).await?.reason_code()?),
        QoS::Two => Some(client.expect(PUBREC).await?.reason_code()?),
    };
    if message.qos == QoS::Two && code < Some(0x80) {
        client.send(&raw::ack(PUBREL, 1)).await?;
        client.expect(PUBCOMP).await?;
    }
    let is_delivered = !until_fence(client, root).await?.is_empty();
    ensure!(code.is_none_or(|code| code == if is_delivered { 0 } else { 0x87 }), "{message:?} got {code:?}");
    Ok(is_delivered)
}

/// Returns the topics of all messages that `sender` has sent to `receiver`.
async fn until_fence(sender: &mut Connection, receiver: &mut Connection) -> Result<Vec<String>> {
    sender.send(&Publish::new("$fence", b"", QoS::Zero, 0).encode(Version::V5)).await?;
    let mut topics = Vec::new();
    loop {
        match receiver.next().await?.message(Version::V5)?.topic {
            topic if topic == "$fence" => return Ok(topics),
            topic => topics.push(topic),
        }
    }
}

async fn subscribe(client: &mut Connection, filters: &[&str], qos: QoS) -> Result<bool> {
    client.send(&raw::subscribe(Version::V5, 1, filters, qos)).await?;
    Ok(client.expect(SUBACK).await?.body.pop().context("the SUBACK is empty")? < 0x80)
}

async fn unsubscribe(client: &mut Connection, filters: &[&str]) -> Result<()> {
    client.send(&raw::unsubscribe(Version::V5, 1, filters)).await?;
    client.expect(UNSUBACK).await.map(drop)
}

async fn compare(source: Source) -> Result<()> {
    let seed = std::env::var("ZWERM_SEED").map_or(Ok(1), |seed| seed.parse())?;
    let random = &mut StdRng::seed_from_u64(seed);
    let postgres = Postgres::start().await?;
    let users = store_rows(&postgres, source, random).await?;
    let setup = import(&postgres, source).await?;
    let report = setup.imported("report.txt")?.split_whitespace().collect::<Vec<_>>().join(" ");
    let cluster = setup.node().await?;
    let connect = async |user: &str| {
        Connection::connect(
            setup.address(0),
            &Connect::new(Version::V5, user).with_login(user, "correct horse"),
        )
        .await
    };
    let root = &mut connect("root").await?;
    let all_topics = topics(&["a", "b"], 3);
    let mut counts = BTreeMap::<_, usize>::new();
    for (user, rows) in users.iter().enumerate() {
        let mut check = |operation: Operation<'_>, is_allowed: bool| {
            let outcome = match (source.allows(rows, operation), is_allowed) {
                (true, true) => Some("allowed"),
                (false, false) => Some("denied"),
                (true, false) => {
                    source.difference(rows, operation).filter(|sentence| report.contains(sentence))
                }
                (false, true) => Some(FILTERED)
                    .filter(|sentence| source.is_filtered(rows, operation) && report.contains(sentence)),
            };
            let outcome = outcome
                .with_context(|| format!("zwerm answers {is_allowed} to {operation:?} with {rows:#?}"))?;
            *counts.entry(outcome).or_default() += 1;
            anyhow::Ok(())
        };
        let client = &mut connect(&user.to_string()).await?;
        subscribe(root, &["#", "$s/#", "$fence"], QoS::Zero).await?;
        for _ in 0..OPERATIONS {
            let topic = &all_topics[random.random_range(0..all_topics.len())];
            let (qos, retain) = (pick(random, &LEVELS), random.random());
            let is_allowed =
                publish(client, root, Publish { retain, ..Publish::new(topic, b"", qos, 1) }).await?;
            check(Operation::Publish { topic, qos, retain }, is_allowed)?;
        }
        unsubscribe(root, &["#", "$s/#", "$fence"]).await?;
        for _ in 0..OPERATIONS {
            let (group, filter) = (pick(random, &["", "", "$share/g/", "$share/h/"]), &random_filter(random));
            let (whole, qos) = (format!("{group}{filter}"), pick(random, &LEVELS));
            let is_allowed = subscribe(client, &[&whole], qos).await?;
            check(Operation::Subscribe { group, filter, qos }, is_allowed)?;
            if !is_allowed {
                continue;
            }
            let matching: Vec<_> = all_topics.iter().filter(|topic| mqtt_match(filter, topic)).collect();
            let messages =
                matching.iter().flat_map(|topic| Publish::new(topic, b"", QoS::Zero, 0).encode(Version::V5));
            subscribe(client, &["$fence"], QoS::Zero).await?;
            root.send(&messages.collect::<Vec<_>>()).await?;
            let received = until_fence(root, client).await?;
            matching.into_iter().try_for_each(|topic| {
                check(Operation::Receive { topic, filter, qos }, received.contains(topic))
            })?;
            unsubscribe(client, &[&whole, "$fence"]).await?;
        }
    }
    println!("{counts:#?}");
    ensure!(counts["allowed"].min(counts["denied"]) > USERS * OPERATIONS / 4, "the rows hardly matter");
    cluster.finish().await
}

#[tokio::test]
async fn rows_mean_what_they_meant_in_emqx() -> Result<()> {
    compare(Source::Emqx { is_strict: true }).await?;
    compare(Source::Emqx { is_strict: false }).await
}

#[tokio::test]
async fn rows_mean_what_they_meant_in_go_auth() -> Result<()> {
    compare(Source::GoAuth).await
}
