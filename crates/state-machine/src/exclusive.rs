//! Exclusive subscriptions (`$exclusive/filter`). The shard of a filter records which connection holds it.
//!
//! A holder is identified by its client ID and the epoch of its claim. A later connection of the same client can always
//! replace it. Another client can once the holder's shard confirms that it holds nothing (`holds.rs`): its
//! connection has ended, and no persistent session of its client has the filter.
//!
//! That result never becomes stale, because epochs are not reused and a later connection acquires the filter before it
//! subscribes. So it can be acted on at any time, and only a client that unsubscribes and stays connected must release
//! its filter ([`Exclusives::release`]).
//!
//! Start at [`Exclusives::acquire`].

use std::sync::Arc;

use imbl::OrdMap;
use zwerm_wire::TopicFilter;

use crate::limits::{MAX_CLIENT_ID, MAX_EXCLUSIVE};
use crate::outcome::{APPLIED, Outcome};
use crate::records::shard_reply::Reply;
use crate::records::{
    AcquireExclusive, ExclusiveAcquired, ExclusiveRecord, Holder, Refusal, ReleaseExclusive,
};

/// Holders by filter. Cloning is O(1).
#[derive(Debug, Clone, Default)]
pub(crate) struct Exclusives {
    holders: OrdMap<Arc<str>, Arc<Holder>>,
    /// The total length of the filters and client IDs.
    text_bytes: usize,
}

impl Exclusives {
    pub(crate) fn records(&self) -> impl Iterator<Item = ExclusiveRecord> {
        self.holders.iter().map(|(filter, holder)| ExclusiveRecord {
            filter: filter.to_string(),
            holder: Some(Holder::clone(holder)),
        })
    }

    /// Restores a holder, or returns `None` if the record is invalid.
    pub(crate) fn restore(&mut self, record: ExclusiveRecord) -> Option<()> {
        let holder = record.holder.filter(|holder| !holder.client_id.is_empty())?;
        parse_exclusive_filter(&record.filter).ok()?;
        self.set(&record.filter, Some(holder));
        Some(())
    }

    /// Acquires a filter if it is free, held by the same client, or held by the connection that is reported as gone.
    /// Replies with the resulting holder.
    pub(crate) fn acquire(&mut self, request: &AcquireExclusive) -> Outcome {
        parse_exclusive_filter(&request.filter)?;
        let wanted = request.by.as_ref().filter(|by| !by.client_id.is_empty()).ok_or(Refusal::Invalid)?;
        if wanted.client_id.len() > MAX_CLIENT_ID {
            return Err(Refusal::Limit);
        }
        let current = self.holders.get(request.filter.as_str());
        if let Some(holder) = current {
            let is_gone = request.gone.as_ref() == Some(&**holder);
            if !is_gone && !is_same_or_later(holder, wanted) {
                return Ok(Reply::ExclusiveAcquired(ExclusiveAcquired {
                    holder: Some(Holder::clone(holder)),
                }));
            }
        } else if self.holders.len() >= MAX_EXCLUSIVE {
            return Err(Refusal::Busy);
        }
        self.set(&request.filter, Some(wanted.clone()));
        Ok(Reply::ExclusiveAcquired(ExclusiveAcquired { holder: Some(wanted.clone()) }))
    }

    /// Releases a filter held by this connection or an earlier one of its client. Any other holder is unaffected.
    pub(crate) fn release(&mut self, request: &ReleaseExclusive) -> Outcome {
        parse_exclusive_filter(&request.filter)?;
        let by = request.by.as_ref().ok_or(Refusal::Invalid)?;
        if self.holders.get(request.filter.as_str()).is_some_and(|holder| is_same_or_later(holder, by)) {
            self.set(&request.filter, None);
        }
        APPLIED
    }

    fn set(&mut self, filter: &str, holder: Option<Holder>) {
        let size = |holder: &Holder| filter.len() + holder.client_id.len();
        self.text_bytes += holder.as_ref().map_or(0, size);
        let old = match holder {
            Some(holder) => self.holders.insert(filter.into(), Arc::new(holder)),
            None => self.holders.remove(filter),
        };
        self.text_bytes -= old.as_deref().map_or(0, size);
    }

    pub(crate) fn text_bytes(&self) -> usize {
        self.text_bytes
    }

    pub(crate) fn after(&self, after: &str) -> impl Iterator<Item = (&str, &Holder)> {
        let range = (std::ops::Bound::Excluded(after), std::ops::Bound::Unbounded);
        self.holders.range::<_, str>(range).map(|(filter, holder)| (&**filter, &**holder))
    }

    pub(crate) fn len(&self) -> usize {
        self.holders.len()
    }
}

/// Returns whether `by` is the holder itself, or a later connection of the same client.
fn is_same_or_later(holder: &Holder, by: &Holder) -> bool {
    holder.client_id == by.client_id && holder.epoch <= by.epoch
}

/// Parses a filter, which must be an exclusive one.
pub(crate) fn parse_exclusive_filter(filter: &str) -> Result<TopicFilter, Refusal> {
    TopicFilter::new(filter).ok().filter(TopicFilter::is_exclusive).ok_or(Refusal::Invalid)
}
