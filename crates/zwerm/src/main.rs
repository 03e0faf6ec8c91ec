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

use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use zwerm_allocator::CountingAllocator;

/// Messages are constantly allocated on one thread and freed on another, which is slow with glibc.
#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// The memory limit below which freed memory is returned at once. Large messages free 80 MiB within 100 ms, for which the budget
/// of such a container has no room (P8).
const SMALL_LIMIT_BYTES: u64 = 512 << 20;

/// Returns the settings of the allocator, which mimalloc reads from the environment at process start.
fn allocator_settings() -> [(&'static str, &'static str); 2] {
    let is_small = zwerm_server::system_memory_limit().is_some_and(|limit| limit < SMALL_LIMIT_BYTES);
    [
        // The milliseconds for which freed memory is kept. The default of one second costs 70 MiB more under load.
        ("MIMALLOC_PURGE_DELAY", if is_small { "0" } else { "100" }),
        // Transparent huge pages would add 90 MiB to an idle node. The `no_thp` feature only stops asking for them.
        ("MIMALLOC_ALLOW_THP", "0"),
    ]
}

fn main() -> ExitCode {
    if std::env::args_os().nth(1).is_some_and(|command| command == "serve") {
        reexec_with_allocator_settings();
    }
    cli::main()
}

/// Re-executes the binary with those settings of the allocator that its environment lacks. Any other way of setting
/// them requires `unsafe`. If `exec` fails, the node runs with the defaults.
fn reexec_with_allocator_settings() {
    let unset: Vec<_> =
        allocator_settings().into_iter().filter(|(name, _)| std::env::var_os(name).is_none()).collect();
    if unset.is_empty() {
        return;
    }
    if let Ok(program) = std::env::current_exe() {
        let _error = Command::new(program).args(std::env::args_os().skip(1)).envs(unset).exec();
    }
}
