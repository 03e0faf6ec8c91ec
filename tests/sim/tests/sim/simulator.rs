//! Runs the simulator's binary, and checks its verdict. Start at [`simulate`].

use std::process::Command;

/// A finished run of the simulator.
pub(crate) struct Run {
    passed: bool,
    /// The report, which is all that the user of `--seeds` is sure to see.
    stdout: String,
    stderr: String,
}

/// Returns the command for a run at the lowest priority, which uses only the CPU time that concurrent tests leave idle.
pub(crate) fn command(arguments: &[&str]) -> Command {
    let mut command = Command::new("nice");
    command.args(["-n", "19", env!("CARGO_BIN_EXE_zwerm-sim")]).args(arguments);
    command
}

pub(crate) fn simulate(arguments: &[&str]) -> Run {
    run(&mut command(arguments))
}

pub(crate) fn run(command: &mut Command) -> Run {
    let output = command.output().unwrap();
    Run {
        passed: output.status.success(),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

impl Run {
    /// Returns everything that the run printed.
    #[track_caller]
    pub(crate) fn assert_passed(self) -> String {
        let output = self.stdout + &self.stderr;
        assert!(self.passed, "{output}");
        output
    }

    #[track_caller]
    pub(crate) fn assert_failed_with(&self, expected: &str) {
        let Self { passed, stdout, stderr } = self;
        assert!(
            !passed && stdout.contains(expected),
            "expected a failure with {expected:?}:\n{stdout}{stderr}"
        );
    }
}
