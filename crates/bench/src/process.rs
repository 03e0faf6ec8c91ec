//! Measures the CPU time and memory of a process, and finds the process that listens on a port. It uses Linux CPU
//! clocks and `/proc`. On other systems no process is found, so a benchmark reports only rates and latencies.
//!
//! Start at [`cpu_seconds`] and [`listening_at`].

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::{Resource, getrlimit, setrlimit};

/// Returns the resident memory of a process in bytes (`VmRSS`).
///
/// # Errors
/// Fails if the process does not exist.
pub fn resident_bytes(pid: u32) -> Result<u64> {
    from_status(pid, "VmRSS:")
}

/// Returns the peak resident memory of a process in bytes (`VmHWM`).
///
/// # Errors
/// Fails if the process does not exist.
pub fn peak_resident_bytes(pid: u32) -> Result<u64> {
    from_status(pid, "VmHWM:")
}

fn from_status(pid: u32, field: &str) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix(field))
        .with_context(|| format!("missing {field} in the process status"))?;
    let kib: u64 = line
        .trim()
        .trim_end_matches(" kB")
        .parse()
        .with_context(|| format!("invalid number for {field} in the process status"))?;
    Ok(kib * 1024)
}

/// Returns the user and system CPU time of a process with microsecond precision, including threads that have exited.
///
/// # Errors
/// Fails if the process does not exist.
#[cfg(target_os = "linux")]
pub fn cpu_seconds(pid: u32) -> Result<Duration> {
    use nix::time::{ClockId, clock_gettime};
    use nix::unistd::Pid;

    let pid = i32::try_from(pid).context("invalid process ID")?;
    // `/proc/PID/stat` counts in ticks of 10 ms, which is too coarse for a short run.
    let used = clock_gettime(ClockId::pid_cpu_clock_id(Pid::from_raw(pid))?)?;
    Ok(Duration::from(used))
}

/// Stands in for the CPU time of a process, which only Linux reports.
///
/// # Errors
/// Always fails.
#[cfg(not(target_os = "linux"))]
pub fn cpu_seconds(_pid: u32) -> Result<Duration> {
    anyhow::bail!("the CPU time of another process can only be measured on Linux; omit --broker-pid")
}

/// Returns the bytes that a process has caused to be written to storage. Only its owner and root can read them.
pub(crate) fn written_bytes(pid: u32) -> Option<u64> {
    counter(&fs::read_to_string(format!("/proc/{pid}/io")).ok()?, "write_bytes:")
}

/// Returns the voluntary and involuntary context switches of each live thread of a process, by thread ID.
pub(crate) fn context_switches(pid: u32) -> BTreeMap<u32, u64> {
    let of_thread = |thread: fs::DirEntry| {
        let status = fs::read_to_string(thread.path().join("status")).ok()?;
        let switches =
            counter(&status, "voluntary_ctxt_switches:")? + counter(&status, "nonvoluntary_ctxt_switches:")?;
        Some((thread.file_name().to_str()?.parse().ok()?, switches))
    };
    fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten().filter_map(of_thread).collect()
}

fn counter(text: &str, field: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(field))?.trim().parse().ok()
}

/// Returns the command name of a process.
pub(crate) fn name(pid: u32) -> String {
    fs::read_to_string(format!("/proc/{pid}/comm"))
        .map_or_else(|_| "?".to_owned(), |name| name.trim().to_owned())
}

/// Returns the local process that listens on a loopback address. Returns `None` if there is none, if it cannot be
/// inspected, or if the address is not loopback.
#[cfg(target_os = "linux")]
pub(crate) fn listening_at(address: SocketAddr) -> Option<u32> {
    use procfs::net::{TcpState, tcp, tcp6};
    use procfs::process::{FDTarget, all_processes};

    if !address.ip().is_loopback() {
        return None;
    }
    let listeners: Vec<u64> = [tcp(), tcp6()]
        .into_iter()
        .flat_map(Result::unwrap_or_default)
        .filter(|socket| socket.state == TcpState::Listen && socket.local_address.port() == address.port())
        .map(|socket| socket.inode)
        .collect();
    let owner = all_processes().ok()?.flatten().find(|process| {
        let mut files = process.fd().into_iter().flatten().flatten();
        files.any(|file| matches!(file.target, FDTarget::Socket(inode) if listeners.contains(&inode)))
    })?;
    u32::try_from(owner.pid).ok()
}

/// Finds no process, because only Linux lists the owners of sockets.
#[cfg(not(target_os = "linux"))]
pub(crate) fn listening_at(_address: SocketAddr) -> Option<u32> {
    None
}

/// Raises the open file limit to the hard limit, for this process and its future children.
///
/// # Errors
/// Fails if the limit cannot be set.
pub fn raise_open_files() -> Result<()> {
    let mut limit = getrlimit(Resource::Nofile);
    // macOS reports no hard limit, but rejects a soft limit above `OPEN_MAX`.
    limit.current = limit.maximum.or(limit.current.map(|current| current.max(10_240)));
    setrlimit(Resource::Nofile, limit).context("failed to raise the open file limit")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn this_process_has_memory_and_time() {
        let pid = std::process::id();
        assert!(resident_bytes(pid).unwrap() > 100_000);
        assert!(peak_resident_bytes(pid).unwrap() > 100_000);
        let before = cpu_seconds(pid).unwrap();
        while cpu_seconds(pid).unwrap() == before {}
        assert!(cpu_seconds(u32::MAX).is_err());
        assert!(context_switches(pid).contains_key(&pid));
        assert!(context_switches(u32::MAX).is_empty() && written_bytes(u32::MAX).is_none());
        assert!(!name(pid).is_empty());
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_process_that_listens_is_found() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        assert_eq!(listening_at(address), Some(std::process::id()));
        let elsewhere = SocketAddr::from(([192, 0, 2, 1], address.port()));
        assert_eq!(listening_at(elsewhere), None);
        let client = std::net::TcpStream::connect(address).unwrap();
        assert_eq!(listening_at(client.local_addr().unwrap()), None, "a connected socket is not a listener");
    }
}
