//! The environment of a benchmark: the build under test, its commit, the host and the date.
//!
//! Start at [`BenchEnvironment::detect`].

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde::Serialize;

use crate::paths::profile_dir;
use crate::repository;

/// The environment in which a benchmark was run.
#[derive(Debug, Clone, Serialize)]
pub struct BenchEnvironment {
    /// The date and time in UTC, to the minute.
    pub date: String,
    /// The Git commit, with a note if the working tree has changes.
    pub commit: String,
    /// The Cargo profile of the build under test, or `external` if `ZWERM_BIN` names a binary outside a target directory.
    pub profile: String,
    /// The CPU model.
    pub processor: String,
    /// The number of available CPU cores.
    pub cores: usize,
    /// The memory of the host in GiB.
    pub memory_gib: u64,
    /// The name and version of the kernel.
    pub kernel: String,
}

/// Returns the Cargo profile of this program, which it derives from the directory of the executable.
fn profile() -> Result<String> {
    let program = env::current_exe().context("failed to locate the current executable")?;
    profile_of(&program).with_context(|| format!("{} is not in a target directory", program.display()))
}

/// Returns the Cargo profile of an executable that is still in its target directory.
fn profile_of(program: &Path) -> Option<String> {
    let dir = profile_dir(program)?.file_name()?;
    Some(if dir == "debug" { "dev".to_owned() } else { dir.to_string_lossy().into_owned() })
}

impl BenchEnvironment {
    /// Inspects this host. Text values that cannot be determined are "unknown", and numbers are 0.
    #[must_use]
    pub fn detect() -> Self {
        let git = |arguments: &str| {
            let mut command = Command::new("git");
            command.arg("-C").arg(repository()).args(arguments.split(' '));
            stdout_of(&mut command)
        };
        let mut commit = git("rev-parse --short=12 HEAD").unwrap_or_else(|| "unknown".into());
        if git("status --porcelain --untracked-files=no").is_some_and(|changes| !changes.is_empty()) {
            commit.push_str(" with changes");
        }
        let kilobytes = field("/proc/meminfo", "MemTotal").and_then(|text| {
            let digits: String = text.chars().take_while(char::is_ascii_digit).collect();
            digits.parse::<u64>().ok()
        });
        let unknown = || "unknown".to_owned();
        Self {
            date: stdout_of(Command::new("date").args(["-u", "+%Y-%m-%d %H:%M UTC"])).unwrap_or_else(unknown),
            commit,
            profile: match env::var_os("ZWERM_BIN") {
                Some(binary) => profile_of(Path::new(&binary)).unwrap_or_else(|| "external".to_owned()),
                None => profile().unwrap_or_else(|_| unknown()),
            },
            processor: field("/proc/cpuinfo", "model name").unwrap_or_else(unknown),
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            memory_gib: kilobytes.unwrap_or_default() >> 20,
            kernel: stdout_of(Command::new("uname").arg("-sr")).unwrap_or_else(unknown),
        }
    }
}

/// Builds zwerm with this program's profile, unless `ZWERM_BIN` is set.
///
/// # Errors
/// Fails if the build fails.
pub fn build_zwerm() -> Result<()> {
    if env::var_os("ZWERM_BIN").is_some() {
        return Ok(());
    }
    let cargo = env::var_os("CARGO").map_or_else(|| PathBuf::from("cargo"), PathBuf::from);
    let mut command = Command::new(cargo);
    command.current_dir(repository());
    command.args(["build", "--quiet", "--package", "zwerm", "--profile", &profile()?]);
    let status =
        command.status().context("running cargo build; pass --no-build to use the existing zwerm binary")?;
    ensure!(status.success(), "failed to build zwerm");
    Ok(())
}

fn stdout_of(command: &mut Command) -> Option<String> {
    let output = command.output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Returns the value after `name :` in a file under `/proc`.
fn field(path: &str, name: &str) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    let line = text.lines().find(|line| line.starts_with(name))?;
    Some(line.split_once(':')?.1.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_profile_follows_from_the_target_directory() {
        let target = tempfile::tempdir().unwrap();
        for dir in ["debug", "release"].map(|dir| target.path().join(dir)) {
            fs::create_dir(&dir).unwrap();
            fs::write(dir.join(".cargo-lock"), "").unwrap();
        }
        let profile = |program| profile_of(&target.path().join(program));
        assert_eq!(profile("debug/build/zwerm/1/out/cluster-1").as_deref(), Some("dev"));
        assert_eq!(profile("release/zwerm").as_deref(), Some("release"));
        assert_eq!(profile("bin/zwerm"), None);
        assert!(super::profile().is_ok(), "Cargo has changed the layout of its target directory");
    }
}
