//! The global allocator: mimalloc, with a count of the bytes that are allocated and not yet freed.
//!
//! Unlike resident memory, the count is cheap enough to check before every read, and falls as soon as memory is freed. It covers
//! the buffers of libraries too. The existing crates for this update one shared atomic in every call, for which all cores would
//! contend. Start at [`ALLOCATED`].

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::sync::atomic::{AtomicIsize, Ordering};

use mimalloc::MiMalloc;
use mimalloc::sys::{mi_option_arena_purge_mult, mi_option_purge_delay};

/// The allocated bytes. Each thread that [batches](begin_batching) may be up to 64 KiB ahead of it or behind it.
pub static ALLOCATED: AtomicIsize = AtomicIsize::new(0);

const BATCH_BYTES: usize = 64 << 10;

thread_local! {
    /// The change that this thread has not added yet, or `None` if it does not batch. Without a destructor, using it never
    /// allocates and never fails.
    static UNCOUNTED: Cell<Option<isize>> = const { Cell::new(None) };
}

/// Makes this thread update the count in batches. It must call [`end_batching`] before it exits.
pub fn begin_batching() {
    UNCOUNTED.set(UNCOUNTED.get().or(Some(0)));
}

/// Adds this thread's last batch to the count.
pub fn end_batching() {
    ALLOCATED.fetch_add(UNCOUNTED.take().unwrap_or(0), Ordering::Relaxed);
}

/// Sets how long free pages are kept before they return to the operating system, unless `MIMALLOC_PURGE_DELAY` does. Call it
/// before other threads start.
pub fn set_default_purge_delay(milliseconds: u16) {
    // By default, mimalloc waits for a multiple of the delay.
    mimalloc::option_set(mi_option_arena_purge_mult, 1);
    if std::env::var_os("MIMALLOC_PURGE_DELAY").is_none() {
        mimalloc::option_set(mi_option_purge_delay, milliseconds.into());
    }
}

/// Returns free pages to the operating system now. Otherwise, mimalloc does that only when it frees others later.
pub fn release_free_pages() {
    mimalloc::collect(true);
}

#[inline(always)]
fn count(change: isize) {
    UNCOUNTED.with(|uncounted| {
        let batch = uncounted.get().map(|earlier| earlier.wrapping_add(change));
        if batch.is_some_and(|batch| batch.unsigned_abs() < BATCH_BYTES) {
            uncounted.set(batch);
        } else {
            uncounted.set(batch.map(|_| 0));
            ALLOCATED.fetch_add(batch.unwrap_or(change), Ordering::Relaxed);
        }
    });
}

#[inline(always)]
fn count_unless_null(block: *mut u8, change: isize) -> *mut u8 {
    if !block.is_null() {
        count(change);
    }
    block
}

/// The allocator that maintains [`ALLOCATED`].
#[derive(Debug)]
pub struct CountingAllocator;

#[expect(unsafe_code, reason = "an allocator cannot be implemented otherwise")]
// SAFETY: Every method returns mimalloc's result for the requested size and alignment. Counting neither allocates nor unwinds.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: The caller upholds the same contract.
        count_unless_null(unsafe { MiMalloc.alloc(layout) }, layout.size().cast_signed())
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: The caller upholds the same contract.
        count_unless_null(unsafe { MiMalloc.alloc_zeroed(layout) }, layout.size().cast_signed())
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let change = size.wrapping_sub(layout.size()).cast_signed();
        // SAFETY: The caller upholds the same contract, and the block came from mimalloc.
        count_unless_null(unsafe { MiMalloc.realloc(block, layout, size) }, change)
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(layout.size().cast_signed().wrapping_neg());
        // SAFETY: The caller upholds the same contract, and the block came from mimalloc.
        unsafe { MiMalloc.dealloc(block, layout) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[global_allocator]
    static ALLOCATOR: CountingAllocator = CountingAllocator;

    #[test]
    fn the_count_does_not_drift_when_threads_exit_or_free_each_others_memory() {
        let before = ALLOCATED.load(Ordering::Relaxed);
        let is_near = |bytes: isize| (ALLOCATED.load(Ordering::Relaxed) - before - bytes).abs() < 50_000;
        let allocate = || {
            begin_batching();
            let mut block = vec![0_u8; 90_000];
            block.reserve_exact(10_000);
            end_batching();
            block
        };
        let blocks: Vec<_> = (0..100).map(|_| std::thread::spawn(allocate).join().unwrap()).collect();
        assert!(is_near(10_000_000));
        drop(blocks);
        assert!(is_near(0));
    }
}
