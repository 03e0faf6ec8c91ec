//! `zwerm import`: migration from other brokers.
//!
//! It reads the old broker's files and writes a directory with a configuration, a policy, a backup of sessions and
//! retained messages, and a report of every setting that behaves differently or is not imported. Each broker has its
//! own module. Start at [`run`].

mod backends;
mod backup;
mod configuration;
mod draft;
mod emqx;
mod entry;
mod file;
#[cfg(test)]
mod imported;
mod mosquitto;
mod output;
mod output_dir;
mod remarks;
mod report;
mod rmqtt;
mod rules;
mod section;
mod tree;

use clap::{Args, Subcommand};
use zwerm_mqtt_client::{RetainedArguments, copy_retained};

use self::output::EXAMPLES;

/// Arguments of `zwerm import`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Arguments {
    #[command(subcommand)]
    broker: Broker,
}

#[derive(Debug, Subcommand)]
enum Broker {
    /// Import from Mosquitto 1.6 to 2.1
    Mosquitto(mosquitto::Arguments),
    /// Import from EMQX 5 or 6
    Emqx(emqx::Arguments),
    /// Import from RMQTT
    Rmqtt(rmqtt::Arguments),
    /// Copy the retained messages of any running broker
    Retained(Box<RetainedArguments>),
}

/// Runs the import.
///
/// # Errors
/// Fails with the file and line of an input that cannot be imported. Nothing is written then.
pub async fn run(arguments: Arguments) -> anyhow::Result<()> {
    match arguments.broker {
        Broker::Mosquitto(arguments) => mosquitto::run(&arguments),
        Broker::Emqx(arguments) => emqx::run(&arguments),
        Broker::Rmqtt(arguments) => rmqtt::run(&arguments),
        Broker::Retained(arguments) => copy_retained(*arguments).await,
    }
}
