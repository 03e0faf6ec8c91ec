//! A property test: whatever ACL files and dynamic security files mosquitto has, the import never allows more.
//!
//! The same clients connect, publish and subscribe at a real mosquitto and at the imported node. To try other cases, set
//! `ZWERM_TEST_SEEDS`, for example to `100..300`.

use std::collections::BTreeSet;
use std::ops::Range;

use anyhow::{Context as _, Result, ensure};

use super::generate::{
    Case, FILE_PASSWORD, FILTERS, PLUGIN_PASSWORD, Protection, TOPICS, UNUSUAL_USERS, USERS, WRITER, case,
};
use super::setup::Setup;
use super::wire::{Connection, Login};

/// What a broker let one client do.
#[derive(Debug, Default, PartialEq, Eq)]
struct Verdicts {
    connects: bool,
    publishes: BTreeSet<String>,
    subscribes: BTreeSet<String>,
    /// The topics that a subscription to `#` delivers.
    receives_by_hash: BTreeSet<String>,
    /// The topics that any subscription delivers.
    receives: BTreeSet<String>,
}

#[tokio::test]
async fn the_import_never_allows_more_than_mosquitto() -> Result<()> {
    let mut allowed = 0;
    let mut denied = 0;
    for seed in seeds()? {
        let case = case(seed);
        let setup = Setup::new(&case.files)?;
        let received = compare(&case, &setup).await.with_context(|| {
            let files = case.files.iter().map(|(name, text)| format!("--- {name}\n{text}\n"));
            let policy = setup.imported("policy.toml").unwrap_or_default();
            format!("seed {seed}\n{}--- policy.toml\n{policy}", files.collect::<String>())
        })?;
        allowed += received.iter().sum::<usize>();
        denied += received.iter().map(|count| TOPICS.len() - count).sum::<usize>();
    }
    ensure!(
        allowed > 0 && denied > 0,
        "the cases are trivial: {allowed} topics delivered, {denied} withheld"
    );
    Ok(())
}

fn seeds() -> Result<Range<usize>> {
    let Ok(text) = std::env::var("ZWERM_TEST_SEEDS") else { return Ok(10..20) };
    let (first, end) = text.split_once("..").context("ZWERM_TEST_SEEDS is not a range such as 100..300")?;
    Ok(first.parse()?..end.parse()?)
}

/// Returns the number of topics that each admitted client receives from the node.
async fn compare(case: &Case, setup: &Setup) -> Result<Vec<usize>> {
    let mut mosquitto = setup.mosquitto(u16::try_from(case.listeners.len())?).await?;
    let before = probe(case, setup).await.context("probing mosquitto")?;
    mosquitto.kill().await?;
    let report = setup.import(&["--version", "2.0"]).await?;
    let mut cluster = setup.node().await?;
    let after = probe(case, setup).await.context("probing zwerm")?;
    cluster.node_mut(1).kill().await?;
    cluster.finish().await?;
    for (((protection, login), old), new) in clients(case).map(|(_, client)| client).zip(&before).zip(&after)
    {
        check_no_more_allowed(old, new, &report)
            .and_then(|()| check_no_less_allowed(case, protection, login, old, new))
            .with_context(|| format!("{login:?} at {protection:?}\nmosquitto: {old:?}\nzwerm: {new:?}"))?;
    }
    Ok(after.iter().filter(|new| new.connects).map(|new| new.receives.len()).collect())
}

fn check_no_more_allowed(old: &Verdicts, new: &Verdicts, report: &str) -> Result<()> {
    ensure!(old.connects || !new.connects, "only zwerm admits the client");
    ensure!(new.publishes.is_subset(&old.publishes), "the client publishes more");
    ensure!(new.receives.is_subset(&old.receives), "the client receives more");
    // To zwerm, `#` and `+/#` are the same filter, because they match the same topics.
    let by_hash = if old.subscribes.contains("+/#") { &old.receives } else { &old.receives_by_hash };
    ensure!(new.receives_by_hash.is_subset(by_hash), "a subscription to # delivers more");
    // zwerm judges a subscription by the topics that it matches, not by its text. It may therefore grant another filter for
    // topics that the client could read before, and the report has to say so.
    for filter in new.subscribes.difference(&old.subscribes) {
        let is_readable = old.receives.contains(filter) || filter.contains(['+', '#']);
        let is_reported =
            report.contains("partly readable subscriptions") || report.contains("subscribeLiteral");
        ensure!(is_readable && is_reported, "only zwerm grants the subscription to {filter}");
    }
    Ok(())
}

