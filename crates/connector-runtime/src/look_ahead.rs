//! Finds messages behind a window that is full of rejected ones, with which the endpoint can test its destination.
//!
//! A rejection most often depends on the topic, so the first message of each new topic is tried, and then the newest
//! message. Start at [`samples`].

use std::collections::HashSet;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use xxhash_rust::xxh3::xxh3_64;
use zwerm_connector::Message;

use crate::queue::Queue;
use crate::record::from_record;

/// The number of topics that are remembered as tried. Beyond it, they are tried again.
const MAX_TOPICS: usize = 1 << 16;

/// An endless series of samples. An item is `None` if there is no sample at the moment.
pub(crate) type Samples<'a> = BoxStream<'a, Option<Arc<Message>>>;

/// Returns the samples among the selected messages after a position. `tried` are the topics of the window.
pub(crate) fn samples<'a, 't>(
    queue: Queue,
    after: u64,
    tried: impl Iterator<Item = &'t str>,
    is_selected: impl Fn(&Message) -> bool + Send + 'a,
) -> Samples<'a> {
    let topics = tried.map(|topic| xxh3_64(topic.as_bytes())).collect();
    let scan = Scan { queue, after, topics, newest: None, is_selected };
    stream::unfold(scan, |mut scan| async { Some((scan.next().await, scan)) }).boxed()
}

struct Scan<F> {
    queue: Queue,
    after: u64,
    /// The hashes of the topics that were tried.
    topics: HashSet<u64>,
    newest: Option<Arc<Message>>,
    is_selected: F,
}

impl<F: Fn(&Message) -> bool> Scan<F> {
    async fn next(&mut self) -> Option<Arc<Message>> {
        if self.topics.len() >= MAX_TOPICS {
            self.topics.clear();
        }
        loop {
            let page = self.queue.read(self.after).await.ok()?;
            let now_ms = self.queue.cluster.now_ms();
            for (id, queued) in page.messages {
                self.after = queued.position;
                if let Some(sample) = from_record(id, &queued.message, now_ms).filter(&self.is_selected) {
                    let is_new = self.topics.insert(xxh3_64(sample.topic.as_bytes()));
                    self.newest = Some(Arc::new(sample));
                    if is_new {
                        return self.newest.clone();
                    }
                }
            }
            if page.listing.positions.is_empty() || self.after >= page.listing.last_position {
                return self.newest.clone();
            }
        }
    }
}
