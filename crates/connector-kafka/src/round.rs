//! The records that are in flight together: one Kafka batch for each of their partitions. Start at [`Round::plan`].

use std::collections::HashMap;
use std::sync::Arc;

use futures::future::{join, join_all};
use krafka::KrafkaError;
use krafka::producer::{DeliveryHandle, Producer};

use crate::record::Outgoing;
use crate::topics::Topics;

/// How often the library halves a batch that is too large for its topic.
const LIBRARY_SPLITS: u32 = 2;

/// The records for one partition, in order.
pub(crate) struct PartitionBatch {
    pub(crate) topic: String,
    pub(crate) partition: usize,
    pub(crate) records: Vec<Arc<Outgoing>>,
}

/// Why a partition has not stored all of its records.
pub(crate) struct Refusal {
    pub(crate) topic: String,
    pub(crate) error: KrafkaError,
}

/// The batches, in the order of their first records.
pub(crate) struct Round {
    pub(crate) batches: Vec<PartitionBatch>,
}

impl Round {
    /// Takes as many of the first records as can be written without a risk to their order. It stops at a record whose
    /// topic has no partitions, so the round can be empty.
    pub(crate) fn plan(mut records: &[&Arc<Outgoing>], topics: &Topics) -> Self {
        loop {
            let round = Self::group(records, topics);
            let is_safe = |batch: &PartitionBatch| {
                keeps_order(&batch.records, topics.accepted_bytes(&batch.topic), LIBRARY_SPLITS)
            };
            if round.batches.iter().all(is_safe) {
                return round;
            }
            records = &records[..records.len() * 3 / 4];
        }
    }

    fn group(records: &[&Arc<Outgoing>], topics: &Topics) -> Self {
        let mut batches = Vec::new();
        let mut indexes = HashMap::new();
        for outgoing in records {
            let topic = outgoing.topic();
            let count = topics.partitions(topic).unwrap_or_default().len();
            let Some(partition) = (outgoing.hash as usize).checked_rem(count) else { break };
            let index = *indexes.entry((topic, partition)).or_insert_with(|| {
                batches.push(PartitionBatch { topic: topic.to_owned(), partition, records: Vec::new() });
                batches.len() - 1
            });
            batches[index].records.push(Arc::clone(outgoing));
        }
        Self { batches }
    }

    /// Marks each record as soon as it is stored, and returns when none is in flight.
    pub(crate) async fn write(&self, producer: &Producer) -> Vec<Refusal> {
        let mut outcomes = Vec::new();
        for batch in &self.batches {
            let deliveries = batch.enqueue(producer).await;
            outcomes.push(batch.confirm(deliveries));
        }
        let (_, refusals) = join(producer.flush(), join_all(outcomes)).await;
        refusals.into_iter().flatten().collect()
    }
}

impl PartitionBatch {
    pub(crate) fn bytes(&self) -> usize {
        total_bytes(&self.records)
    }

    pub(crate) fn is_stored(&self) -> bool {
        self.records.iter().all(|outgoing| outgoing.is_stored())
    }

    /// Stops at the first error, so that no record overtakes another.
    async fn enqueue(&self, producer: &Producer) -> Vec<krafka::Result<DeliveryHandle>> {
        let mut deliveries = Vec::new();
        for outgoing in &self.records {
            deliveries.push(producer.enqueue(outgoing.record.clone().partition(self.partition as i32)).await);
            if matches!(deliveries.last(), Some(Err(_))) {
                break;
            }
        }
        deliveries
    }

    async fn confirm(&self, deliveries: Vec<krafka::Result<DeliveryHandle>>) -> Option<Refusal> {
        let mut first_error = None;
        for (outgoing, delivery) in self.records.iter().zip(deliveries) {
            let result = async { delivery?.await }.await;
            outgoing.set_stored(result.is_ok());
            first_error = first_error.or(result.err());
        }
        first_error.map(|error| Refusal { topic: self.topic.clone(), error })
    }
}

/// After its last split, the library fails a part that is still too large, and writes the later parts. Good records would
/// be overtaken, unless each part is a single record or has a size that the topic is known to accept.
fn keeps_order(records: &[Arc<Outgoing>], accepted_bytes: usize, splits: u32) -> bool {
    if records.len() <= 1 || total_bytes(records) <= accepted_bytes {
        return true;
    }
    let (head, tail) = records.split_at(records.len() / 2);
    splits > 0 && [head, tail].iter().all(|half| keeps_order(half, accepted_bytes, splits - 1))
}

fn total_bytes(records: &[Arc<Outgoing>]) -> usize {
    records.iter().map(|outgoing| outgoing.bytes).sum()
}
