//! Generates docs/reference/cli.md from the clap definitions, and tests that the page is up to date.

use std::fs;

use clap::builder::StyledStr;
use clap::{Arg, ArgAction, Command, CommandFactory as _};

use super::Cli;

/// Options that several commands share, and that the page describes only once.
struct OptionSet {
    title: &'static str,
    scope: &'static str,
    /// The set consists of the options that both of these commands have, and that no earlier set gives them.
    defined_by: [&'static str; 2],
    /// The commands whose names start like this omit the set.
    prefixes: &'static [&'static str],
}

const OPTION_SETS: [OptionSet; 5] = [
    OptionSet {
        title: "Common options",
        scope: "Every `zwerm ctl` command accepts these options, unless its section says otherwise.",
        defined_by: ["zwerm ctl node list", "zwerm ctl user list"],
        prefixes: &["zwerm ctl "],
    },
    OptionSet {
        title: "Connection options",
        scope: "`zwerm pub` and `zwerm sub` accept these options.",
        defined_by: ["zwerm pub", "zwerm sub"],
        prefixes: &["zwerm pub", "zwerm sub"],
    },
    OptionSet {
        title: "Client filters",
        scope: "These options select the clients of `zwerm ctl client list`, `kick` and `delete`.",
        defined_by: ["zwerm ctl client list", "zwerm ctl client kick"],
        prefixes: &["zwerm ctl client list", "zwerm ctl client kick", "zwerm ctl client delete"],
    },
    OptionSet {
        title: "Trace options",
        scope: "The `zwerm ctl trace` commands accept these options.",
        defined_by: ["zwerm ctl trace client", "zwerm ctl trace topic"],
        prefixes: &["zwerm ctl trace client", "zwerm ctl trace topic", "zwerm ctl trace address"],
    },
    OptionSet {
        title: "Load options",
        scope: "`zwerm bench pub-sub`, `fan-out`, `fan-in` and `shared` accept these options.",
        defined_by: ["zwerm bench fan-out", "zwerm bench fan-in"],
        prefixes: &["zwerm bench pub-sub", "zwerm bench fan-out", "zwerm bench fan-in", "zwerm bench shared"],
    },
];

impl OptionSet {
    fn rows<'a>(&self, sections: &'a [Section<'_>]) -> Vec<&'a Row> {
        let [first, second] = self
            .defined_by
            .map(|name| sections.iter().find(|section| full_name(section.command) == name).unwrap());
        let earlier = OPTION_SETS.iter().take_while(|set| set.title != self.title);
        let covered: Vec<_> = earlier
            .filter(|set| set.applies_to(self.defined_by[0]))
            .flat_map(|set| set.rows(sections))
            .collect();
        first.rows.iter().filter(|row| second.rows.contains(row) && !covered.contains(row)).collect()
    }

    fn applies_to(&self, command: &str) -> bool {
        self.prefixes.iter().any(|prefix| command.starts_with(prefix))
    }
}

const INTRODUCTION: &str = "\
<!-- Generated from the command definitions and checked by a test. Do not edit this page. To regenerate it, run:
     ZWERM_BLESS=1 cargo test --workspace reference -->

# Command-line (CLI) reference

This page lists every command and option. `zwerm help COMMAND` prints the same information.

The exit code is 0 on success, 1 on failure and 2 for invalid usage. A command that answers a yes-or-no question, such as
`zwerm ctl acl test`, states its exit codes in its section.
";

/// The documentation of an option or a positional argument.
#[derive(Clone, PartialEq, Eq)]
struct Row {
    syntax: String,
    description: String,
}

impl Row {
    fn new(argument: &Arg) -> Self {
        let help = argument.get_long_help().or(argument.get_help()).map(ToString::to_string);
        let mut sentences = vec![escape(help.unwrap_or_default().trim_end_matches('.'))];
        if argument.get_action().takes_values() {
            sentences.extend(values(argument));
        }
        sentences
            .extend(argument.get_env().map(|name| format!("Environment variable: `{}`", name.display())));
        sentences.retain(|sentence| !sentence.is_empty());
        let short = argument.get_short().filter(|_| argument.get_long().is_some());
        let short = short.map(|letter| format!("`-{letter}`, ")).unwrap_or_default();
        Self { syntax: format!("{short}`{argument}`"), description: sentences.join(". ") + "." }
    }
}

/// Describes the possible values and the default of an argument.
fn values(argument: &Arg) -> Vec<String> {
    let mut sentences = Vec::new();
    let mut choices = Vec::new();
    for choice in argument.get_possible_values().iter().filter(|choice| !choice.is_hide_set()) {
        let help = choice.get_help().map(|help| format!(" ({})", escape(&help.to_string())));
        choices.push(format!("`{}`{}", choice.get_name(), help.unwrap_or_default()));
    }
    if !choices.is_empty() && !argument.is_hide_possible_values_set() {
        sentences.push(format!("Values: {}", choices.join(", ")));
    }
    let defaults: Vec<_> =
        argument.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
    if !defaults.is_empty() && !argument.is_hide_default_value_set() {
        sentences.push(format!("Default: `{}`", defaults.join(",")));
    }
    sentences
}

/// Converts help text to one line of Markdown, and keeps its code spans.
fn escape(help: &str) -> String {
    let line = help.split_whitespace().collect::<Vec<_>>().join(" ");
    let part = |(index, part): (usize, &str)| match index % 2 {
        0 => part.replace('<', "\\<").replace('*', "\\*").replace('$', "\\$"),
        _ => part.to_owned(),
    };
    line.split('`').enumerate().map(part).collect::<Vec<_>>().join("`")
}

fn table(rows: &[&Row]) -> String {
    let line = |row: &&Row| {
        format!("| {} | {} |\n", row.syntax.replace('|', "\\|"), row.description.replace('|', "\\|"))
    };
    format!("\n| Argument | Description |\n|---|---|\n{}", rows.iter().map(line).collect::<String>())
}

/// A command with the arguments that it does not inherit.
struct Section<'a> {
    command: &'a Command,
    rows: Vec<Row>,
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| command.get_name() != "help" && !command.is_hide_set())
}

