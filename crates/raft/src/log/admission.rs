//! Makes new entries wait outside openraft while the log writer's queue is filling up.
//!
//! A group's task blocks when that queue is full, and then neither sends nor answers heartbeats. Entries are therefore
//! admitted only while a share of the queue is free, which is smaller the more urgent they are. Admission reserves no slot,
//! so the last share absorbs the entries that were admitted together, as well as votes and purges.
//!
//! This is safe because it only delays proposals and appends. Those who wait are bounded by their callers' timeouts.
//! Start at [`Admission::admit`].

use std::sync::Arc;

use tokio::sync::{Notify, Semaphore};

/// How urgent an entry is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Priority {
    /// An entry of any group but the control group.
    Data,
    /// An entry of the control group.
    Control,
    /// A command that deals with the stalled disk itself.
    Urgent,
}

/// The admission to one writer's queue.
#[derive(Debug)]
pub(super) struct Admission {
    /// The free slots of the queue.
    slots: Arc<Semaphore>,
    capacity: usize,
    /// Held by the first waiter of each priority, so that entries keep their order.
    turns: [Semaphore; 3],
    freed: Notify,
}

impl Admission {
    /// Guards a queue whose slots are all free.
    pub(super) fn new(slots: Arc<Semaphore>) -> Self {
        let capacity = slots.available_permits();
        Self { slots, capacity, turns: [1; 3].map(Semaphore::new), freed: Notify::new() }
    }

    fn has_room(&self, priority: Priority) -> bool {
        let reserved = match priority {
            Priority::Data => self.capacity / 2,
            Priority::Control => self.capacity / 4,
            Priority::Urgent => self.capacity / 16,
        };
        self.slots.available_permits() > reserved
    }

    /// Returns whether [`admit`](Self::admit) would return at once.
    pub(super) fn is_open(&self, priority: Priority) -> bool {
        self.turns[priority as usize].available_permits() > 0 && self.has_room(priority)
    }

    /// Waits until the queue has room for an entry of this priority. Cancel safe.
    pub(super) async fn admit(&self, priority: Priority) {
        if self.is_open(priority) {
            return;
        }
        // The semaphore is never closed.
        let _turn = self.turns[priority as usize].acquire().await;
        loop {
            // It is created before the check, so that no notification is missed.
            let freed = self.freed.notified();
            if self.has_room(priority) {
                return;
            }
            freed.await;
        }
    }

    /// Wakes the waiters after slots were freed.
    pub(super) fn wake(&self) {
        self.freed.notify_waiters();
    }
}
