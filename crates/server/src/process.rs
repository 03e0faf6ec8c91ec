//! Information about this process from the OS: resource usage and the file descriptor limit.
//!
//! Usage figures are available only on Linux, and are omitted elsewhere. Start at [`metrics`].

use std::time::{SystemTime, UNIX_EPOCH};

use rustix::process::{Resource, getrlimit};
use zwerm_admin::Exposition;

/// The minimum and maximum number of file descriptors reserved for HTTP, peers, the database and file reloads. Within
/// these bounds, the reserve is an eighth of the limit.
const RESERVED_FDS: (usize, usize) = (64, 1024);

/// The most descriptors for which the kernel's table is grown at startup. It then takes 1 MiB.
const MAX_RESERVED_FD_TABLE: u64 = 1 << 17;

/// Returns the number of file descriptors available for client connections.
pub(crate) fn fds_for_clients() -> usize {
    let all = getrlimit(Resource::Nofile).current.map(|all| usize::try_from(all).unwrap_or(usize::MAX));
    all.map_or(usize::MAX, without_reserved)
}

fn without_reserved(all: usize) -> usize {
    all.saturating_sub((all / 8).clamp(RESERVED_FDS.0, RESERVED_FDS.1)).max(1)
}

/// Grows the kernel's table of file descriptors in advance. Call it before other threads start.
///
/// Linux doubles the table when it is full. In a process with several threads, it then waits for an RCU grace period,
/// which blocks the accepting thread for about ten milliseconds, and with it the clients that the thread serves.
pub(crate) fn reserve_fd_table() {
    let limit = getrlimit(Resource::Nofile)
        .current
        .map_or(MAX_RESERVED_FD_TABLE, |all| all.min(MAX_RESERVED_FD_TABLE));
    let highest = i32::try_from(limit.saturating_sub(1)).unwrap_or_default();
    // The table never shrinks, so the duplicate is closed at once.
    if let Err(error) = rustix::io::fcntl_dupfd_cloexec(std::io::stderr(), highest) {
        tracing::debug!(%error, "failed to grow the table of file descriptors");
    }
}

/// Writes the standard Prometheus process metrics and the build information.
pub(crate) fn metrics(started: SystemTime, out: &mut Exposition) {
    let build = [
        ("version", env!("CARGO_PKG_VERSION")),
        ("os", std::env::consts::OS),
        ("arch", std::env::consts::ARCH),
    ];
    out.gauges("build_info", "Version, operating system and architecture of this binary", [(build, 1.0)]);
    let started = started.duration_since(UNIX_EPOCH).unwrap_or_default();
    out.process(
        "start_time_seconds",
        "Start time of the process since the Unix epoch, in seconds",
        started.as_secs_f64(),
    );
    if let Some(limit) = getrlimit(Resource::Nofile).current {
        out.process("max_fds", "Maximum number of open file descriptors", limit as f64);
    }
    system::metrics(out);
}

pub(crate) use system::memory;

#[cfg(target_os = "linux")]
mod system {
    use procfs::ProcResult;
    use procfs::process::Process;
    use zwerm_admin::Exposition;

    /// Returns the anonymous resident memory of this process in bytes. Unlike the page cache, the kernel cannot simply
    /// drop it.
    pub(crate) fn memory() -> Option<u64> {
        // The memory monitor calls this many times per second, and `procfs` would parse every field.
        let status = std::fs::read_to_string("/proc/self/status").ok()?;
        let field = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
        field.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1 << 10)
    }

    pub(super) fn metrics(out: &mut Exposition) {
        if let Err(error) = try_metrics(out) {
            tracing::debug!(%error, "failed to read the resource usage of this process");
        }
    }

    fn try_metrics(out: &mut Exposition) -> ProcResult<()> {
        let process = Process::myself()?;
        let stat = process.stat()?;
        let seconds = |ticks: u64| ticks as f64 / procfs::ticks_per_second() as f64;
        out.process(
            "cpu_seconds_total",
            "Total user and system CPU time, in seconds",
            seconds(stat.utime + stat.stime),
        );
        out.process(
            "resident_memory_bytes",
            "Resident memory size, in bytes",
            (stat.rss * procfs::page_size()) as f64,
        );
        out.process("virtual_memory_bytes", "Virtual memory size, in bytes", stat.vsize as f64);
        out.process("threads", "Number of OS threads in the process", stat.num_threads as f64);
        out.process(
            "open_fds",
            "Number of open file descriptors, including sockets",
            process.fd_count()? as f64,
        );
        Ok(())
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use zwerm_admin::Exposition;

    pub(crate) fn memory() -> Option<u64> {
        None
    }

    pub(super) fn metrics(_out: &mut Exposition) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_descriptors_are_reserved() {
        assert_eq!([1_024, 1_048_576, 256, 60].map(without_reserved), [896, 1_047_552, 192, 1]);
    }
}