/// Returns the name of a command with those of its parents, such as `zwerm ctl node`.
fn full_name(command: &Command) -> &str {
    command.get_bin_name().unwrap_or(command.get_name())
}

/// Returns the sections of a command and of all commands below it, in the order of the help.
fn sections<'a>(command: &'a Command, parent: Option<&Command>) -> Vec<Section<'a>> {
    let inherited: Vec<_> = parent
        .into_iter()
        .flat_map(Command::get_arguments)
        .filter(|argument| argument.is_global_set())
        .collect();
    let mut arguments: Vec<_> = command.get_arguments().filter(|argument| !argument.is_hide_set()).collect();
    arguments.retain(|argument| {
        !inherited.contains(argument) && !matches!(argument.get_action(), ArgAction::Help)
    });
    arguments.sort_by_key(|argument| !argument.is_positional());
    let mut all = vec![Section { command, rows: arguments.into_iter().map(Row::new).collect() }];
    all.extend(subcommands(command).flat_map(|child| sections(child, Some(command))));
    all
}

impl Section<'_> {
    fn render(&self, sections: &[Section<'_>]) -> String {
        let command = self.command;
        let name = full_name(self.command);
        let level = "#".repeat(name.split(' ').count().max(2));
        let about = command.get_long_about().or(command.get_about()).map(ToString::to_string);
        let about = escape(about.unwrap_or_default().trim_end_matches('.'));
        let usage = command.clone().render_usage().to_string();
        let mut text = format!("\n{level} `{name}`\n\n{about}.\n\n```text\n{usage}\n```\n");
        let link =
            |child: &Command| format!("[`{}`](#{})", child.get_name(), full_name(child).replace(' ', "-"));
        let links: Vec<_> = subcommands(command).map(link).collect();
        if !links.is_empty() {
            text += &format!("\nCommands: {}.\n", links.join(", "));
        }
        let mut own: Vec<_> = self.rows.iter().collect();
        for set in OPTION_SETS.iter().filter(|set| set.applies_to(name)) {
            let shared = set.rows(sections);
            let title = set.title.to_lowercase();
            let link = format!("[{title}](#{})", title.replace(' ', "-"));
            if shared.iter().all(|row| own.contains(row)) {
                own.retain(|row| !shared.contains(row));
                if set.prefixes.contains(&name) {
                    text += &format!("\nThis command also accepts the {link}.\n");
                }
            } else if links.is_empty() {
                text += &format!("\nOf the {link}, this command accepts only those that are listed here.\n");
            }
        }
        if !own.is_empty() {
            text += &table(&own);
        }
        if !links.is_empty() && command.get_arguments().any(Arg::is_global_set) {
            text += "\nThese options also apply to each of the commands.\n";
        }
        // Commands that share their examples show them only in the first section.
        let first = sections.iter().find(|section| examples(section.command) == examples(command)).unwrap();
        if full_name(first.command) == name
            && let Some(examples) = examples(command)
        {
            text += &format!("\n```text\n{examples}\n```\n");
        }
        text
    }
}

fn examples(command: &Command) -> Option<&StyledStr> {
    command.get_after_long_help().or(command.get_after_help())
}

fn page() -> String {
    let mut root = Cli::command();
    root.build();
    let sections = sections(&root, None);
    let mut page = INTRODUCTION.to_owned();
    for set in &OPTION_SETS {
        page += &format!("\n## {}\n\n{}\n{}", set.title, set.scope, table(&set.rows(&sections)));
    }
    page.extend(sections.iter().map(|section| section.render(&sections)));
    page
}

#[test]
fn shared_options_and_examples_appear_once() {
    let page = page();
    let ctl = page.split("\n## ").find(|part| part.starts_with("`zwerm ctl`")).unwrap();
    assert!(!ctl.contains("`--http <URL>`"));
    for text in ["`--will-topic <TOPIC>`", "`--min-queued <N>`", "zwerm ctl user passwd anna"] {
        assert_eq!(page.matches(text).count(), 1, "{text}");
    }
}

#[test]
fn the_cli_reference_is_up_to_date() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/cli.md");
    let page = page();
    if std::env::var_os("ZWERM_BLESS").is_some() {
        fs::write(path, &page).unwrap();
    }
    assert!(
        fs::read_to_string(path).is_ok_and(|document| document == page),
        "docs/reference/cli.md is stale; run: ZWERM_BLESS=1 cargo test --workspace reference"
    );
}