/// An import that allowed nothing would satisfy [`check_no_more_allowed`]. Apart from the documented differences, it must allow as much.
fn check_no_less_allowed(
    case: &Case,
    protection: Protection,
    login: Login<'_>,
    old: &Verdicts,
    new: &Verdicts,
) -> Result<()> {
    let name = login.user.map(|(name, _)| name);
    // A user whom the plugin disables or binds to a client ID is restricted at every listener.
    let is_restricted_elsewhere = protection == Protection::AclAndPasswords
        && case.listeners.contains(&Protection::Plugin)
        && !new.connects;
    if is_restricted_elsewhere
        || name.is_some_and(|name| UNUSUAL_USERS.contains(&name))
        || login.client_id.len() > 1
    {
        return Ok(());
    }
    if !protection.has_plugin() {
        let has_own_subacks = case.listeners.contains(&Protection::Plugin);
        ensure!(has_own_subacks || old.subscribes == new.subscribes, "zwerm refuses a subscription");
    }
    ensure!(old.connects == new.connects, "zwerm refuses the client");
    ensure!(old.publishes == new.publishes, "the client publishes less");
    let is_stricter = protection.has_plugin() && case.denies_subscriptions;
    // In a `subscribePattern` of mosquitto 2.0, a leading `+` also matches `$` topics.
    let mut lost = old.receives.difference(&new.receives);
    ensure!(
        is_stricter || lost.all(|topic| protection.has_plugin() && topic.starts_with('$')),
        "the client receives less"
    );
    Ok(())
}

/// The clients of each listener, with the index of the listener.
fn clients(case: &Case) -> impl Iterator<Item = (u16, (Protection, Login<'static>))> {
    (0..).zip(case.listeners).flat_map(|(index, protection)| {
        let mut logins = ["a", "a/b", "b#"].map(Login::anonymous).to_vec();
        for password in [FILE_PASSWORD, PLUGIN_PASSWORD] {
            let names = USERS.into_iter().chain(UNUSUAL_USERS).chain(["z"]);
            logins.extend(
                names
                    .zip(["b", "b", "a", "d", "c", "a", "a", "a"])
                    .map(|(name, id)| Login::user(id, name, password)),
            );
        }
        logins.push(Login::user("a/b", "b", FILE_PASSWORD));
        logins.into_iter().map(move |login| (index, (*protection, login)))
    })
}

async fn probe(case: &Case, setup: &Setup) -> Result<Vec<Verdicts>> {
    let password = if case.listeners[0].has_plugin() { PLUGIN_PASSWORD } else { FILE_PASSWORD };
    let mut writer = Connection::admitted(setup.port(0), Login::user(WRITER, WRITER, password)).await?;
    ensure!(
        writer.publish(&TOPICS, true).await?.len() == TOPICS.len(),
        "the writer may not publish everywhere"
    );
    let filters = [&FILTERS[..], &TOPICS].concat();
    let mut verdicts = Vec::new();
    for (index, (_, login)) in clients(case) {
        let Some(mut client) = Connection::open(setup.port(index), login).await? else {
            verdicts.push(Verdicts::default());
            continue;
        };
        let publishes = client.publish(&TOPICS, false).await?;
        client.subscribe(&["#"]).await?;
        let receives_by_hash = client.unsubscribe(&["#"]).await?;
        let subscribes = client.subscribe(&filters).await?;
        let receives = client.unsubscribe(&filters).await?;
        verdicts.push(Verdicts { connects: true, publishes, subscribes, receives_by_hash, receives });
    }
    Ok(verdicts)
}
