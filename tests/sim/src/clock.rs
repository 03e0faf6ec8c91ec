//! Keeps the machine's clock out of a simulation.
//!
//! Pausing Tokio's clock is not enough, because libraries also read the system's. `h2` uses it to decide when it forgets
//! a stream that it has reset, which changes the frames that it sends, and `hyper` writes it into the `Date` header. A
//! run would then depend on the speed of the machine. This module replaces the C library's `clock_gettime` in the
//! simulator's binary. Start at [`set`].
#![allow(unsafe_code, reason = "the only way to give simulated time to code that asks the system")]

use std::cell::Cell;
use std::ffi::{c_char, c_int, c_long, c_void};
use std::sync::LazyLock;
use std::time::Duration;

/// The wall-clock time at the start of a simulation, in milliseconds since the Unix epoch. It is deliberately far from
/// zero.
pub(crate) const EPOCH_MS: u64 = 1_700_000_000_000;

thread_local! {
    /// The time since the start of the simulation, or `None` on a thread that does not run one.
    static NOW_MS: Cell<Option<u64>> = const { Cell::new(None) };
}

/// The C library's `struct timespec`.
#[repr(C)]
struct Timespec {
    seconds: c_long,
    nanoseconds: c_long,
}

type ClockGettime = unsafe extern "C" fn(c_int, *mut Timespec) -> c_int;

unsafe extern "C" {
    fn dlsym(handle: *mut c_void, symbol: *const c_char) -> Option<ClockGettime>;
}

/// The function that [`clock_gettime`] replaces.
static SYSTEM: LazyLock<Option<ClockGettime>> = LazyLock::new(|| {
    let rtld_next = std::ptr::without_provenance_mut(usize::MAX);
    // SAFETY: `RTLD_NEXT` is a valid handle, and the symbol with this name has the type `ClockGettime`.
    unsafe { dlsym(rtld_next, c"clock_gettime".as_ptr()) }
});

/// Makes all system clocks show this simulated time on the current thread.
pub(crate) fn set(now_ms: u64) {
    NOW_MS.set(Some(now_ms));
}

/// Replaces the C library's clock_gettime(2).
///
/// # Safety
/// `time` must be valid for writes, as clock_gettime(2) requires.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: c_int, time: *mut Timespec) -> c_int {
    let Some(now_ms) = NOW_MS.get() else {
        // SAFETY: The arguments are passed on unchanged.
        return SYSTEM.map_or(-1, |system| unsafe { system(clock, time) });
    };
    let now = Duration::from_millis(EPOCH_MS + now_ms);
    let seconds = c_long::try_from(now.as_secs()).unwrap_or(c_long::MAX);
    let nanoseconds = i32::try_from(now.subsec_nanos()).unwrap_or_default().into();
    // SAFETY: The caller guarantees that the pointer is valid.
    unsafe { time.write(Timespec { seconds, nanoseconds }) };
    0
}
