//! Runs a test of this binary under callgrind, and counts the instructions of the sections that it marks.
//!
//! Only the binary's own instructions count. Those of the C library depend on its version, on the CPU model (`memcpy`)
//! and on the state of the heap (`malloc`), so each call into a library has a fixed price instead. Start at
//! [`count_sections`].

use std::hint::black_box;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

/// The instructions that are charged for a call into a shared library, which is about what a short `malloc` takes.
const LIBRARY_CALL: u64 = 40;

/// Marks the start or the end of a section. Callgrind writes and resets its counts whenever this function is called.
#[inline(never)]
pub(crate) fn section_boundary() {
    // A unique body keeps the compiler from removing the function or merging it with another.
    black_box("section boundary");
}

/// Runs an ignored test, and returns the instructions of each of its sections.
pub(crate) fn count_sections(test: &str) -> Vec<u64> {
    let binary = env::current_exe().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--quiet", "--vgdb=no", "--dump-before=*section_boundary*"])
        .args(["--compress-strings=no", "--compress-pos=no"])
        .arg(format!("--callgrind-out-file={}/counts", dir.path().display()))
        .arg(&binary)
        .args(["--exact", test, "--ignored", "--nocapture", "--test-threads=1"])
        .output()
        .expect("failed to run valgrind: run ./tests/tools/prepare");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success(),
        "{test} exited with {} under callgrind:\n{stdout}{stderr}",
        output.status
    );
    // The files with odd numbers cover the time between two sections.
    let profiles =
        (2..).step_by(2).map_while(|number| fs::read(dir.path().join(format!("counts.{number}"))).ok());
    let counts = profiles.map(|profile| count(&String::from_utf8_lossy(&profile), &binary)).collect();
    if env::var_os("ZWERM_TEST_KEEP").is_some() {
        println!("the profiles are in {}", dir.keep().display());
    }
    counts
}

/// Counts the instructions of `binary` in a profile. The format is specified in chapter 3 of Valgrind's technical
/// documentation.
fn count(profile: &str, binary: &Path) -> u64 {
    let is_binary = |object: &str| Path::new(object).file_name() == binary.file_name();
    let number = |field: Option<&str>| field.map_or(0, |field| field.parse::<u64>().unwrap());
    let mut total = 0;
    let mut is_in_binary = false;
    let mut calls_library = false;
    let mut lines = profile.lines();
    while let Some(line) = lines.next() {
        if let Some(object) = line.strip_prefix("ob=") {
            is_in_binary = is_binary(object);
        } else if let Some(object) = line.strip_prefix("cob=") {
            calls_library = !is_binary(object);
        } else if let Some(calls) = line.strip_prefix("calls=") {
            if is_in_binary && calls_library {
                total += LIBRARY_CALL * number(calls.split(' ').next());
            }
            calls_library = false;
            // The next line repeats the cost of the callee.
            lines.next();
        } else if is_in_binary && line.starts_with(|first: char| first.is_ascii_digit()) {
            total += number(line.split_whitespace().nth(1));
        }
    }
    total
}

#[test]
fn only_own_instructions_and_library_calls_count() {
    let profile = "events: Ir\nsummary: 9999\n\n\
                   ob=/build/test\nfn=route\n0 100\ncob=/lib/libc.so.6\ncfn=malloc\ncalls=2 0 \n0 5000\n0 20\n\
                   cfn=deliver\ncalls=7 0 \n0 3\n\nfn=deliver\n0 3\n\n\
                   ob=/lib/libc.so.6\nfn=malloc\n0 4000\ncob=/lib/ld.so\ncfn=resolve\ncalls=1 0 \n0 1000\n";
    assert_eq!(count(profile, Path::new("/build/test")), 123 + 2 * LIBRARY_CALL);
}
