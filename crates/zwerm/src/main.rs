//! The `zwerm` binary: the allocator, the command line and the administration commands.
//!
//! Start at [`cli::main`]. The broker itself is in `zwerm_server`.

mod archive;
mod cli;
mod completions;
mod ctl;
mod exit;
mod manual;
mod new_file;
mod passwd;
mod recover;
mod replace_file;
mod restore;
mod serve;
mod status;
mod up;

use std::process::ExitCode;

use zwerm_allocator::CountingAllocator;

/// Messages are constantly allocated on one thread and freed on another, which is slow with glibc.
#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// The memory limit below which freed memory is returned at once. Large messages free 80 MiB within 100 ms, for which the budget
/// of such a container has no room (P8).
const SMALL_LIMIT_BYTES: u64 = 512 << 20;

/// Returns how long a node keeps freed memory for reuse. The allocator's default of seconds costs at least 70 MiB more under load.
fn purge_delay_ms() -> u16 {
    let is_small = zwerm_server::system_memory_limit().is_some_and(|limit| limit < SMALL_LIMIT_BYTES);
    if is_small { 0 } else { 100 }
}

fn main() -> ExitCode {
    if std::env::args_os().nth(1).is_some_and(|command| command == "serve") {
        zwerm_allocator::set_default_purge_delay(purge_delay_ms());
    }
    cli::main()
}
