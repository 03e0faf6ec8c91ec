//! The file with the expected counts, and their comparison with a measurement. Start at [`Counts::compare`].

use std::fmt::{self, Write as _};
use std::process::Command;

use crate::callgrind::Totals;

/// How far a count may exceed its baseline, in percent.
const MAX_GROWTH: f64 = 3.0;

/// How far a count may fall below its baseline, in percent. A stale baseline would let the gain be lost unnoticed.
const MAX_SHRINKAGE: f64 = 10.0;

/// The difference that is always accepted. Near zero, one periodic task would exceed any percentage.
const MAX_NOISE: f64 = 0.05;

/// What is counted, in the order of the file's columns.
const COLUMNS: [&str; 4] = ["instructions", "allocations", "task polls", "timers"];

/// The counts per delivered message of one path, in the order of [`COLUMNS`].
pub(crate) type Row = [f64; COLUMNS.len()];

/// Divides the work of a section among its deliveries.
pub(crate) fn per_message(totals: &Totals, deliveries: u64) -> Row {
    [totals.instructions, totals.allocations, totals.polls, totals.timers]
        .map(|total| total as f64 / deliveries as f64)
}

/// The counts of each path, and the build that they apply to.
#[derive(Debug, PartialEq)]
pub(crate) struct Counts {
    pub(crate) build: String,
    pub(crate) paths: Vec<(String, Row)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Unchanged,
    Grown,
    Shrunk,
}

impl Verdict {
    pub(crate) fn of(expected: f64, measured: f64) -> Self {
        if (measured - expected).abs() <= MAX_NOISE {
            Self::Unchanged
        } else if measured * 100.0 > expected * (100.0 + MAX_GROWTH) {
            Self::Grown
        } else if measured * 100.0 < expected * (100.0 - MAX_SHRINKAGE) {
            Self::Shrunk
        } else {
            Self::Unchanged
        }
    }
}

impl Counts {
    pub(crate) fn parse(text: &str) -> Self {
        let mut rows = text.lines().filter(|line| !line.starts_with('#')).map(|line| {
            line.split_once('\t').unwrap_or_else(|| panic!("expected a tab in the baseline's line {line:?}"))
        });
        let (_, build) = rows.next().expect("the baseline is empty");
        let parse_row = |fields: &str| -> Row {
            let mut fields = fields.split('\t');
            COLUMNS.map(|_| fields.next().map_or(0.0, |field| field.parse().unwrap()))
        };
        let paths = rows.map(|(name, fields)| (name.to_owned(), parse_row(fields))).collect();
        Self { build: build.to_owned(), paths }
    }

    /// Returns a table of the changes, and whether the same paths were measured and all are within the limits.
    pub(crate) fn compare(&self, measured: &Self) -> (String, bool) {
        let mut table = format!("{:<48} {:>10} {:>10} {:>8}\n", "path", "baseline", "measured", "change");
        let mut is_within_limits = self.paths.len() == measured.paths.len();
        for (name, row) in &measured.paths {
            let known = self.paths.iter().find(|(path, _)| path == name);
            let baseline = known.map(|(_, row)| *row).unwrap_or_default();
            for ((column, expected), count) in COLUMNS.into_iter().zip(baseline).zip(*row) {
                let verdict = Verdict::of(expected, count);
                let remark = match verdict {
                    Verdict::Unchanged => String::new(),
                    Verdict::Grown => format!("  grew by more than {MAX_GROWTH}%"),
                    Verdict::Shrunk => format!("  shrank by more than {MAX_SHRINKAGE}%"),
                };
                let change = (count - expected) / expected.max(MAX_NOISE) * 100.0;
                let label = format!("{name}: {column}");
                writeln!(table, "{label:<48} {expected:>10.2} {count:>10.2} {change:>+7.2}%{remark}")
                    .unwrap();
                is_within_limits &= verdict == Verdict::Unchanged;
            }
        }
        (table, is_within_limits)
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "# Per delivered message: {}.", COLUMNS.join(", "))?;
        writeln!(f, "# tests/README.md explains how to update this file.")?;
        writeln!(f, "build\t{}", self.build)?;
        for (name, [instructions, allocations, polls, timers]) in &self.paths {
            writeln!(f, "{name}\t{instructions:.0}\t{allocations:.2}\t{polls:.2}\t{timers:.2}")?;
        }
        Ok(())
    }
}

/// Describes what changes the counts without a change to the source.
pub(crate) fn this_build() -> String {
    let compiler = Command::new("rustc").arg("--version").output().expect("failed to run rustc").stdout;
    let mut parts =
        vec![String::from_utf8(compiler).unwrap().trim().to_owned(), std::env::consts::ARCH.to_owned()];
    // Some crates choose their code at run time. Valgrind hides the extensions that are newer than AVX2.
    #[cfg(target_arch = "x86_64")]
    parts.extend(is_x86_feature_detected!("avx2").then(|| "AVX2".to_owned()));
    // Cargo keeps its lock file in `target/PROFILE`.
    let test = std::env::current_exe().unwrap();
    let profile = test.ancestors().find(|dir| dir.join(".cargo-lock").is_file()).unwrap();
    parts.push(profile.file_name().unwrap().to_string_lossy().into_owned());
    // An incremental build has more codegen units, and the compiler does not inline across them.
    let is_incremental = option_env!("CARGO_INCREMENTAL").is_some_and(|value| value != "0");
    parts.push(if is_incremental { "incremental" } else { "not incremental" }.to_owned());
    parts.extend(option_env!("RUSTFLAGS").filter(|flags| !flags.is_empty()).map(str::to_owned));
    parts.join(", ")
}

#[test]
fn a_count_must_stay_within_its_limits() {
    const ROW: Row = [1_000.0, 10.0, 2.5, 0.0];
    let counts = |paths: &[(&str, Row)]| Counts {
        build: "some build".to_owned(),
        paths: paths.iter().map(|(name, row)| ((*name).to_owned(), *row)).collect(),
    };
    let baseline = counts(&[("one", ROW), ("two", ROW)]);
    assert_eq!(Counts::parse(&baseline.to_string()), baseline);
    for (column, count, is_accepted) in [
        (0, 1_030.0, true),
        (0, 1_031.0, false),
        (0, 900.0, true),
        (0, 899.0, false),
        (1, 10.25, true),
        (1, 10.5, false),
        (2, 2.0, false),
        (3, 0.04, true),
        (3, 0.06, false),
    ] {
        let mut row = ROW;
        row[column] = count;
        assert_eq!(baseline.compare(&counts(&[("one", row), ("two", ROW)])).1, is_accepted, "{row:?}");
    }
    assert!(!baseline.compare(&counts(&[("one", ROW)])).1, "a path is missing");
    assert!(!baseline.compare(&counts(&[("one", ROW), ("new", ROW)])).1, "a path has no baseline");
}
