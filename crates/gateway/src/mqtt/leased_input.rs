//! The unprocessed input of a connection, with the check of the lease that covers it.
//!
//! A message may be authorized and routed only if the lease was valid after its arrival (P4, P11). One check serves all
//! packets of a read, which saves reading the clock for each. Reading through this type discards it.

use std::io;

use bytes::BytesMut;
use zwerm_broker::{Attachment, LeaseSeen};
use zwerm_transport::{Filled, Input, Link};

/// The bytes that were read from a client.
#[derive(Debug, Default)]
pub(super) struct LeasedInput {
    input: Input,
    lease: Option<LeaseSeen>,
}

impl LeasedInput {
    /// Reads once.
    pub(super) fn fill(&mut self, link: &mut impl Link) -> io::Result<Filled> {
        self.lease = None;
        self.input.fill(link)
    }

    /// See [`Input::fill_to`].
    pub(super) fn fill_to(&mut self, capacity: usize, link: &mut impl Link) -> io::Result<Filled> {
        self.lease = None;
        self.input.fill_to(capacity, link)
    }

    pub(super) fn bytes(&mut self) -> &mut BytesMut {
        self.input.bytes()
    }

    pub(super) fn release_if_empty(&mut self) {
        self.input.release_if_empty();
    }

    /// Returns the proof that this node has served the client since the last read, or `None` if it does not now.
    #[inline(always)]
    pub(super) fn lease(&mut self, attachment: &Attachment) -> Option<&LeaseSeen> {
        if self.lease.is_none() {
            self.lease = attachment.check_lease();
        }
        self.lease.as_ref()
    }

    /// Discards the check, because the connection may wait. A reply needs a lease that is still valid (P3).
    pub(super) fn forget_lease(&mut self) {
        self.lease = None;
    }
}
