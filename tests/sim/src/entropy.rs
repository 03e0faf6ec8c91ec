//! Derives every random number in the process from the seed.
//!
//! `rand`, the standard library's hash maps and Tokio's fair `select!` are all seeded by the C library's `getrandom`.
//! This module replaces that function in the simulator's binary with a per-thread generator, which [`run_seeded`]
//! initializes.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::rng::Rng;
use crate::{clock, panics};

thread_local! {
    static STATE: Cell<Rng> = const { Cell::new(Rng::new(0)) };
}

/// Runs a simulation on a new thread, so that all thread-local random state starts from the seed, and the system's
/// clocks show simulated time.
///
/// # Errors
/// Fails if the simulation fails, or if anything on its thread panics.
pub(crate) fn run_seeded<T: Send + 'static>(
    seed: u64,
    simulation: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let running = std::thread::Builder::new().name(format!("seed {seed}")).spawn(move || {
        STATE.set(Rng::new(seed));
        clock::set(0);
        let result = catch_unwind(AssertUnwindSafe(simulation));
        // This also covers the panics in destructors, after the last step.
        panics::check()?;
        result.map_err(|_| anyhow::anyhow!("the simulation was unwound"))?
    })?;
    running.join().map_err(|_| anyhow::anyhow!("seed {seed} panicked"))?
}

/// Replaces the C library's getrandom(2). It never fails.
///
/// # Safety
/// `buffer` must point to `length` writable bytes, as getrandom(2) requires.
#[allow(unsafe_code, reason = "the one way to make code that asks the system for random bytes deterministic")]
#[unsafe(no_mangle)]
pub(crate) unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: u32) -> isize {
    // Callers probe for the function with a dangling pointer and a length of 0.
    if length > 0 {
        let mut rng = STATE.get();
        // SAFETY: The caller guarantees that the buffer is valid and not aliased.
        let bytes = unsafe { std::slice::from_raw_parts_mut(buffer, length) };
        bytes.iter_mut().for_each(|byte| *byte = rng.next_u8());
        STATE.set(rng);
    }
    isize::try_from(length).unwrap_or(isize::MAX)
}
