//! Lists and cancels delayed messages. The shard of its topic stores each until it is due. Start at [`delayed`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use zwerm_admin::ControlError;
use zwerm_api_types::{DelayedMessage, DelayedQuery, Page};
use zwerm_state_machine::records::shard_command::Command;
use zwerm_state_machine::records::shard_reply::Reply;
use zwerm_state_machine::records::{CancelDelayed, DelayedRecord, Message};
use zwerm_wire::{TopicFilter, TopicName};

use crate::key::{Key, invalid_cursor};
use crate::local::Local;
use crate::payload;
use crate::replicas::{Coverage, MAX_LOADED_BYTES, ShardRead, Snapshots, read_run};
use crate::run::{End, Keyed, Limits, Run, merge_sorted, page_size};
use crate::topics::parse_filter;

const LIST: &str = "delayed";
/// The number of messages that are examined for one page. Only the disk knows their topics.
const MAX_LOADED: usize = 2_000;
const PAYLOAD_BYTES: usize = 256;
const CANCEL_TIMEOUT: Duration = Duration::from_secs(20);

/// Where a delayed message is stored. Positions are in the order of the list.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Position {
    due_ms: u64,
    shard: u32,
    number: u64,
}

impl Position {
    fn parse(id: &str) -> Option<Self> {
        let (due_ms, rest) = id.split_once('-')?;
        let (shard, number) = rest.split_once('-')?;
        Some(Self { due_ms: due_ms.parse().ok()?, shard: shard.parse().ok()?, number: number.parse().ok()? })
    }

    fn key(self) -> Key {
        Key::new([&*format!("{:020}-{:010}-{:020}", self.due_ms, self.shard, self.number)])
    }

    fn describe(self, message: &Message) -> DelayedMessage {
        DelayedMessage {
            id: format!("{}-{}-{}", self.due_ms, self.shard, self.number),
            due_ms: self.due_ms,
            topic: message.topic.clone(),
            qos: u8::try_from(message.qos).unwrap_or_default(),
            retain: message.retain,
            publisher: message.publisher.clone(),
            size: message.payload.len() as u64,
            payload: payload::describe(&message.payload, message.payload.len(), PAYLOAD_BYTES),
        }
    }
}

fn parse_id(id: &str) -> Result<Position, ControlError> {
    Position::parse(id).ok_or_else(|| {
        ControlError::Invalid(format!("invalid ID {id:?}: expected one that `zwerm ctl delayed list` prints"))
    })
}

impl Keyed for DelayedMessage {
    fn key(&self) -> Key {
        Position::parse(&self.id).unwrap_or_default().key()
    }
}

/// Lists the delayed messages that satisfy all conditions.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ScanDelayed {
    filter: Option<String>,
    only: Option<Position>,
    after: Option<Position>,
    limits: Limits,
}

impl ShardRead for ScanDelayed {
    const NAME: &'static str = "scan_delayed";
    type Reply = Run<DelayedMessage>;

    async fn read(self, snapshots: Snapshots) -> Result<Self::Reply, String> {
        let filter = self.filter.map(TopicFilter::new).transpose().map_err(|error| error.to_string())?;
        let is_selected = |topic: &str| {
            filter
                .as_ref()
                .is_none_or(|filter| TopicName::new(topic).is_ok_and(|topic| filter.matches(&topic)))
        };
        let from = self.only.or(self.after).unwrap_or_default();
        let schedules = snapshots.shards.iter().map(|shard| {
            let schedule = shard.state.delayed_schedule((from.due_ms, 0));
            schedule.map(move |(due_ms, number)| (Position { due_ms, shard: shard.number, number }, shard))
        });
        let budget = snapshots.limits(self.limits).scanned.max(1);
        let candidates: Vec<_> = merge_sorted(schedules)
            .skip_while(|(position, _)| *position < from || Some(*position) <= self.after)
            .take_while(|(position, _)| self.only.is_none_or(|only| only == *position))
            .take(budget + 1)
            .collect();
        let mut examined = Vec::new();
        let (mut loaded, mut found) = (0, 0);
        for (position, shard) in candidates.iter().take(budget) {
            if loaded >= MAX_LOADED_BYTES || found >= self.limits.items {
                break;
            }
            // It is absent if it was published just now.
            let message =
                shard.view.messages().get(position.number).await.map_err(|error| error.to_string())?;
            loaded += message.as_ref().map_or(0, |message| message.payload.len());
            let message = message.filter(|message| is_selected(&message.topic));
            found += usize::from(message.is_some());
            examined.push((*position, message.map(|message| position.describe(&message))));
        }
        let mut run =
            Run::scan(examined.iter(), self.limits, |(position, _)| position.key(), |(_, row)| row.clone());
        if let Some((last, _)) =
            examined.last().filter(|_| run.end == End::Complete && examined.len() < candidates.len())
        {
            run.end = End::Scanned(last.key());
        }
        Ok(run)
    }
}

/// Lists delayed messages in the order in which they are due.
pub(crate) async fn delayed(
    local: &Arc<Local>,
    query: DelayedQuery,
) -> Result<Page<DelayedMessage>, ControlError> {
    let DelayedQuery { filter, id, limit, after } = query;
    filter.as_deref().map(parse_filter).transpose()?;
    if filter.as_ref().is_some_and(|filter| filter.starts_with("$delayed/")) {
        return Err(ControlError::Invalid("invalid filter: omit the prefix $delayed/SECONDS/".to_owned()));
    }
    let after = Key::from_cursor(LIST, after.as_deref())?;
    let size = page_size(limit);
    let scan = ScanDelayed {
        filter,
        only: id.as_deref().map(parse_id).transpose()?,
        after: after.map(|key| Position::parse(key.part(0)).ok_or_else(invalid_cursor)).transpose()?,
        limits: Limits { scanned: MAX_LOADED, ..Limits::for_page(size) },
    };
    let mut coverage = Coverage::default();
    let (items, next) = read_run(local, scan, &mut coverage).await.into_page(size);
    Ok(coverage.page(LIST, items, next))
}

/// Cancels delayed messages, and returns the number of those that were not published yet.
pub(crate) async fn cancel(local: &Arc<Local>, ids: Vec<String>) -> Result<u64, ControlError> {
    let mut by_shard = BTreeMap::<u32, Vec<DelayedRecord>>::new();
    for id in &ids {
        let Position { due_ms, shard, number } = parse_id(id)?;
        by_shard.entry(shard).or_default().push(DelayedRecord { number, due_ms, bytes: 0 });
    }
    let requests = by_shard.into_iter().map(|(shard, messages)| async move {
        let command = Command::CancelDelayed(CancelDelayed { messages });
        match timeout(CANCEL_TIMEOUT, local.cluster.shards.client(shard)?.request(command)).await {
            Ok(Ok(Reply::Trimmed(cancelled))) => Some(cancelled.messages),
            _ => None,
        }
    });
    join_all(requests).await.into_iter().sum::<Option<u64>>().ok_or_else(|| {
        ControlError::Unavailable(
            "a shard did not respond, so some of the messages may still be published; check `zwerm status`, and retry"
                .to_owned(),
        )
    })
}
