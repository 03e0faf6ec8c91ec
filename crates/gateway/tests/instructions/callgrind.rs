//! Runs a test of this binary under callgrind, and counts the work of the sections that it marks.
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

/// The functions of the C library that allocate.
const ALLOCATORS: [&str; 4] = ["malloc", "calloc", "realloc", "posix_memalign"];

/// The function through which Tokio polls a spawned task.
const TASK_POLL: &str = "tokio::runtime::task::raw::poll";

/// The function that inserts a timer into Tokio's timer wheel, or moves it.
const TIMER_REGISTRATION: &str = "<tokio::runtime::time::handle::Handle>::reregister";

/// The work of one section.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Totals {
    pub(crate) instructions: u64,
    pub(crate) allocations: u64,
    pub(crate) polls: u64,
    pub(crate) timers: u64,
}

impl Totals {
    fn add_calls(&mut self, function: &str, calls: u64) {
        // Callgrind appends the version of a symbol after `@`, and the depth of a recursion after `'`.
        let name = function.split(['@', '\'']).next().unwrap();
        // The name of a generic function ends with its type arguments.
        match name.split("::<").next().unwrap() {
            TASK_POLL => self.polls += calls,
            TIMER_REGISTRATION => self.timers += calls,
            name if ALLOCATORS.contains(&name) => self.allocations += calls,
            _ => {}
        }
    }
}

/// Marks the start or the end of a section. Callgrind writes and resets its counts whenever this function is called.
#[inline(never)]
pub(crate) fn section_boundary() {
    // A unique body keeps the compiler from removing the function or merging it with another.
    black_box("section boundary");
}

/// Runs an ignored test, and returns the work of each of its sections.
pub(crate) fn count_sections(test: &str) -> Vec<Totals> {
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
    let counts: Vec<_> = profiles.map(|profile| count(&String::from_utf8_lossy(&profile), &binary)).collect();
    if env::var_os("ZWERM_TEST_KEEP").is_some() {
        println!("the profiles are in {}", dir.keep().display());
    }
    // A function that was renamed or inlined must not pass for a saving.
    assert!(counts.iter().any(|totals| totals.allocations > 0), "callgrind saw no call of {ALLOCATORS:?}");
    assert!(counts.iter().any(|totals| totals.polls > 0), "callgrind saw no call of {TASK_POLL}");
    assert!(counts.iter().any(|totals| totals.timers > 0), "callgrind saw no call of {TIMER_REGISTRATION}");
    counts
}

/// Counts the instructions and calls of `binary` in a profile. The format is specified in chapter 3 of Valgrind's
/// technical documentation.
fn count(profile: &str, binary: &Path) -> Totals {
    let is_binary = |object: &str| Path::new(object).file_name() == binary.file_name();
    let number = |field: Option<&str>| field.map_or(0, |field| field.parse::<u64>().unwrap());
    let mut totals = Totals::default();
    let mut is_in_binary = false;
    let mut calls_library = false;
    let mut callee = "";
    let mut lines = profile.lines();
    while let Some(line) = lines.next() {
        if let Some(object) = line.strip_prefix("ob=") {
            is_in_binary = is_binary(object);
        } else if let Some(object) = line.strip_prefix("cob=") {
            calls_library = !is_binary(object);
        } else if let Some(function) = line.strip_prefix("cfn=") {
            callee = function;
        } else if let Some(calls) = line.strip_prefix("calls=") {
            let calls = if is_in_binary { number(calls.split(' ').next()) } else { 0 };
            totals.add_calls(callee, calls);
            if calls_library {
                totals.instructions += LIBRARY_CALL * calls;
            }
            calls_library = false;
            // The next line repeats the cost of the callee.
            lines.next();
        } else if is_in_binary && line.starts_with(|first: char| first.is_ascii_digit()) {
            totals.instructions += number(line.split_whitespace().nth(1));
        }
    }
    totals
}

#[test]
fn only_own_instructions_and_library_calls_count() {
    let profile = "events: Ir\nsummary: 9999\n\n\
                   ob=/build/test\nfn=route\n0 100\ncob=/lib/libc.so.6\ncfn=malloc\ncalls=2 0 \n0 5000\n0 20\n\
                   cfn=deliver\ncalls=7 0 \n0 3\n\nfn=deliver\n0 3\n\n\
                   ob=/lib/libc.so.6\nfn=malloc\n0 4000\ncob=/lib/ld.so\ncfn=resolve\ncalls=1 0 \n0 1000\n";
    let expected = Totals { instructions: 123 + 2 * LIBRARY_CALL, allocations: 2, ..Totals::default() };
    assert_eq!(count(profile, Path::new("/build/test")), expected);
}

#[test]
fn only_own_calls_count_whatever_their_suffix() {
    let profile = format!(
        "ob=/build/test\nfn=run\ncfn={TASK_POLL}\ncalls=3 0 \n0 9\ncfn={TASK_POLL}::<T>'2\ncalls=1 0 \n0 9\n\
         cfn={TIMER_REGISTRATION}\ncalls=5 0 \n0 9\ncob=/lib/libc.so.6\ncfn=realloc@@GLIBC_2.2.5\ncalls=2 0 \n0 9\n\n\
         ob=/lib/libc.so.6\nfn=realloc@@GLIBC_2.2.5\ncfn=malloc\ncalls=1 0 \n0 9\n"
    );
    let expected = Totals { instructions: 2 * LIBRARY_CALL, allocations: 2, polls: 4, timers: 5 };
    assert_eq!(count(&profile, Path::new("/build/test")), expected);
}
