//! The primitives of `../sync.rs` on top of loom, which can then reorder their operations.

use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::Ordering;

// All threads of a model run on the thread of its test.
thread_local! {
    /// Injects a bug: a swap no longer orders other accesses to memory.
    pub(super) static ARE_SWAPS_RELAXED: Cell<bool> = const { Cell::new(false) };
    /// Whether a `try_lock` has failed in any execution.
    pub(super) static WAS_CONTENDED: Cell<bool> = const { Cell::new(false) };
    /// The last violation that [`check`] has found.
    pub(super) static VIOLATION: Cell<Option<&'static str>> = const { Cell::new(None) };
}

/// Records a violation unless `holds`. A panic within an execution can abort the process, and with it all other tests.
pub(super) fn check(holds: bool, violation: &'static str) {
    if !holds {
        VIOLATION.set(Some(violation));
    }
}

pub(super) struct AtomicBool(loom::sync::atomic::AtomicBool);

impl AtomicBool {
    pub(super) fn new(value: bool) -> Self {
        Self(loom::sync::atomic::AtomicBool::new(value))
    }

    pub(super) fn load(&self, order: Ordering) -> bool {
        self.0.load(order)
    }

    pub(super) fn store(&self, value: bool, order: Ordering) {
        self.0.store(value, order);
    }

    pub(super) fn swap(&self, value: bool, order: Ordering) -> bool {
        self.0.swap(value, if ARE_SWAPS_RELAXED.get() { Ordering::Relaxed } else { order })
    }
}

/// A mutex with the interface of `parking_lot`.
pub(super) struct Mutex<T> {
    inner: loom::sync::Mutex<T>,
    /// Loom does not reorder a `try_lock` with an unlock, and would miss the executions in which it fails. Both
    /// therefore write to this, which orders no other memory.
    conflict: loom::sync::atomic::AtomicBool,
}

pub(super) struct Guard<'a, T> {
    inner: loom::sync::MutexGuard<'a, T>,
    conflict: &'a loom::sync::atomic::AtomicBool,
}

impl<T> Mutex<T> {
    pub(super) fn new(value: T) -> Self {
        Self { inner: loom::sync::Mutex::new(value), conflict: loom::sync::atomic::AtomicBool::new(false) }
    }

    pub(super) fn lock(&self) -> Guard<'_, T> {
        Guard { inner: self.inner.lock().unwrap(), conflict: &self.conflict }
    }

    pub(super) fn try_lock(&self) -> Option<Guard<'_, T>> {
        self.conflict.swap(true, Ordering::Relaxed);
        let inner = self.inner.try_lock().inspect_err(|_| WAS_CONTENDED.set(true)).ok()?;
        Some(Guard { inner, conflict: &self.conflict })
    }
}

impl<T> Drop for Guard<'_, T> {
    fn drop(&mut self) {
        self.conflict.swap(true, Ordering::Relaxed);
    }
}

impl<T> Deref for Guard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.inner
    }
}

impl<T> DerefMut for Guard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.inner
    }
}

/// Both ends of a channel.
pub(super) struct Sender<T>(Arc<loom::sync::Mutex<Channel<T>>>);

struct Channel<T> {
    items: VecDeque<T>,
    overflows: usize,
}

impl<T> Sender<T> {
    /// Creates a channel that is full for the first `overflows` attempts, as if other connections were in it.
    pub(super) fn new(overflows: usize) -> Self {
        Self(Arc::new(loom::sync::Mutex::new(Channel { items: VecDeque::new(), overflows })))
    }

    pub(super) fn share(&self) -> Self {
        Self(Arc::clone(&self.0))
    }

    pub(super) fn try_send(&self, item: T) -> Result<(), T> {
        let mut channel = self.0.lock().unwrap();
        if channel.overflows > 0 {
            channel.overflows -= 1;
            return Err(item);
        }
        check(channel.items.is_empty(), "the connection is queued twice");
        channel.items.push_back(item);
        Ok(())
    }

    pub(super) fn try_recv(&self) -> Option<T> {
        self.0.lock().unwrap().items.pop_front()
    }
}
