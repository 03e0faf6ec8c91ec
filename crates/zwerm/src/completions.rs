//! `zwerm completions`: prints a completion script for a shell. Start at [`run`].

use clap::{Args, Command};
use clap_complete::Shell;

const EXAMPLES: &str = "\
Examples:
  source <(zwerm completions bash)                              for this shell only
  zwerm completions zsh > ~/.zfunc/_zwerm                       into a directory in fpath
  zwerm completions fish > ~/.config/fish/completions/zwerm.fish

The Debian package installs the scripts for bash, zsh and fish.";

/// Arguments of `zwerm completions`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Arguments {
    /// The shell
    #[arg(value_enum)]
    shell: Shell,
}

/// Prints the script for `program`.
pub(crate) fn run(arguments: &Arguments, mut program: Command) -> anyhow::Result<()> {
    // The generator panics if a write fails, so it writes to memory.
    let name = program.get_name().to_owned();
    let mut script = Vec::new();
    clap_complete::generate(arguments.shell, &mut program, name, &mut script);
    zwerm_terminal::print_part(script)
}
