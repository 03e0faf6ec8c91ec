//! Updates the generated section of a document. A benchmark writes the text between two markers, and the rest is
//! written by hand.
//!
//! Start at [`GeneratedSection::update`].

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};

/// The markers of the generated section, each on its own line.
#[derive(Debug, Clone, Copy)]
pub struct GeneratedSection {
    /// The marker before the section.
    pub begin: &'static str,
    /// The marker after the section.
    pub end: &'static str,
}

impl GeneratedSection {
    /// Replaces the generated section of a file.
    ///
    /// # Errors
    /// Fails if the file does not exist or lacks either marker.
    pub fn update(&self, path: &Path, content: &str) -> Result<()> {
        let document = fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))?;
        let updated = self
            .replace(&document, content)
            .with_context(|| format!("{} lacks the markers of the generated section", path.display()))?;
        fs::write(path, updated).with_context(|| format!("writing {}", path.display()))
    }

    /// Returns the document with its generated section replaced, or `None` if it lacks either marker.
    #[must_use]
    pub fn replace(&self, document: &str, content: &str) -> Option<String> {
        let Self { begin, end } = self;
        let (before, rest) = document.split_once(begin)?;
        let (_, after) = rest.split_once(end)?;
        Some(format!("{before}{begin}{content}{end}{after}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_generated_section_is_replaced() {
        let section = GeneratedSection { begin: "<!-- begin -->\n", end: "<!-- end -->\n" };
        let document = "above\n<!-- begin -->\nold\n<!-- end -->\nbelow\n";
        let updated = section.replace(document, "new\n");
        assert_eq!(updated.as_deref(), Some("above\n<!-- begin -->\nnew\n<!-- end -->\nbelow\n"));
        assert_eq!(section.replace("above\n", "new\n"), None);
    }
}
