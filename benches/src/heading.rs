//! The header above generated tables, with the date, commit and machine.

use zwerm_harness::BenchEnvironment;

/// Returns the header lines, surrounded by blank lines.
pub(crate) fn heading(environment: &BenchEnvironment, rounds: usize) -> Vec<String> {
    let BenchEnvironment { date, commit, profile, cores, processor, memory_gib, kernel, .. } = environment;
    let rounds = if rounds == 1 { "one round".to_owned() } else { format!("medians of {rounds} rounds") };
    vec![
        String::new(),
        format!("Measured {date}, commit {commit}, {profile} build, {rounds}."),
        format!(
            "Machine: {cores} cores ({processor}), {memory_gib} GiB, {kernel}; shared by the broker and the load \
             generator."
        ),
        String::new(),
    ]
}
