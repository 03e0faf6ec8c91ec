//! The file with the expected counts, and their comparison with a measurement. Start at [`Counts::compare`].

use std::fmt::{self, Write as _};
use std::process::Command;

/// How far a count may exceed its baseline, in percent.
const MAX_GROWTH: u64 = 3;

/// How far a count may fall below its baseline, in percent. A stale baseline would let the gain be lost unnoticed.
const MAX_SHRINKAGE: u64 = 10;

/// The instructions per delivered message of each path, and the build that they apply to.
#[derive(Debug, PartialEq)]
pub(crate) struct Counts {
    pub(crate) build: String,
    pub(crate) paths: Vec<(String, u64)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Unchanged,
    Grown,
    Shrunk,
}

impl Verdict {
    pub(crate) fn of(expected: u64, measured: u64) -> Self {
        if measured * 100 > expected * (100 + MAX_GROWTH) {
            Self::Grown
        } else if measured * 100 < expected * (100 - MAX_SHRINKAGE) {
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
        let paths = rows.map(|(name, count)| (name.to_owned(), count.parse().unwrap())).collect();
        Self { build: build.to_owned(), paths }
    }

    /// Returns a table of the changes, and whether the same paths were measured and all are within the limits.
    pub(crate) fn compare(&self, measured: &Self) -> (String, bool) {
        let mut table = format!("{:<28} {:>9} {:>9} {:>8}\n", "path", "baseline", "measured", "change");
        let mut is_within_limits = self.paths.len() == measured.paths.len();
        for (name, count) in &measured.paths {
            let expected = self.paths.iter().find(|(path, _)| path == name).map_or(0, |(_, count)| *count);
            let verdict = Verdict::of(expected, *count);
            let remark = match verdict {
                Verdict::Unchanged => String::new(),
                Verdict::Grown => format!("  grew by more than {MAX_GROWTH}%"),
                Verdict::Shrunk => format!("  shrank by more than {MAX_SHRINKAGE}%"),
            };
            let change = (*count as f64 / expected as f64 - 1.0) * 100.0;
            writeln!(table, "{name:<28} {expected:>9} {count:>9} {change:>+7.2}%{remark}").unwrap();
            is_within_limits &= verdict == Verdict::Unchanged;
        }
        (table, is_within_limits)
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "# Instructions per delivered message. CONTRIBUTING.md explains how to update this file."
        )?;
        writeln!(f, "build\t{}", self.build)?;
        self.paths.iter().try_for_each(|(name, count)| writeln!(f, "{name}\t{count}"))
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
    // Cargo puts a test into `target/PROFILE/deps`.
    let test = std::env::current_exe().unwrap();
    parts.push(test.iter().nth_back(2).unwrap().to_string_lossy().into_owned());
    // An incremental build has more codegen units, and the compiler does not inline across them.
    let is_incremental = option_env!("CARGO_INCREMENTAL").is_some_and(|value| value != "0");
    parts.push(if is_incremental { "incremental" } else { "not incremental" }.to_owned());
    parts.extend(option_env!("RUSTFLAGS").filter(|flags| !flags.is_empty()).map(str::to_owned));
    parts.join(", ")
}

#[test]
fn a_count_must_stay_within_its_limits() {
    let counts = |paths: &[(&str, u64)]| Counts {
        build: "some build".to_owned(),
        paths: paths.iter().map(|(name, count)| ((*name).to_owned(), *count)).collect(),
    };
    let baseline = counts(&[("one", 1_000), ("two", 5_000)]);
    assert_eq!(Counts::parse(&baseline.to_string()), baseline);
    for (count, is_accepted) in [(1_030, true), (1_031, false), (900, true), (899, false)] {
        assert_eq!(baseline.compare(&counts(&[("one", count), ("two", 5_000)])).1, is_accepted, "{count}");
    }
    assert!(!baseline.compare(&counts(&[("one", 1_000)])).1, "a path is missing");
    assert!(!baseline.compare(&counts(&[("one", 1_000), ("new", 5_000)])).1, "a path has no baseline");
}
