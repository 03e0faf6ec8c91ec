//! Tests of the simulator, which run its binary. `tests/run` also checks that a range of seeds passes.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

mod determinism;
mod mutations;
mod options;
mod panics;
mod regressions;
mod simulator;
mod storage;
