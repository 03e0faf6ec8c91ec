//! Reads within the memory budget.
//!
//! A large packet gets its whole buffer before its body is read, or nothing, so two half-read packets never wait for each other.
//! While memory is low, that applies to every packet above [`MemoryBudget::MIN_BUFFER`]. The partial packets of ordinary reads
//! therefore cannot take the room above the low watermark. Start at `Driver::read_within_budget`.

use std::io;
use std::time::Duration;

use tokio::time::Instant;
use zwerm_broker::{Attachment, EventCause};
use zwerm_runtime::MemoryBudget;
use zwerm_session::Input;
use zwerm_transport::{Filled, Link};
use zwerm_wire::{Decoder, ReasonCode};

use super::driver::Driver;
use crate::extension::Extension;

/// The size in bytes above which a packet always gets its own buffer.
const LARGE_PACKET: usize = 64 << 10;
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long a client may go unread for lack of memory. It may have left, which cannot be seen without reading.
const MAX_WAIT: Duration = Duration::from_secs(60);
/// While packets may have to wait, a client must finish its packet or send [`MIN_PROGRESS`] bytes of it in this time.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
const MIN_PROGRESS: usize = 64 << 10;

/// An unfinished packet that needs its own buffer.
#[derive(Debug, Clone, Copy)]
pub(super) enum Reception {
    /// There is no room yet, and the client is not read.
    Waiting { retry_at: Instant },
    /// It has its buffer, and had `received` bytes at the last check.
    Reading { check_at: Instant, received: usize },
}

impl Reception {
    pub(super) fn deadline(self) -> Instant {
        match self {
            Self::Waiting { retry_at: at } | Self::Reading { check_at: at, .. } => at,
        }
    }
}

impl<L: Link, E: Extension> Driver<L, E> {
    pub(super) fn reception(&self) -> Option<Reception> {
        self.cold.as_ref()?.reception
    }

    fn set_reception(&mut self, reception: Option<Reception>) {
        if reception.is_some() || self.cold.is_some() {
            let cold = self.cold.get_or_insert_default();
            cold.reception = reception;
            cold.waiting_since = None;
        }
    }

    /// Reads once, or returns `None` if the next packet has to wait for memory.
    pub(super) fn read_within_budget(&mut self, now: Instant) -> Option<io::Result<Filled>> {
        let unfinished = self.input.bytes();
        let size = if unfinished.is_empty() { 0 } else { Decoder::unfinished_size(unfinished).unwrap_or(0) };
        // A client that has not logged in must not take memory merely by announcing a packet.
        let is_large = size > LARGE_PACKET && self.attachment.is_some();
        let has_begun =
            self.cold.as_ref().is_some_and(|cold| cold.reception.is_some() || cold.waiting_since.is_some());
        if !is_large && !has_begun && !self.shared.memory.is_low() {
            return Some(self.input.fill(&mut self.link));
        }
        if self.input.bytes().capacity() < size && !self.shared.memory.admits_packet(size) {
            self.wait_for_memory(now);
            return None;
        }
        let filled = self.input.fill_to(size.max(MemoryBudget::MIN_BUFFER), &mut self.link);
        let received = self.input.bytes().len();
        let reading =
            self.reception().unwrap_or(Reception::Reading { check_at: now + PROGRESS_INTERVAL, received });
        self.set_reception((size > received.max(MemoryBudget::MIN_BUFFER)).then_some(reading));
        Some(filled)
    }

    /// Lets a waiting packet try again, or disconnects a client that holds a buffer that others need.
    pub(super) fn check_reception(&mut self, now: Instant) {
        let Some(due) = self.reception().filter(|reception| reception.deadline() <= now) else { return };
        let Reception::Reading { received: before, .. } = due else {
            self.cold.get_or_insert_default().reception = None;
            // The time in which the packet cannot try again does not count.
            if !self.may_read() {
                self.set_reception(None);
            }
            return;
        };
        let received = self.input.bytes().len();
        self.set_reception(Some(Reception::Reading { check_at: now + PROGRESS_INTERVAL, received }));
        // Bytes that are waiting to be read are not the client's fault.
        if received < before + MIN_PROGRESS
            && !self.shared.memory.admits_packet(usize::MAX)
            && self.may_read()
            && !self.readable
        {
            self.disconnect_for_memory(
                "it sends a large packet too slowly while memory is low (limits.memory)",
                now,
            );
        }
    }

    /// Disconnects a client that has long been unread because its messages wait for a full shard. The connections of clients that
    /// have left would otherwise stay, and keep out the consumers. The broker checks such a wait every second, which calls this.
    pub(super) fn check_blocked(&mut self, now: Instant) {
        if !(self.busy && self.attachment.as_ref().is_some_and(Attachment::waits_for_memory)) {
            self.cold.iter_mut().for_each(|cold| cold.blocked_since = None);
        } else if now >= *self.cold.get_or_insert_default().blocked_since.get_or_insert(now) + MAX_WAIT {
            self.disconnect_for_memory(
                "its messages have waited for a full shard for a minute (limits.memory)",
                now,
            );
        }
    }

    #[cold]
    fn wait_for_memory(&mut self, now: Instant) {
        self.shared.counters.publishers_held_total.increment();
        let cold = self.cold.get_or_insert_default();
        cold.reception = Some(Reception::Waiting { retry_at: now + RETRY_INTERVAL });
        if now >= *cold.waiting_since.get_or_insert(now) + MAX_WAIT {
            self.disconnect_for_memory(
                "there has been no memory for its packet for a minute (limits.memory)",
                now,
            );
        } else if self.has_capacity() {
            // Its acknowledgments may be behind this packet.
            self.attachment.iter().for_each(Attachment::record_progress);
        }
    }

    #[cold]
    pub(super) fn disconnect_for_memory(&mut self, reason: &str, now: Instant) {
        self.log_event("client disconnected by the broker", EventCause::Other, &reason);
        self.feed(Input::Kicked(ReasonCode::QuotaExceeded), now);
    }
}
