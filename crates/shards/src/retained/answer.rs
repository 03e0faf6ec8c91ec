//! The leader's side of a batched lookup, and the encoding of its answer. Start at [`LookupServer::answer`].

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use prost::Message as _;
use zwerm_control::{Groups, NodeContext, group_of};
use zwerm_peers::CallError;
use zwerm_peers::proto::{LookupMatches, LookupRefusal, LookupReply, LookupRequest};
use zwerm_raft::NodeId;
use zwerm_sabotage::inject_bug;
use zwerm_state_machine::records::Message;
use zwerm_wire::TopicFilter;

use super::search::{Matches, Search};
use crate::replicas::Replicas;

/// One node's answer to a batch.
#[derive(Debug, Default)]
pub(super) struct Answer {
    /// The matches, with the position of their filter in the request.
    pub(super) matches: Vec<(usize, Matches)>,
    /// The shards that were not searched, each with its leader if the node knows it.
    pub(super) refused: Vec<(u32, Option<NodeId>)>,
}

impl Answer {
    fn into_reply(self) -> LookupReply {
        let encode = |(position, Matches { messages, unread }): (usize, Matches)| LookupMatches {
            filter: position as u64,
            messages: messages.iter().map(|message| message.encode_to_vec().into()).collect(),
            unread,
        };
        let refusal = |(shard, leader): (u32, Option<NodeId>)| LookupRefusal {
            shard,
            leader: leader.unwrap_or_default(),
        };
        LookupReply {
            matches: self.matches.into_iter().map(encode).collect(),
            refused: self.refused.into_iter().map(refusal).collect(),
        }
    }

    /// Decodes the reply of another node.
    pub(super) fn from_reply(reply: LookupReply) -> Result<Self, CallError> {
        let decode = |LookupMatches { filter, messages, unread }| {
            // Decoding from a slice copies the payload, so that a queued message does not keep the whole reply alive.
            let messages = messages.iter().map(|bytes| Message::decode(&bytes[..]).map(Arc::new));
            let messages =
                messages.collect::<Result<_, _>>().map_err(|error| CallError::Failed(error.to_string()))?;
            Ok((usize::try_from(filter).unwrap_or(usize::MAX), Matches { messages, unread }))
        };
        let refusal = |LookupRefusal { shard, leader }| (shard, Some(leader).filter(|leader| *leader != 0));
        Ok(Self {
            matches: reply.matches.into_iter().map(decode).collect::<Result<_, CallError>>()?,
            refused: reply.refused.into_iter().map(refusal).collect(),
        })
    }
}

/// Answers batched lookups in the shards that this node leads.
#[derive(Debug)]
pub struct LookupServer {
    context: NodeContext,
    groups: Arc<Groups>,
    replicas: Arc<Replicas>,
}

impl LookupServer {
    /// Creates the server for the local `replicas`.
    #[must_use]
    pub fn new(context: NodeContext, groups: Arc<Groups>, replicas: Arc<Replicas>) -> Self {
        Self { context, groups, replicas }
    }

    /// Answers the lookup of another node.
    ///
    /// # Errors
    /// Describes why a filter is invalid.
    pub async fn handle(&self, request: LookupRequest) -> Result<LookupReply, String> {
        let LookupRequest { shards, filters, may_wait } = request;
        let invalid = |error: &dyn std::error::Error| format!("invalid filter in a lookup: {error}");
        let parse = |filter: Bytes| {
            let text = bytestring::ByteString::try_from(filter).map_err(|error| invalid(&error))?;
            TopicFilter::new(text).map_err(|error| invalid(&error))
        };
        let filters = filters.into_iter().map(parse).collect::<Result<Vec<_>, _>>()?;
        Ok(self.answer(&shards, &filters, may_wait).await.into_reply())
    }

    /// Confirms this node's leadership of `shards`, and then searches them for all `filters`.
    pub(super) async fn answer(&self, shards: &[u32], filters: &[TopicFilter], may_wait: bool) -> Answer {
        let if_alone = |shard: &u32| self.groups.get(group_of(*shard))?.read_index_if_alone().map(Some);
        let confirm =
            async |shard: &u32| self.groups.get(group_of(*shard))?.linearize_locally(may_wait).await.ok();
        let indices = match shards.iter().map(if_alone).collect() {
            Some(indices) => indices,
            // The confirmations begin together, so that the heartbeats of their groups share a write.
            None => join_all(shards.iter().map(confirm)).await,
        };
        inject_bug!(FreshLookup, indices = vec![Some(0); shards.len()]);
        let count = self.context.control.state().shards();
        // A node that has not applied the cluster's formation cannot tell the shard of a topic.
        let mut search = (count > 0).then(|| Search::new(filters, count, self.context.now_ms()));
        let mut refused = Vec::new();
        for (&shard, index) in shards.iter().zip(indices) {
            // A replica that was deleted and created again since the confirmation has not applied the index.
            let view = self.replicas.get(shard);
            let view = view.filter(|view| index.is_some_and(|index| *view.applied().borrow() >= index));
            match (view, &mut search) {
                (Some(view), Some(search)) => search.visit(shard, &view.state()),
                _ => {
                    let leader = self.groups.leader_of(group_of(shard));
                    refused.push((shard, leader.filter(|leader| *leader != self.context.own.id)));
                }
            }
        }
        Answer { matches: search.map(Search::finish).unwrap_or_default(), refused }
    }
}
