//! A thread-local buffer pool, so that idle connections hold no buffer and wake-ups do not allocate.
//!
//! Start at [`take`] and [`recycle`].

use std::cell::RefCell;

use bytes::BytesMut;

/// The size of a pooled buffer in bytes, enough for one read or write on a busy socket.
pub const SIZE: usize = 64 * 1024;

/// The number of buffers pooled per thread. A connection uses at most two during a turn, and a turn never waits.
const MAX_POOLED: usize = 4;

thread_local! {
    static POOL: RefCell<Vec<BytesMut>> = const { RefCell::new(Vec::new()) };
}

/// Returns an empty buffer of [`SIZE`] bytes.
pub fn take() -> BytesMut {
    let spare = POOL.with_borrow_mut(Vec::pop);
    spare.unwrap_or_else(|| BytesMut::with_capacity(SIZE))
}

/// Returns an empty buffer into which a layer reads for a caller that wants `wanted` bytes. What the caller does not take stays in
/// memory, so a small read gets a small buffer.
pub(crate) fn take_for(wanted: usize) -> BytesMut {
    if wanted < SIZE / 2 { BytesMut::with_capacity(wanted.max(SIZE / 32)) } else { take() }
}

/// Returns a buffer to the pool, unless a slice of it is still in use or the pool is full.
pub fn recycle(mut buffer: BytesMut) {
    buffer.clear();
    if buffer.try_reclaim(SIZE) && buffer.capacity() <= 2 * SIZE {
        POOL.with_borrow_mut(|spare| {
            if spare.len() < MAX_POOLED {
                spare.push(buffer);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Empties the pool, because tests may share a thread.
    fn clear_pool() {
        POOL.with_borrow_mut(Vec::clear);
    }

    fn pool_len() -> usize {
        POOL.with_borrow(Vec::len)
    }

    #[test]
    fn recycled_buffer_is_empty_with_full_capacity() {
        clear_pool();
        let mut buffer = take();
        buffer.extend_from_slice(&[7; 100]);
        let pointer = buffer.as_ptr();
        recycle(buffer);
        assert_eq!(pool_len(), 1);
        let again = take();
        assert_eq!((again.as_ptr(), again.len(), again.capacity()), (pointer, 0, SIZE));
    }

    #[test]
    fn buffer_with_a_live_slice_is_not_pooled() {
        clear_pool();
        let mut buffer = take();
        buffer.extend_from_slice(&[7; 100]);
        let slice = buffer.split_to(50).freeze();
        recycle(buffer);
        assert_eq!(pool_len(), 0);
        assert_eq!(slice.len(), 50);
    }

    #[test]
    fn pool_is_bounded() {
        clear_pool();
        let buffers: Vec<_> = (0..MAX_POOLED + 3).map(|_| take()).collect();
        buffers.into_iter().for_each(recycle);
        assert_eq!(pool_len(), MAX_POOLED);
    }
}
