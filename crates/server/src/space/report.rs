//! Describes the free space of a node for its status and its log.

use zwerm_api_types::{QueueRow, Space, SpaceState};
use zwerm_cluster::{Cluster, QueueSize};
use zwerm_terminal::{one_line, size};

use super::monitor::Reading;

/// The number of queues that a warning names.
const MAX_LISTED_QUEUES: usize = 5;

/// Combines a reading with the number of full shards and, if space is low, the largest queues.
pub(crate) fn space_status(reading: &Reading, cluster: &Cluster) -> Space {
    let queues = if reading.state == SpaceState::Ok {
        Vec::new()
    } else {
        cluster.data.largest_queues(MAX_LISTED_QUEUES)
    };
    let row = |queue: QueueSize| QueueRow {
        client_id: queue.client_id,
        messages: queue.messages,
        bytes: queue.bytes,
    };
    Space {
        state: reading.state,
        total_bytes: reading.total,
        free_bytes: reading.free,
        warn_free_bytes: reading.warning,
        min_free_bytes: reading.limit,
        ballast_bytes: reading.ballast,
        full_shards: cluster.shards.space.full_shards() as u64,
        largest_queues: queues.into_iter().map(row).collect(),
    }
}

/// States the problem and its remedy in one line, or returns `None` if there is enough space.
pub(crate) fn describe(space: &Space) -> Option<String> {
    let free = size(space.free_bytes);
    let total = size(space.total_bytes);
    let limit = size(space.min_free_bytes);
    let problem = match space.state {
        SpaceState::Ok => return None,
        SpaceState::Low => "disk space is low",
        SpaceState::Full => "the volume is full",
    };
    let mut text = format!("{problem}: {free} of {total} are free, and storage.min_free is {limit}; ");
    if space.full_shards > 0 {
        text += &format!("{} of the shards accept no new data; ", space.full_shards);
    }
    if space.largest_queues.is_empty() {
        return Some(text + "free space or enlarge the volume");
    }
    let queue = |queue: &QueueRow| {
        format!("{:?} ({}, {} messages)", queue.client_id, size(queue.bytes), queue.messages)
    };
    let queues = one_line(&space.largest_queues.iter().map(queue).collect::<Vec<_>>().join(", "));
    Some(format!(
        "{text}the largest queues are {queues}; enlarge the volume, let these clients connect, or run `zwerm ctl client delete ID`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_names_the_largest_queues_with_escaped_client_ids() {
        let largest_queues = vec![QueueRow { client_id: "a\"\n\u{1b}[2J".into(), messages: 3, bytes: 2_000 }];
        let space = Space { largest_queues, ..Space::default() };
        assert_eq!(describe(&space), None);
        let text = describe(&Space { state: SpaceState::Low, ..space }).unwrap();
        assert!(text.contains(r#"the largest queues are "a\"\n\u{1b}[2J" (2.0 kB, 3 messages)"#), "{text}");
    }
}
