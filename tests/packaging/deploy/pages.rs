//! Checks that the links, heading anchors and repository paths in the documentation exist.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

/// Text in backticks is checked as a path if it starts with one of these directories.
const SOURCE_DIRS: [&str; 7] = [".ci/", "benches/", "crates/", "deploy/", "docs/", "proto/", "tests/"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Returns the Markdown files in a directory.
fn pages_in(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut pages = Vec::new();
    for entry in fs::read_dir(directory)? {
        pages.push(entry?.path());
    }
    pages.retain(|page| page.extension().is_some_and(|kind| kind == "md"));
    Ok(pages)
}

/// Returns the pages in all directories below a directory.
fn pages_below(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut pages = Vec::new();
    for entry in fs::read_dir(directory)? {
        let section = entry?.path();
        if section.is_dir() {
            pages.extend(pages_in(&section)?);
            pages.extend(pages_below(&section)?);
        }
    }
    Ok(pages)
}

/// Returns the pages in the sections of the manual, which are the directories in `docs/`.
fn manual() -> Result<Vec<PathBuf>> {
    pages_below(&root().join("docs"))
}

/// Returns all pages: the manual, its index, and those at the top of the repository and in `deploy/`.
fn pages() -> Result<Vec<PathBuf>> {
    let mut pages = manual()?;
    for directory in ["", "docs", "deploy"] {
        pages.extend(pages_in(&root().join(directory))?);
    }
    Ok(pages)
}

/// Returns the text of a page without its code blocks.
fn prose(page: &Path) -> Result<String> {
    let text = fs::read_to_string(page).with_context(|| format!("reading {}", page.display()))?;
    Ok(text.split("```").step_by(2).collect())
}

/// Returns the anchor that GitHub generates for a heading.
fn anchor(heading: &str) -> String {
    let allowed =
        heading.trim().chars().filter(|character| character.is_alphanumeric() || " -_".contains(*character));
    allowed.collect::<String>().to_lowercase().replace(' ', "-")
}

fn anchors(page: &Path) -> Result<BTreeSet<String>> {
    let text = prose(page)?;
    let headings = text.lines().filter(|line| line.starts_with('#'));
    Ok(headings.map(|line| anchor(line.trim_start_matches('#'))).collect())
}

/// Returns whether a path exists, relative to the repository root or to any crate.
fn file_exists(name: &str) -> Result<bool> {
    let mut bases = vec![root()];
    for entry in fs::read_dir(root().join("crates"))? {
        bases.push(entry?.path());
    }
    Ok(bases.iter().any(|base| base.join(name).exists()))
}

/// Returns the text between each `open` and the next `close`.
fn between<'a>(text: &'a str, open: &'a str, close: char) -> impl Iterator<Item = &'a str> {
    text.split(open).skip(1).filter_map(move |rest| rest.split_once(close).map(|(inner, _)| inner))
}

/// Returns an error message if a link in `page` is broken.
fn link_error(page: &Path, link: &str) -> Result<Option<String>> {
    if link.contains("://") {
        return Ok(None);
    }
    let (file, heading) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
    if !target.exists() {
        return Ok(Some(format!("{}: no file {file}", page.display())));
    }
    let has_heading = heading.is_empty() || anchors(&target)?.contains(heading);
    Ok((!has_heading).then(|| format!("{}: {} has no heading #{heading}", page.display(), target.display())))
}

#[test]
fn links_and_file_paths_in_the_documentation_exist() -> Result<()> {
    let mut errors = Vec::new();
    for page in pages()? {
        let text = prose(&page)?;
        for link in between(&text, "](", ')') {
            errors.extend(link_error(&page, link)?);
        }
        for name in text.split('`').skip(1).step_by(2) {
            let is_path = SOURCE_DIRS.iter().any(|dir| name.starts_with(dir))
                && !name.contains(|character: char| " *{<".contains(character));
            if is_path && !file_exists(name)? {
                errors.push(format!("{}: no file {name}", page.display()));
            }
        }
    }
    ensure!(errors.is_empty(), "{}", errors.join("\n"));
    Ok(())
}

#[test]
fn the_index_lists_every_page() -> Result<()> {
    let docs = root().join("docs");
    let index = fs::read_to_string(docs.join("README.md"))?;
    for page in manual()? {
        let name = page.strip_prefix(&docs)?.display();
        ensure!(index.contains(&format!("({name})")), "docs/README.md does not list {name}");
    }
    Ok(())
}

#[test]
fn the_readme_names_the_test_command() -> Result<()> {
    let readme = fs::read_to_string(root().join("README.md"))?;
    ensure!(readme.contains("\n./tests/run"), "the README does not mention ./tests/run");
    Ok(())
}

#[test]
fn anchors_match_those_of_github() {
    for (heading, expected) in [
        (" How costs grow", "how-costs-grow"),
        (" `[[listener]]`", "listener"),
        (" Empty a node: drain", "empty-a-node-drain"),
        (" $SYS", "sys"),
    ] {
        assert_eq!(anchor(heading), expected);
    }
}
