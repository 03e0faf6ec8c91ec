//! `zwerm import rmqtt`: converts `rmqtt.toml` and its ACL file.
//!
//! `settings.rs` finds and reads the files, and `acl.rs` and `listeners.rs` convert them. Start at [`run`].

mod acl;
mod keys;
mod listeners;
mod settings;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

use clap::Args;

use self::settings::Settings;
use super::draft::Draft;
use super::output::{EXAMPLES, Outcome, Output};
use super::report::Report;

/// Arguments of `zwerm import rmqtt`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Arguments {
    /// Path to rmqtt.toml, or to the directory that contains it
    folder: PathBuf,
    #[command(flatten)]
    to: Output,
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let Arguments { folder, to } = arguments;
    let mut policy = Draft::default();
    let mut report = Report::default();
    let settings = Settings::read(folder)?;
    let is_open = acl::add(&settings, &mut policy, &mut report)?;
    let configuration = listeners::draft(&settings, is_open, &mut report);
    settings.toml.report_unimported(keys::KEYS, &settings.main_file, &mut report);
    settings.note_plugins(&mut report);
    let outcome = Outcome {
        source: &settings.main_file.file,
        input_dirs: &settings.dirs,
        configuration: &configuration,
        policy: &policy,
    };
    // RMQTT has no files of sessions or retained messages that the import can read.
    to.write(&outcome, report, |_, _, _| Ok(None))
}
