//! The import report, which lists each line of the old files that behaves differently in zwerm or is not imported.
//!
//! Start at [`Report::note`].

use std::fmt::{self, Write as _};
use std::path::Path;
use std::sync::Arc;

use thiserror::Error;

/// A location in an input file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Location {
    pub(super) file: Arc<Path>,
    /// The line, counted from 1, or 0 for the whole file.
    pub(super) line: usize,
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, line } = self;
        if *line == 0 { write!(f, "{}", file.display()) } else { write!(f, "{}:{line}", file.display()) }
    }
}

/// An import error and its location.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{location}: {problem}")]
pub(super) struct ImportError {
    pub(super) location: Location,
    pub(super) problem: String,
}

impl Location {
    /// Returns the location of a whole file.
    pub(super) fn from_file(file: &Path) -> Self {
        Self { file: file.into(), line: 0 }
    }

    pub(super) fn error(&self, problem: impl Into<String>) -> ImportError {
        ImportError { location: self.clone(), problem: problem.into() }
    }
}

/// The severity of a note.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    /// The import has restricted access because it could not determine what the old broker allowed, or has left access
    /// open.
    Access,
    /// An action or decision is needed before clients connect.
    Attention,
    /// The feature works, but differently.
    Differs,
    /// The setting has no equivalent and needs none.
    Ignored,
}

impl Severity {
    const ALL: [(Self, &'static str); 4] = [
        (Self::Access, "ACCESS CONTROL: READ THIS FIRST"),
        (Self::Attention, "REVIEW BEFORE CLIENTS CONNECT"),
        (Self::Differs, "BEHAVES DIFFERENTLY IN ZWERM"),
        (Self::Ignored, "NOT APPLICABLE; NO ACTION REQUIRED"),
    ];
}

#[derive(Debug)]
struct Note {
    severity: Severity,
    location: Location,
    quote: String,
    explanation: String,
}

/// The notes of one import.
#[derive(Debug, Default)]
pub(super) struct Report {
    notes: Vec<Note>,
}

impl Report {
    /// Adds a note. `quote` quotes the input without secrets, and `explanation` explains the consequence.
    pub(super) fn note(
        &mut self,
        severity: Severity,
        location: &Location,
        quote: impl Into<String>,
        explanation: impl Into<String>,
    ) {
        let quote = quote.into();
        let explanation = explanation.into();
        self.notes.push(Note { severity, location: location.clone(), quote, explanation });
    }

    /// Adds the notes of another report, with their locations translated.
    pub(super) fn extend(&mut self, other: Self, translate: impl Fn(&Location) -> Location) {
        self.notes
            .extend(other.notes.into_iter().map(|note| Note { location: translate(&note.location), ..note }));
    }

    /// Returns the number of notes that require action.
    pub(super) fn action_count(&self) -> usize {
        self.notes.iter().filter(|note| note.severity <= Severity::Attention).count()
    }

    /// Formats the report, most severe notes first. Adjacent notes with the same explanation are grouped.
    pub(super) fn to_text(&self, of: &Path) -> String {
        let mut text = format!("Import report for {}\n", of.display());
        if self.notes.is_empty() {
            text.push_str("\nAll settings behave the same in zwerm.\n");
        }
        text + &self.sections(&Severity::ALL)
    }

    /// Returns the section about access control, for the terminal. It is empty if there are no such notes.
    pub(super) fn access_section(&self) -> String {
        let section = self.sections(&Severity::ALL[..1]);
        if section.is_empty() { section } else { format!("{}\n", section.trim_start()) }
    }

    fn sections(&self, titles: &[(Severity, &str)]) -> String {
        let mut text = String::new();
        let mut sorted: Vec<_> = self.notes.iter().collect();
        sorted.sort_by_key(|note| (&note.location.file, note.location.line));
        for (severity, title) in titles {
            let mut notes = sorted.iter().filter(|note| note.severity == *severity).peekable();
            if notes.peek().is_some() {
                text.push_str(&format!("\n{title}\n"));
            }
            while let Some(Note { location, quote, explanation, .. }) = notes.next() {
                // Writing to a `String` cannot fail.
                let _ = write!(text, "\n{location}{}{quote}", if quote.is_empty() { "" } else { "  " });
                if notes.peek().is_none_or(|next| next.explanation != *explanation) {
                    let _ = write!(text, "\n    {}\n", explanation.replace('\n', "\n    "));
                }
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_are_ordered_by_severity_and_grouped() {
        let at = |line| Location { file: Path::new("m.conf").into(), line };
        let mut report = Report::default();
        assert!(report.to_text(Path::new("m.conf")).contains("behave the same in zwerm"));
        report.note(Severity::Ignored, &at(1), "user mosquitto", "systemd has it");
        report.note(Severity::Attention, &at(7), "connection a", "no bridges");
        report.note(Severity::Attention, &at(8), "address b", "no bridges");
        report.note(Severity::Attention, &at(0), "", "empty");
        let expected = "Import report for m.conf

REVIEW BEFORE CLIENTS CONNECT

m.conf
    empty

m.conf:7  connection a
m.conf:8  address b
    no bridges

NOT APPLICABLE; NO ACTION REQUIRED

m.conf:1  user mosquitto
    systemd has it
";
        assert_eq!(report.to_text(Path::new("m.conf")), expected);
        assert_eq!(report.action_count(), 3);
    }
}
