//! Wake-ups for readers that wait for a queue to grow. Each reader has one registration, which is removed when it is
//! dropped.
//!
//! No wake-up is lost, because a reader arms its registration before it reads, and the replica publishes its state
//! before it wakes readers. Start at [`QueueWakeups::add`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};

use parking_lot::Mutex;
use zwerm_lanes::ack::Notifier;

/// A callback that prompts a reader to read again. It must not block.
pub(crate) trait Wake: Send + Sync + 'static {
    /// Prompts the reader to read again.
    fn wake(&self);
}

impl Wake for Notifier {
    fn wake(&self) {
        self.notify();
    }
}

/// One reader's registration for one queue.
struct Registration {
    /// Set while the reader wants a wake-up, and cleared by the waker.
    armed: AtomicBool,
    reader: Box<dyn Wake>,
}

impl Registration {
    fn wake(&self) {
        if self.armed.swap(false, Ordering::AcqRel) {
            self.reader.wake();
        }
    }
}

/// All readers of one shard's queues on this node, by client ID.
#[derive(Default)]
pub(crate) struct QueueWakeups(Mutex<BTreeMap<Arc<str>, Vec<Arc<Registration>>>>);

impl std::fmt::Debug for QueueWakeups {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Interests").field(&self.0.lock().len()).finish()
    }
}

impl QueueWakeups {
    /// Registers a reader, initially unarmed, until the returned guard is dropped.
    pub(crate) fn add(self: &Arc<Self>, client_id: &Arc<str>, reader: Box<dyn Wake>) -> WakeupGuard {
        let registration = Arc::new(Registration { armed: AtomicBool::new(false), reader });
        self.0.lock().entry(Arc::clone(client_id)).or_default().push(Arc::clone(&registration));
        WakeupGuard { wakeups: Arc::clone(self), client_id: Arc::clone(client_id), registration }
    }

    /// Wakes the armed readers of these clients. The new state must already be published.
    pub(crate) fn wake<'a>(&self, clients: impl IntoIterator<Item = &'a str>) {
        fence(Ordering::SeqCst);
        let waiting: Vec<Arc<Registration>> = {
            let all = self.0.lock();
            clients.into_iter().filter_map(|client| all.get(client)).flatten().cloned().collect()
        };
        // Wake outside the lock, because readers take their own locks.
        waiting.iter().for_each(|registration| registration.wake());
    }

    /// Wakes every armed reader.
    pub(crate) fn wake_all(&self) {
        fence(Ordering::SeqCst);
        let waiting: Vec<Arc<Registration>> = self.0.lock().values().flatten().cloned().collect();
        waiting.iter().for_each(|registration| registration.wake());
    }

    /// Returns the number of registered readers.
    #[cfg(test)]
    fn len(&self) -> usize {
        self.0.lock().values().map(Vec::len).sum()
    }
}

/// A guard that keeps a reader registered.
pub(crate) struct WakeupGuard {
    wakeups: Arc<QueueWakeups>,
    client_id: Arc<str>,
    registration: Arc<Registration>,
}

impl WakeupGuard {
    /// Requests a wake-up on the next change. Call this before reading.
    pub(crate) fn arm(&self) {
        self.registration.armed.store(true, Ordering::Release);
        fence(Ordering::SeqCst);
    }

    /// Cancels the wake-up, for a reader that will read again anyway.
    pub(crate) fn disarm(&self) {
        self.registration.armed.store(false, Ordering::Release);
    }

    /// Wakes the reader if it is armed.
    pub(crate) fn wake(&self) {
        self.registration.wake();
    }

    /// Returns a closure that acts like [`wake`](Self::wake), for a task that may outlive the reader. It does nothing
    /// once the reader is gone.
    pub(crate) fn waker(&self) -> impl Fn() + Send + 'static + use<> {
        let registration = Arc::downgrade(&self.registration);
        move || {
            if let Some(registration) = registration.upgrade() {
                registration.wake();
            }
        }
    }
}

impl Drop for WakeupGuard {
    fn drop(&mut self) {
        let mut all = self.wakeups.0.lock();
        if let Some(readers) = all.get_mut(&self.client_id) {
            readers.retain(|reader| !Arc::ptr_eq(reader, &self.registration));
            if readers.is_empty() {
                all.remove(&self.client_id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;

    #[derive(Clone, Default)]
    struct Count(Arc<AtomicUsize>);

    impl Wake for Count {
        fn wake(&self) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[test]
    fn reader_is_woken_once_per_arming_and_only_for_its_client() {
        let wakeups = Arc::new(QueueWakeups::default());
        let count = Count::default();
        let mine = Arc::from("mine");
        let other = "other";
        let reader = wakeups.add(&mine, Box::new(count.clone()));
        let woken = || count.0.load(Ordering::SeqCst);
        wakeups.wake([&*mine]);
        assert_eq!(woken(), 0, "not armed");
        reader.arm();
        wakeups.wake([other]);
        assert_eq!(woken(), 0);
        wakeups.wake([other, &*mine]);
        wakeups.wake([&*mine]);
        assert_eq!(woken(), 1);
        reader.arm();
        reader.disarm();
        wakeups.wake_all();
        assert_eq!(woken(), 1);
    }

    #[test]
    fn dropped_reader_is_unregistered() {
        let wakeups = Arc::new(QueueWakeups::default());
        let client = Arc::from("c");
        let readers: Vec<_> = (0..3).map(|_| wakeups.add(&client, Box::new(Count::default()))).collect();
        assert_eq!(wakeups.len(), 3);
        drop(readers);
        assert_eq!(wakeups.len(), 0);
        assert!(wakeups.0.lock().is_empty());
    }
}
