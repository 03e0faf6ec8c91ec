//! Lists subscriptions: those of persistent sessions from the shards, and those of clean sessions from the nodes.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use zwerm_admin::ControlError;
use zwerm_api_types::{Missing, Page, Subscription, SubscriptionsQuery};
use zwerm_state_machine::{Entry, Options, Session};
use zwerm_wire::{TopicFilter, TopicName};

use crate::connections::LiveSubscriptions;
use crate::key::Key;
use crate::local::Local;
use crate::query::ask_all;
use crate::registry::entries;
use crate::replicas::{Coverage, ShardRead, Snapshots, page_catch_up, read_one, read_run};
use crate::run::{End, Keyed, Limits, MAX_PAGE_SIZE, Run, page_size};
use crate::topics::{parse_filter, parse_topic};

const LIST: &str = "subscriptions";

/// The number of scans with which the members of a shared subscription are searched.
const MAX_MEMBER_SCANS: usize = 50;

impl Keyed for Subscription {
    fn key(&self) -> Key {
        Key::new([&*self.client_id, &self.filter])
    }
}

/// Lists the subscriptions that the shards store, in the order of client ID and filter.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ScanSubscriptions {
    /// Only this client.
    client_id: Option<String>,
    /// Only subscriptions that match this topic.
    topic: Option<String>,
    /// Only subscriptions with exactly this filter.
    filter: Option<String>,
    after: Option<Key>,
    limits: Limits,
}

/// A subscription with its client. A client without subscriptions appears with `None`, so that it counts as scanned.
type Scanned<'a> = (&'a str, &'a Entry, Option<(&'a TopicFilter, &'a Options)>);

impl ScanSubscriptions {
    fn new(limits: Limits) -> Self {
        Self { client_id: None, topic: None, filter: None, after: None, limits }
    }

    fn run(&self, snapshots: &Snapshots, topic: Option<&TopicName>) -> Run<Subscription> {
        let after = self.after.as_ref().map(|key| (key.part(0), key.part(1)));
        let first = after.map(|(client, _)| client).or(self.client_id.as_deref()).unwrap_or_default();
        let clients = entries(snapshots, Bound::Included(first))
            .take_while(|(id, _)| self.client_id.as_deref().is_none_or(|only| only == *id));
        let scanned = clients
            .flat_map(|(id, (entry, state))| with_subscriptions(id, entry, state.session_of(entry)))
            .skip_while(|scanned| after.is_some_and(|after| position(scanned) <= after));
        let select = |(id, entry, subscription): &Scanned<'_>| {
            let (filter, options) = (*subscription)?;
            let is_selected = topic.is_none_or(|topic| filter.matches(topic))
                && self.filter.as_deref().is_none_or(|wanted| wanted == filter.as_str());
            is_selected.then(|| Subscription {
                client_id: (*id).to_owned(),
                filter: filter.as_str().to_owned(),
                qos: options.qos as u8,
                no_local: options.no_local,
                retain_as_published: options.retain_as_published,
                identifier: Some(options.identifier).filter(|identifier| *identifier > 0),
                persistent: entry.is_durable(),
            })
        };
        let key = |scanned: &Scanned<'_>| Key::new(<[&str; 2]>::from(position(scanned)));
        Run::scan(scanned, snapshots.limits(self.limits), key, select)
    }
}

fn with_subscriptions<'a>(
    id: &'a str,
    entry: &'a Entry,
    session: Option<&'a Session>,
) -> impl Iterator<Item = Scanned<'a>> {
    let placeholder = session.is_none_or(|session| session.subscription_count() == 0).then_some(None);
    let subscriptions = session.into_iter().flat_map(Session::subscriptions).map(Some);
    subscriptions.chain(placeholder).map(move |subscription| (id, entry, subscription))
}

fn position<'a>((id, _, subscription): &Scanned<'a>) -> (&'a str, &'a str) {
    (id, subscription.map_or("", |(filter, _)| filter.as_str()))
}

impl ShardRead for ScanSubscriptions {
    const NAME: &'static str = "scan_subscriptions";
    type Reply = Run<Subscription>;

