//! `zwerm manual`: writes one manual page for each command, from the same definitions as `--help`. Start at [`run`].

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::{Args, Command};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};

const EXAMPLES: &str = "\
Examples:
  zwerm manual --output ~/.local/share/man/man1    then read them with `man zwerm-ctl-why`

The Debian package installs the pages.";

/// Arguments of `zwerm manual`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Arguments {
    /// Directory for the pages, which is created if necessary
    #[arg(long, short, value_name = "DIR")]
    output: PathBuf,
}

/// Writes the pages of `program` and all its subcommands.
pub(crate) fn run(Arguments { output }: &Arguments, program: Command) -> anyhow::Result<()> {
    let mut program = program.disable_help_subcommand(true);
    // This gives each subcommand its full name and the global options.
    program.build();
    let written = fs::create_dir_all(output).and_then(|()| write_pages(&program, output));
    written.with_context(|| format!("failed to write manual pages to {}", output.display()))
}

fn write_pages(command: &Command, directory: &Path) -> io::Result<()> {
    let source = concat!("zwerm ", env!("CARGO_PKG_VERSION"));
    let name = command.get_display_name().unwrap_or_else(|| command.get_name());
    // An empty date would shift the other fields of the title.
    let man = Man::new(command.clone())
        .title(name.to_uppercase())
        .date("\"\"")
        .source(source)
        .manual("zwerm manual");
    let mut page = Vec::new();
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    let mut synopsis = Vec::new();
    man.render_synopsis_section(&mut synopsis)?;
    // Without spaces, a group of alternative options can be longer than a line.
    page.write_all(String::from_utf8_lossy(&synopsis).replace('|', " | ").as_bytes())?;
    man.render_description_section(&mut page)?;
    man.render_options_section(&mut page)?;
    if command.has_subcommands() {
        man.render_subcommands_section(&mut page)?;
    }
    if let Some(help) = command.get_after_help() {
        page.write_all(examples(&help.to_string()).to_roff().as_bytes())?;
    }
    fs::write(directory.join(man.get_filename()), page)?;
    let mut visible = command.get_subcommands().filter(|command| !command.is_hide_set());
    visible.try_for_each(|command| write_pages(command, directory))
}

/// Converts the text that follows the options in `--help`. Its indented lines are commands, which must not be reflowed.
fn examples(help: &str) -> Roff {
    let mut roff = Roff::new();
    roff.control("SH", ["EXAMPLES"]);
    for line in help.lines().filter(|line| *line != "Examples:") {
        if line.is_empty() {
            roff.control("PP", []);
        } else if let Some(command) = line.strip_prefix("  ") {
            roff.control("nf", []).text([roman(command)]).control("fi", []);
        } else {
            roff.text([roman(line)]);
        }
    }
    roff
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn every_command_has_a_page_with_its_options_and_examples() {
        let directory = tempfile::tempdir().unwrap();
        let output = directory.path().join("man1");
        run(&Arguments { output: output.clone() }, Cli::command()).unwrap();
        let page = |name| fs::read_to_string(output.join(name)).unwrap();
        assert!(page("zwerm.1").contains("zwerm\\-serve(1)"));
        let drain = page("zwerm-ctl-node-drain.1");
        for expected in [
            ".TH ZWERM-CTL-NODE-DRAIN 1",
            "\\-\\-permanent",
            "\\-\\-token\\-file",
            ".SH EXAMPLES\n.nf\nzwerm ctl",
        ] {
            assert!(drain.contains(expected), "{expected} is missing in {drain}");
        }
        assert!(!output.join("zwerm-help.1").exists());

        let error = run(&Arguments { output: output.join("zwerm.1") }, Cli::command()).unwrap_err();
        assert!(error.to_string().starts_with("failed to write manual pages to "), "{error}");
    }
}
