//! Command-line options and output handling shared by the benchmarks.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde_json::{Value, json};
use zwerm_harness::{BenchEnvironment, GeneratedSection, build_zwerm};

/// Options shared by the benchmarks.
#[derive(Debug, Args)]
pub struct Options {
    /// Run only measurements whose name contains this text; may be repeated [default: all]
    #[arg(long, value_name = "WORDS")]
    pub only: Vec<String>,
    /// Write the tables into this document, between their markers
    #[arg(long, value_name = "FILE")]
    pub document: Option<PathBuf>,
    /// Write every single report into this file
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Smoke test: one round with tiny workloads, comparing only with mosquitto; the results are not meaningful
    #[arg(long, conflicts_with = "document")]
    pub quick: bool,
    /// Use the existing zwerm binary instead of building it
    #[arg(long)]
    pub no_build: bool,
}

/// Returns whether the values of `--only` select the measurement with this name.
#[must_use]
pub fn is_selected(only: &[String], name: &str) -> bool {
    only.is_empty() || only.iter().any(|text| name.contains(text))
}

impl Options {
    /// Builds zwerm and raises the open file limit.
    ///
    /// # Errors
    ///
    /// Fails if the build fails, the limit cannot be raised, or a development build would write a document.
    pub fn prepare(&self) -> Result<()> {
        ensure!(
            self.document.is_none() || !cfg!(debug_assertions),
            "--document needs an optimized build: use `cargo run --release`"
        );
        if !self.no_build {
            build_zwerm()?;
        }
        zwerm_bench::raise_open_files()
    }

    /// Prints the results and writes them to the requested files.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be written or the document has no markers.
    pub fn write_results(
        &self,
        environment: &BenchEnvironment,
        reports: &[Value],
        marks: &GeneratedSection,
        text: &str,
    ) -> Result<()> {
        if let Some(path) = &self.json {
            let all = json!({ "surroundings": environment, "reports": reports });
            fs::write(path, serde_json::to_vec_pretty(&all)?)
                .with_context(|| format!("writing {}", path.display()))?;
        }
        println!("{text}");
        if let Some(path) = &self.document {
            marks.update(path, text)?;
        }
        Ok(())
    }
}
