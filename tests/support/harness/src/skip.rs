//! Reports a test that cannot run on this machine. Rust's test runners can only skip a test before it starts.

use std::env;
use std::fs::File;
use std::io::Write as _;

use anyhow::{Context, Result, ensure};

/// Ends a test that lacks a prerequisite: `return skip("Chromium is not installed")`.
///
/// `tests/run` names a file in `ZWERM_TEST_SKIPS`, and counts the tests that are listed there as skipped.
///
/// # Errors
/// Fails in CI, where every test must run, and without that file, because the test would be reported as passed.
pub fn skip(reason: &str) -> Result<()> {
    ensure!(!env::var("CI").is_ok_and(|value| value == "true"), "CI may not skip a test: {reason}");
    let path = env::var_os("ZWERM_TEST_SKIPS")
        .with_context(|| format!("this test cannot run here, and only ./tests/run can skip it: {reason}"))?;
    let thread = std::thread::current();
    // One write, so that the lines of concurrent tests do not mix.
    let line = format!("{}: {}\n", thread.name().unwrap_or("unnamed"), reason.replace('\n', " "));
    let mut file = File::options().create(true).append(true).open(path)?;
    Ok(file.write_all(line.as_bytes())?)
}