    fn catch_up(&self) -> Duration {
        // The entry of a single client was read just before.
        if self.client_id.is_some() { Duration::ZERO } else { page_catch_up(self.after.as_ref()) }
    }

    async fn read(self, snapshots: Snapshots) -> Result<Self::Reply, String> {
        let topic =
            self.topic.as_deref().map(TopicName::new).transpose().map_err(|error| error.to_string())?;
        snapshots.scan(move |snapshots| self.run(snapshots, topic.as_ref())).await
    }
}

/// Lists subscriptions in the order of their client IDs.
pub(crate) async fn subscriptions(
    local: &Arc<Local>,
    query: SubscriptionsQuery,
) -> Result<Page<Subscription>, ControlError> {
    let SubscriptionsQuery { topic, filter, limit, after } = query;
    if topic.is_some() && filter.is_some() {
        return Err(ControlError::Invalid(
            "`topic` and `filter` cannot be combined: set one of them".to_owned(),
        ));
    }
    topic.as_deref().map(parse_topic).transpose()?;
    filter.as_deref().map(parse_filter).transpose()?;
    let size = page_size(limit);
    let after = Key::from_cursor(LIST, after.as_deref())?;
    let scan = ScanSubscriptions { topic, filter, after, ..ScanSubscriptions::new(Limits::for_page(size)) };
    let mut coverage = Coverage::default();
    let (stored, (mut runs, missing)) =
        tokio::join!(read_run(local, scan.clone(), &mut coverage), live_runs(local, &scan));
    coverage.add_missing(missing);
    runs.insert(0, stored);
    let (items, next) = Run::merge(runs).into_page(size);
    Ok(coverage.page(LIST, items, next))
}

/// Asks all nodes for the subscriptions of clean sessions that correspond to a scan of the shards.
async fn live_runs(local: &Arc<Local>, scan: &ScanSubscriptions) -> (Vec<Run<Subscription>>, Vec<Missing>) {
    let query = LiveSubscriptions {
        client_id: None,
        topic: scan.topic.clone(),
        filter: scan.filter.clone(),
        after: scan.after.as_ref().map(|key| (key.part(0).to_owned(), key.part(1).to_owned())),
        limit: scan.limits.items,
    };
    let gathered = ask_all(local, query).await;
    let runs = gathered.replies.into_iter().map(|(_, leading)| Run {
        items: leading.items,
        end: if leading.has_more { End::LastItem } else { End::Complete },
    });
    (runs.collect(), gathered.missing)
}

/// Returns the first 1,000 subscriptions that the shard of a client stores for it, or as many as fit into one reply.
pub(crate) async fn stored_subscriptions(
    local: &Arc<Local>,
    client_id: &str,
) -> Result<Vec<Subscription>, ControlError> {
    let limits = Limits { items: MAX_PAGE_SIZE as usize, scanned: usize::MAX };
    let scan = ScanSubscriptions { client_id: Some(client_id.to_owned()), ..ScanSubscriptions::new(limits) };
    Ok(read_one(local, client_id, scan, &mut Coverage::default()).await?.items)
}

/// Returns the IDs of up to 1,000 clients that subscribe with exactly this filter, connected or not, in order.
pub(crate) async fn group_members(local: &Arc<Local>, filter: &str) -> (Vec<String>, Vec<Missing>) {
    let size = MAX_PAGE_SIZE as usize;
    let mut scan = ScanSubscriptions {
        filter: Some(filter.to_owned()),
        ..ScanSubscriptions::new(Limits::for_page(size))
    };
    let (live, missing) = live_runs(local, &scan).await;
    let mut found = Vec::new();
    let mut coverage = Coverage::default();
    coverage.add_missing(missing);
    for _ in 0..MAX_MEMBER_SCANS {
        let run = read_run(local, scan.clone(), &mut coverage).await;
        scan.after = run.horizon();
        found.extend(run.items);
        if scan.after.is_none() || found.len() >= size {
            break;
        }
    }
    found.extend(live.into_iter().flat_map(|run| run.items));
    let mut members: Vec<String> = found.into_iter().map(|member| member.client_id).collect();
    members.sort_unstable();
    members.dedup();
    members.truncate(size);
    (members, coverage.missing)
}
