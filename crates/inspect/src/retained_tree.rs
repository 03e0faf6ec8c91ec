//! Lists one level of the tree of retained messages.
//!
//! The names of the level are found by skipping over their subtrees, and the messages below them are counted only up
//! to a limit, so the cost does not depend on the number of topics. Start at [`retained_tree`].

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use zwerm_admin::ControlError;
use zwerm_api_types::{Page, RetainedRow, RetainedTreeQuery, TopicLevel};
use zwerm_state_machine::Shard;

use crate::key::Key;
use crate::local::Local;
use crate::replicas::{Coverage, ShardRead, Snapshots, page_catch_up, read_run};
use crate::retained::{Unsized, is_within, summary};
use crate::run::{Keyed, Limits, Run, merge_sorted, page_size};
use crate::topics::parse_topic;

const LIST: &str = "retained_tree";

/// The number of messages that are counted for one page, divided equally among its names.
const MAX_COUNTED: usize = 100_000;

/// What some shards store at and below one name.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Branch {
    /// The name, unless `message` has it already. Both together with the publisher might not fit into a reply.
    name: Option<String>,
    message: Option<RetainedRow>,
    descendants: u64,
    is_exact: bool,
}

impl Branch {
    fn name(&self) -> &str {
        let last_level = || self.message.as_ref()?.topic.rsplit('/').next();
        self.name.as_deref().or_else(last_level).unwrap_or_default()
    }
}

impl Keyed for Branch {
    fn key(&self) -> Key {
        Key::new([self.name()])
    }

    fn absorb(&mut self, other: Self) {
        self.message = self.message.take().or(other.message);
        self.descendants += other.descendants;
        self.is_exact &= other.is_exact;
    }
}

/// Lists the names of one level.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ScanLevel {
    /// The parent topic with a final `/`, or empty for the first level.
    prefix: String,
    after: Option<Key>,
    limits: Limits,
}

impl ScanLevel {
    /// Returns the names of the level in one shard, in order.
    fn names<'a>(&'a self, state: &'a Shard, now_ms: u64) -> impl Iterator<Item = (&'a str, ())> {
        let next = move |after: Option<&str>| {
            // With a zero byte appended, a name sorts after its subtree and before the next name.
            let from = after.map_or_else(|| self.prefix.clone(), |name| format!("{}{name}\0", self.prefix));
            let (topic, _) = state.retained_from(&from, now_ms).next()?;
            topic.strip_prefix(&self.prefix)?.split('/').next()
        };
        let first = next(self.after.as_ref().map(|key| key.part(0)));
        std::iter::successors(first, move |name| next(Some(name))).map(|name| (name, ()))
    }

    /// Describes one name, counting at most `max_counted` messages below it.
    fn branch(&self, snapshots: &Snapshots, name: &str, max_counted: usize, pending: &mut Unsized) -> Branch {
        let topic = format!("{}{name}", self.prefix);
        let mut message = None;
        let mut counted = 0;
        for shard in &snapshots.shards {
            let entries = shard.state.retained_from(&topic, snapshots.now_ms);
            let mut subtree = entries.take_while(|(name, _)| is_within(name, &topic)).peekable();
            if let Some((name, entry)) = subtree.next_if(|(name, _)| ***name == *topic) {
                pending.note(shard, name, entry);
                message = Some(summary(&entry.message(name)));
            }
            counted += subtree.take(max_counted + 1 - counted).count();
        }
        Branch {
            name: message.is_none().then(|| name.to_owned()),
            message,
            descendants: counted.min(max_counted) as u64,
            is_exact: counted <= max_counted,
        }
    }

    fn run(&self, snapshots: &Snapshots) -> (Run<Branch>, Unsized) {
        let mut last = None;
        let names: Vec<&str> =
            merge_sorted(snapshots.states().map(|state| self.names(state, snapshots.now_ms)))
                .map(|(name, ())| name)
                .filter(|name| last.replace(*name) != Some(*name))
                .take(self.limits.items.saturating_add(1))
                .collect();
        let max_counted = snapshots.share(MAX_COUNTED).div_ceil(names.len().max(1));
        let mut pending = Unsized::default();
        let select = |name: &&str| Some(self.branch(snapshots, name, max_counted, &mut pending));
        (Run::scan(names.into_iter(), self.limits, |name| Key::new([*name]), select), pending)
    }
}

impl ShardRead for ScanLevel {
    const NAME: &'static str = "scan_retained_level";
    type Reply = Run<Branch>;

    fn catch_up(&self) -> Duration {
        page_catch_up(self.after.as_ref())
    }

    async fn read(self, snapshots: Snapshots) -> Result<Self::Reply, String> {
        let (mut run, pending) = snapshots.scan(move |snapshots| self.run(snapshots)).await?;
        pending.measure(&mut run, |branch| branch.message.as_mut()).await?;
        Ok(run)
    }
}

/// Lists one level of the tree of retained messages, including the names that start with `$`.
pub(crate) async fn retained_tree(
    local: &Arc<Local>,
    query: RetainedTreeQuery,
) -> Result<Page<TopicLevel>, ControlError> {
    query.under.as_deref().filter(|under| !under.is_empty()).map(parse_topic).transpose()?;
    let size = page_size(query.limit);
    let prefix = query.under.map(|under| under + "/").unwrap_or_default();
    let after = Key::from_cursor(LIST, query.after.as_deref())?;
    let scan = ScanLevel { prefix: prefix.clone(), after, limits: Limits::for_page(size) };
    let mut coverage = Coverage::default();
    let (branches, next) = read_run(local, scan, &mut coverage).await.into_page(size);
    let levels = branches.into_iter().map(|branch| TopicLevel {
        name: branch.name().to_owned(),
        topic: format!("{prefix}{}", branch.name()),
        message: branch.message,
        descendants: branch.descendants,
        descendants_exact: branch.is_exact,
    });
    Ok(coverage.page(LIST, levels.collect(), next))
}
