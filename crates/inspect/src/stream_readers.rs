//! Lists the subscriptions that read streams, with their lag. Start at [`StreamReaders`].

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use zwerm_api_types::{NodeId, NodeRef, StreamReader};

use crate::leading::Leading;
use crate::local::Local;
use crate::query::Query;

/// The most readers that are listed for a stream.
const MAX_LISTED: usize = 100;

/// Asks a node for its readers with the most lag: those of one stream, or of all.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct StreamReaders {
    pub(crate) stream: Option<String>,
}

impl Query for StreamReaders {
    const NAME: &'static str = "stream_readers";
    type Reply = Vec<StreamReader>;

    async fn answer(self, local: &Arc<Local>) -> Self::Reply {
        let mut readers = of_node(local);
        readers.retain(|reader| self.stream.as_ref().is_none_or(|name| *name == reader.stream));
        Leading::take(readers, usize::MAX).items
    }
}

/// Returns this node's readers, those with the most lag first.
pub(crate) fn of_node(local: &Local) -> Vec<StreamReader> {
    let node = NodeRef { id: NodeId(local.cluster.own.id), name: local.name().to_owned() };
    let readers = local.broker.stream_readers().into_iter().map(|reader| StreamReader {
        client_id: reader.client_id.to_string(),
        node: node.clone(),
        stream: reader.stream,
        filter: reader.subscription.to_string(),
        lag_messages: reader.lag.messages,
        lag_ms: reader.lag.age_ms,
    });
    let mut readers: Vec<_> = readers.collect();
    readers.sort_by_key(|reader| Reverse(reader.lag_messages));
    readers
}

/// Groups the replies of all nodes by the name of the stream.
pub(crate) fn by_stream(readers: impl Iterator<Item = StreamReader>) -> BTreeMap<String, Vec<StreamReader>> {
    let mut streams = BTreeMap::<_, Vec<_>>::new();
    for reader in readers {
        streams.entry(reader.stream.clone()).or_default().push(reader);
    }
    for readers in streams.values_mut() {
        readers.sort_by_key(|reader| Reverse(reader.lag_messages));
        readers.truncate(MAX_LISTED);
    }
    streams
}
