//! Single-flight loading of large payloads.
//!
//! Concurrent readers, such as a fleet that subscribes to its firmware, share one disk read and one buffer. This is not
//! a cache: the buffer is freed when the last reference is dropped. Start at [`SharedPayloads::payload`].

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

/// The loaded payloads of one shard, by message number. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct SharedPayloads(Arc<Mutex<BTreeMap<u64, Weak<PayloadSlot>>>>);

#[derive(Debug)]
struct PayloadSlot {
    number: u64,
    payload: OnceCell<Bytes>,
    payloads: SharedPayloads,
}

impl SharedPayloads {
    /// Returns the payload of a message. `read` is awaited only if the payload is not already loaded. If it fails, the
    /// next waiter tries its own.
    pub(crate) async fn payload<E>(
        &self,
        number: u64,
        read: impl Future<Output = Result<Bytes, E>>,
    ) -> Result<Bytes, E> {
        let slot = self.slot(number);
        slot.payload.get_or_try_init(|| read).await?;
        Ok(Bytes::from_owner(PayloadRef(slot)))
    }

    /// Returns a payload if it is loaded.
    pub(crate) fn loaded(&self, number: u64) -> Option<Bytes> {
        let slot = self.0.lock().get(&number)?.upgrade()?;
        slot.payload.initialized().then(|| Bytes::from_owner(PayloadRef(slot)))
    }

    fn slot(&self, number: u64) -> Arc<PayloadSlot> {
        let mut slots = self.0.lock();
        slots.get(&number).and_then(Weak::upgrade).unwrap_or_else(|| {
            let loan = Arc::new(PayloadSlot { number, payload: OnceCell::new(), payloads: self.clone() });
            slots.insert(number, Arc::downgrade(&loan));
            loan
        })
    }
}

impl Drop for PayloadSlot {
    fn drop(&mut self) {
        let mut slots = self.payloads.0.lock();
        // A new entry may have replaced this one just now.
        if slots.get(&self.number).is_some_and(|slot| slot.strong_count() == 0) {
            slots.remove(&self.number);
        }
    }
}

/// A reference to a loaded payload.
struct PayloadRef(Arc<PayloadSlot>);

impl AsRef<[u8]> for PayloadRef {
    fn as_ref(&self) -> &[u8] {
        self.0.payload.get().map_or(&[], Bytes::as_ref)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn slowly(read: Result<&'static str, ()>) -> Result<Bytes, ()> {
        tokio::task::yield_now().await;
        read.map(Bytes::from)
    }

    #[tokio::test]
    async fn payload_is_read_once_and_freed_with_the_last_reference() {
        let payloads = SharedPayloads::default();
        let ask = |number, read| payloads.payload(number, slowly(read));
        let (failed, first, second, other) =
            tokio::join!(ask(1, Err(())), ask(1, Ok("first")), ask(1, Ok("second")), ask(2, Ok("other")));
        assert_eq!((failed, second, other), (Err(()), Ok("first".into()), Ok("other".into())));
        assert_eq!(ask(1, Ok("later")).await, first);
        drop(first);
        assert_eq!(ask(1, Ok("anew")).await.unwrap(), "anew");
        assert!(payloads.0.lock().is_empty());
    }
}
