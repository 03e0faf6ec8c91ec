//! Counts the instructions, allocations, task polls and timers per message of the main publish paths, and fails if one
//! has grown over its baseline.
//!
//! The test runs this binary again under callgrind. There, `workloads` drives whole nodes on one thread, with in-memory
//! links and a paused clock, so the counts depend neither on the load of the machine nor on its speed. `callgrind`
//! reads the counts, and `baseline` compares them. tests/README.md explains how to update the baseline.
#![allow(clippy::unwrap_used, clippy::panic, clippy::expect_used, reason = "tests")]

mod baseline;
mod callgrind;
mod client;
mod nodes;
mod workloads;

use std::{env, fs};

use baseline::{Counts, Verdict, per_message};
use workloads::{CANARY, WORKLOADS};

const BASELINE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/instructions/baseline.tsv");

const BLESS_COMMAND: &str = "CARGO_INCREMENTAL=0 ZWERM_BLESS=1 ./tests/run instruction_counts";

#[test]
#[ignore = "instruction_counts_match_the_baseline runs it under callgrind"]
fn run_workloads() {
    workloads::run_all();
}

#[test]
fn instruction_counts_match_the_baseline() {
    let totals = callgrind::count_sections("run_workloads");
    assert_eq!(totals.len(), WORKLOADS.len() + 1, "callgrind did not see every workload");
    let sections = WORKLOADS.iter().chain([&CANARY]).zip(totals);
    let mut paths: Vec<_> = sections
        .map(|(workload, totals)| (workload.name.to_owned(), per_message(&totals, workload.deliveries())))
        .collect();

    // The canary repeats the first workload with a known regression, which the measurement must reveal.
    let (_, [canary_instructions, canary_allocations, ..]) = paths.pop().unwrap();
    let [instructions, allocations, ..] = paths[0].1;
    for (usual, canary) in [(instructions, canary_instructions), (allocations, canary_allocations)] {
        assert_eq!(Verdict::of(usual, canary), Verdict::Grown, "{usual}, and {canary} for the canary");
    }

    let measured = Counts { build: baseline::this_build(), paths };
    if env::var_os("ZWERM_BLESS").is_some() {
        fs::write(BASELINE, measured.to_string()).unwrap();
        return println!("{measured}");
    }
    let expected = Counts::parse(&fs::read_to_string(BASELINE).unwrap());
    if expected.build != measured.build {
        let message = format!(
            "the instruction counts were NOT CHECKED, because the baseline is for another build:\n  baseline: {}\n  \
             this one: {}\nIf this is the build that CI uses, run: {BLESS_COMMAND}\n\n{measured}",
            expected.build, measured.build
        );
        assert!(!env::var("CI").is_ok_and(|ci| ci == "true"), "{message}");
        return println!("{message}");
    }
    let (table, is_within_limits) = expected.compare(&measured);
    println!("{table}");
    assert!(
        is_within_limits,
        "the counts per message differ from the baseline. If that is intended, run: {BLESS_COMMAND}\n\n{measured}"
    );
}
