//! Runs `zwerm-chaos` in each of its modes, and checks the result. Start at `faults`.

mod faults;
mod injected_bugs;
mod pods;
mod power;
mod program;
mod retransmission;
