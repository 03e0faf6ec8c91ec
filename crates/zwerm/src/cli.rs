//! Parses the command line and dispatches to the subcommands.
//!
//! The exit code is 0 on success, 1 on failure (with the cause and the remedy in one line on standard error) and 2 for
//! invalid usage. A command that answers a yes-or-no question states its exit codes in its help. Start at [`main`].

#[cfg(test)]
mod reference;

use std::process::ExitCode;

use clap::{CommandFactory as _, Parser, Subcommand};
use tokio::runtime::{Builder, Runtime};
use zwerm_terminal::{OutputClosed, UsageError, note};

use crate::exit::{Denied, Undecided};
use crate::{completions, ctl, manual, passwd, recover, restore, serve, status, up};

const EXAMPLES: &str = "\
Examples:
  zwerm up                                    start a three-node cluster on this machine
  zwerm sub -p 1884 -t 'sensors/#' -v         subscribe on node 2
  zwerm pub -p 1885 -t sensors/1 -m 21.5 -q 1 publish on node 3
  zwerm status                                show nodes, leaders, clients and rates";

/// A highly available, clustered MQTT broker
#[derive(Debug, Parser)]
#[command(name = "zwerm", version, after_help = EXAMPLES)]
pub(crate) struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a local cluster, with one process per node
    Up(up::Arguments),
    /// Run a single node
    Serve(serve::Arguments),
    /// Show nodes, Raft groups with their leaders and lag, clients and message rates
    Status(status::Arguments),
    /// Manage a cluster through its HTTP API
    Ctl(ctl::Arguments),
    /// Restore a backup into the data directory of the first node of a new cluster
    Restore(restore::Arguments),
    /// Create a backup from the data directories of stopped nodes, even damaged ones
    Recover(recover::Arguments),
    /// Import configuration, users, ACL rules and sessions from another broker
    Import(zwerm_import::Arguments),
    /// Publish messages (flags as in mosquitto_pub)
    Pub(zwerm_mqtt_client::PublishArguments),
    /// Subscribe and print messages (flags as in mosquitto_sub)
    Sub(zwerm_mqtt_client::SubscribeArguments),
    /// Benchmark any MQTT broker
    Bench(zwerm_bench::Arguments),
    /// Add, change or delete a user in a users file
    Passwd(passwd::Arguments),
    /// Print a shell completion script
    Completions(completions::Arguments),
    /// Write the manual pages into a directory
    Manual(manual::Arguments),
}

/// Runs the program with the process's arguments.
pub(crate) fn main() -> ExitCode {
    let cli = Cli::parse();
    let is_quiet = match &cli.command {
        Command::Pub(arguments) => arguments.is_quiet(),
        Command::Sub(arguments) => arguments.is_quiet(),
        _ => false,
    };
    match run(cli.command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is::<OutputClosed>() => ExitCode::SUCCESS,
        Err(error) if error.is::<Denied>() => ExitCode::FAILURE,
        Err(error) if is_quiet && !error.is::<UsageError>() => ExitCode::FAILURE,
        Err(error) => {
            note(&format!("zwerm: {}", format_error_chain(&error)));
            let exits_with_2 = error.is::<UsageError>() || error.is::<Undecided>();
            if exits_with_2 { ExitCode::from(2) } else { ExitCode::FAILURE }
        }
    }
}

fn run(command: Command) -> anyhow::Result<()> {
    if cfg!(debug_assertions) && matches!(command, Command::Up(_) | Command::Bench(_)) {
        note(
            "note: this build is not optimized; for production and measurements, run `cargo build --release -p zwerm` and use target/release/zwerm",
        );
    }
    match command {
        Command::Serve(arguments) => serve::run(&arguments),
        Command::Restore(arguments) => restore::run(&arguments),
        Command::Recover(arguments) => recover::run(&arguments),
        Command::Import(arguments) => blocking(Builder::new_current_thread(), zwerm_import::run(arguments)),
        Command::Passwd(arguments) => passwd::run(&arguments),
        Command::Completions(arguments) => completions::run(&arguments, Cli::command()),
        Command::Manual(arguments) => manual::run(&arguments, Cli::command()),
        Command::Bench(arguments) => zwerm_bench::run(&arguments),
        Command::Up(arguments) => blocking(Builder::new_current_thread(), up::run(arguments)),
        Command::Status(arguments) => blocking(Builder::new_current_thread(), status::run(arguments)),
        Command::Ctl(arguments) => blocking(Builder::new_current_thread(), ctl::run(arguments)),
        Command::Pub(arguments) => {
            blocking(Builder::new_current_thread(), zwerm_mqtt_client::publish(arguments))
        }
        Command::Sub(arguments) => {
            blocking(Builder::new_current_thread(), zwerm_mqtt_client::subscribe(arguments))
        }
    }
}

