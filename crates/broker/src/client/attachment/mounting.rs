//! Adds a client's mount point to its filters, and records what cannot be mounted.
//!
//! The gateway translates the topics of messages, in both directions, so that clients without a mount point pay nothing.

use zwerm_access::{Mount, MountError};
use zwerm_wire::{Publish, ReasonCode, Subscribe, Unsubscribe};

use super::{Admission, Attachment};
use crate::access::DeniedOperation;
use crate::client::permission::PublishDecision;
use crate::client::tenancy::record_unmountable;
use crate::stream::mount_filter;
use crate::subscribe::merge_reasons;

/// Whether each filter of a packet was mounted, rather than removed. It is empty for a client without a mount point.
#[derive(Default)]
pub(super) struct Mounted(Vec<bool>);

impl Mounted {
    fn retain<T>(filters: &mut Vec<T>, mut mount: impl FnMut(&mut T) -> Result<(), MountError>) -> Self {
        let results: Vec<bool> = filters.iter_mut().map(|filter| mount(filter).is_ok()).collect();
        let mut kept = results.iter();
        filters.retain(|_| kept.next() == Some(&true));
        Self(results)
    }

    /// Inserts `rejection` for each removed filter into the reason codes of the others.
    pub(super) fn merge(self, reasons: Vec<ReasonCode>, rejection: ReasonCode) -> Vec<ReasonCode> {
        if self.0.contains(&false) {
            merge_reasons(&self.0, reasons, vec![rejection; self.0.len()])
        } else {
            reasons
        }
    }
}

impl Attachment {
    /// Returns the client's topic prefix. The caller adds it to the client's messages, and removes it from deliveries.
    #[must_use]
    pub fn mount(&self) -> Option<Mount<'_>> {
        self.permissions().mount()
    }

    /// Denies a message whose topic cannot be mounted.
    pub fn reject_unmountable(&mut self, publish: Publish, error: MountError) -> Admission {
        let context = &self.ownership.context;
        let topic = publish.topic.as_deref().unwrap_or_default();
        record_unmountable(context, self.permissions(), DeniedOperation::Publish, topic, error);
        let decision = PublishDecision::denial(context);
        self.refuse_packet(publish, decision)
    }

    pub(super) fn mount_subscribe(&self, subscribe: &mut Subscribe) -> Mounted {
        let Some(mount) = self.mount() else { return Mounted::default() };
        Mounted::retain(&mut subscribe.filters, |entry| {
            entry.filter = mount.filter(&entry.filter).inspect_err(|error| {
                let filter = entry.filter.as_str();
                record_unmountable(
                    &self.ownership.context,
                    self.permissions(),
                    DeniedOperation::Subscribe,
                    filter,
                    *error,
                );
            })?;
            Ok(())
        })
    }

    pub(super) fn mount_unsubscribe(&self, unsubscribe: &mut Unsubscribe) -> Mounted {
        let Some(mount) = self.mount() else { return Mounted::default() };
        Mounted::retain(&mut unsubscribe.filters, |filter| {
            mount_filter(mount, filter).map(|full| *filter = full)
        })
    }
}
