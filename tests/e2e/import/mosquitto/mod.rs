//! `zwerm import mosquitto`, compared with a real mosquitto that runs on the same files.

mod clients;
mod directives;
mod generate;
mod listeners;
pub(super) mod setup;
mod verdicts;
mod wire;