fn blocking(mut builder: Builder, work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    let runtime: Runtime = builder.enable_all().build()?;
    let done = runtime.block_on(work);
    // A blocked read of standard input must not delay the exit.
    runtime.shutdown_background();
    done
}

/// Joins an error and its causes into one line, omitting repeated text.
pub(crate) fn format_error_chain(error: &anyhow::Error) -> String {
    let mut line = String::new();
    for cause in error.chain() {
        let cause = cause.to_string();
        if !line.contains(&cause) {
            if !line.is_empty() {
                line.push_str(": ");
            }
            line.push_str(&cause);
        }
    }
    line.replace('\n', " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_has_help_with_examples() {
        fn assert_has_examples(command: &mut clap::Command) {
            let help = command.render_long_help().to_string();
            assert!(help.contains("Examples:"), "{} has no examples", command.get_name());
            command
                .get_subcommands_mut()
                .filter(|command| command.get_name() != "help")
                .for_each(assert_has_examples);
        }
        Cli::command().get_subcommands_mut().for_each(assert_has_examples);
    }

    #[test]
    fn each_ctl_command_has_its_own_examples() {
        let root = Cli::command();
        let ctl = root.find_subcommand("ctl").unwrap();
        for command in ctl.get_subcommands() {
            assert!(
                command.get_after_help() != ctl.get_after_help(),
                "{command} has the examples of all of ctl"
            );
        }
    }

    fn parses(line: &str) -> Result<Cli, clap::error::ErrorKind> {
        Cli::try_parse_from(line.split(' ')).map_err(|error| error.kind())
    }

    #[test]
    fn valid_command_lines_parse() {
        let lines = [
            "zwerm pub -h localhost -p 1885 -t sensors/1/temp -m 21.5 -q 1 -r -i me -u name -P secret -V mqttv311",
            "zwerm pub -t t -l -q 2 -k 10 -V 31",
            "zwerm pub -t t -n -r",
            "zwerm pub -t t -s -D PUBLISH user-property a b -D publish content-type text/plain -x 5",
            "zwerm pub -t t -f file --repeat 3 --repeat-delay 0.5 --will-topic w --will-payload gone --will-qos 1 --will-retain",
            "zwerm sub -p 1884 -t sensors/# -v -q 1",
            "zwerm sub -t a -t b -T a/x -C 3 -W 10 -N -R -c -i me -V 5 -D subscribe subscription-identifier 1",
            "zwerm sub -t a --retained-only --retain-as-published --retain-handling new",
            "zwerm sub -t a -E",
            "zwerm sub -L mqtt://me:secret@host:1884/a/b -F %t -d",
            "zwerm sub -L mqtts://host/a -t b --cafile ca --cert me --key me --insecure",
            "zwerm pub -L mqtts://host/a -m x --cafile ca -d",
            "zwerm passwd users anna --iterations 100000",
            "zwerm passwd users anna -D",
            "zwerm ctl node list --json",
            "zwerm ctl node drain node-2 --permanent --force --timeout 60 --http http://10.0.0.1:8080",
            "zwerm ctl node drain --no-wait --token-file /etc/zwerm/token",
            "zwerm ctl node undrain node-2",
            "zwerm ctl client list --prefix p --node n --protocol socketio --offline --min-queued 1000 --limit 5",
            "zwerm ctl client queue pump-7 --payload --http https://a --ca-file ca.pem",
            "zwerm ctl why pump-7 plant/4 --publisher hmi",
            "zwerm ctl trace client pump-7 --topic plant/4 --for 1h --payload none --json",
            "zwerm ctl top topics --for 3s --once",
            "zwerm ctl connector apply - --prune --dry-run --json",
            "zwerm ctl connector test history --create-table --topic plant/4 --payload -1.5",
            "zwerm ctl token add ci --role operate --for 90d",
            "zwerm ctl backup cluster.zwermbak --http http://10.0.0.1:8080 --token-file /etc/zwerm/token --json",
            "zwerm ctl backup verify cluster.zwermbak --json",
            "zwerm restore cluster.zwermbak --data-dir /var/lib/zwerm --json",
            "zwerm import mosquitto /etc/mosquitto/mosquitto.conf --out new --force",
            "zwerm ctl user add anna --role plant --role office --client-id anna-* --no-password --json",
            "zwerm ctl user roles anna --none",
            "zwerm ctl refusals --client-id pump-7 --json",
            "zwerm ctl role allow plant subscribe home/# $SYS/# --first --from 10.0.0.0/8,::1 --listener inner",
            "zwerm ctl role deny everyone retain --any-topic --user guest-* --client-id tmp-*",
            "zwerm ctl policy apply roles.toml users.toml --dry-run --prune --http http://10.0.0.1:8080",
            "zwerm ctl acl test anna subscribe home/# --from 10.0.0.7 --client-id anna-phone --listener inner",
            "zwerm bench fan-out --publish-to n1:1883 --subscribe-to n2:1883,n3:1883 -q 1 --json",
        ];
        for line in lines {
            assert!(parses(line).is_ok(), "{line}: {:?}", parses(line).err());
        }
    }

    #[test]
    fn invalid_command_lines_are_rejected() {
        use clap::error::ErrorKind::*;
        let lines = [
            ("zwerm pub -t t", MissingRequiredArgument),
            ("zwerm pub -t t -m a -n", ArgumentConflict),
            ("zwerm pub -t t -m a -q 3", ValueValidation),
            ("zwerm pub -t t -m a -i me -I prefix", ArgumentConflict),
            ("zwerm pub -t t -m a -x -2", ValueValidation),
            ("zwerm pub -t t -m a --proxy http://proxy", ValueValidation),
            ("zwerm pub -t t -m a --tls-alpn=", ValueValidation),
            ("zwerm sub -t a --random-filter NaN", ValueValidation),
            ("zwerm sub --version", DisplayVersion),
            ("zwerm sub -v", MissingRequiredArgument),
            ("zwerm sub -t a -F %z", ValueValidation),
            ("zwerm sub -L http://host/a", ValueValidation),
            ("zwerm pub -t a -m b --cert me", MissingRequiredArgument),
            ("zwerm sub -t a -c", MissingRequiredArgument),
            ("zwerm sub -t a -C 0", ValueValidation),
            ("zwerm sub --help", DisplayHelp),
            ("zwerm up --nodes 0", ValueValidation),
            ("zwerm up --node 1 --nodes 3", ArgumentConflict),
            ("zwerm down", InvalidSubcommand),
            ("zwerm ctl node", DisplayHelpOnMissingArgumentOrSubcommand),
            ("zwerm ctl node evict", InvalidSubcommand),
            ("zwerm ctl client list --connected --offline", ArgumentConflict),
            ("zwerm ctl subscriptions --topic a --filter a", ArgumentConflict),
            ("zwerm ctl trace topic a --for 2h", ValueValidation),
            ("zwerm ctl top slow --for 3s", UnknownArgument),
            ("zwerm ctl token add ci", MissingRequiredArgument),
            ("zwerm ctl token add ci --role root", InvalidValue),
            ("zwerm ctl backup", MissingRequiredArgument),
            ("zwerm ctl backup verify", MissingRequiredArgument),
            ("zwerm import mosquitto mosquitto.conf", MissingRequiredArgument),
            ("zwerm restore file", MissingRequiredArgument),
            ("zwerm ctl node drain --no-wait --timeout 5", ArgumentConflict),
            ("zwerm ctl role allow plant subscribe", MissingRequiredArgument),
            ("zwerm ctl role allow plant read home/#", InvalidValue),
            ("zwerm ctl role drop plant", MissingRequiredArgument),
            ("zwerm ctl user roles anna", MissingRequiredArgument),
            ("zwerm ctl acl test anna publish", MissingRequiredArgument),
            ("zwerm bench pub-sub -q 3", ValueValidation),
            ("zwerm bench pub-sub -m 1 --seconds 1", ArgumentConflict),
        ];
        for (line, wanted) in lines {
            assert_eq!(parses(line).err(), Some(wanted), "{line}");
        }
    }

    #[test]
    fn an_error_is_one_line_with_its_causes() {
        let error = anyhow::anyhow!("connection refused").context("cannot connect\nto the broker");
        assert_eq!(format_error_chain(&error), "cannot connect to the broker: connection refused");
        let repeated = anyhow::anyhow!("no such file").context("cannot read x: no such file");
        assert_eq!(format_error_chain(&repeated), "cannot read x: no such file");
    }
}
