//! Compares the behavior of the current binary with that of the last two releases.
//!
//! The snapshot of the interfaces knows only their names. A test of behavior runs one scenario with each [`Binary`], and gives the
//! results to [`Expected::check`]. `./tests/run --full` builds the releases. Start at [`Binary::all`].

use std::fmt::Debug;
use std::path::PathBuf;
use std::{env, fs};

use anyhow::{Context as _, Result, ensure};

use crate::{Cluster, repository, zwerm_binary};

/// The releases, oldest first, each with the variable that holds the output of `tests/tools/previous-release` for it.
const RELEASES: [(&str, &str); 2] = [("0.4.0", "ZWERM_OLDER_RELEASE_BIN"), ("0.5.0", "ZWERM_RELEASE_BIN")];

/// A build of zwerm.
#[derive(Debug, Clone)]
pub struct Binary {
    /// The version of a release, or `current`.
    pub name: &'static str,
    /// The executable.
    pub path: PathBuf,
}

impl Binary {
    /// Returns the binary under test.
    ///
    /// # Errors
    /// Fails if it has not been built.
    pub fn current() -> Result<Self> {
        Ok(Self { name: "current", path: zwerm_binary()? })
    }

    /// Returns the binaries of 0.4.0 and 0.5.0, and the current one.
    ///
    /// # Errors
    /// Fails if one has not been built.
    pub fn all() -> Result<[Self; 3]> {
        let [older, previous] = RELEASES.map(|(name, variable)| {
            let path = env::var_os(variable).map(PathBuf::from);
            let path = path.with_context(|| format!("{variable} is not set; use ./tests/run --full"))?;
            anyhow::Ok(Self { name, path })
        });
        Ok([older?, previous?, Self::current()?])
    }

    /// Starts one node of this binary with these settings.
    ///
    /// # Errors
    /// Fails if the node does not become ready.
    pub async fn start(&self, settings: &[&str]) -> Result<Cluster> {
        let mut cluster = Cluster::configure(1, settings)?;
        cluster.node_mut(1).set_binary(&self.path);
        cluster.run().await?;
        Ok(cluster)
    }
}

/// The results of one scenario with each binary.
#[derive(Debug, Clone, Copy)]
pub enum Expected<T> {
    /// All binaries agree.
    Same(T),
    /// A release had a wrong result, or the two releases differ.
    Changed {
        /// The results of 0.4.0, 0.5.0 and the current binary.
        results: [T; 3],
        /// Words of the passage of `docs/operations/upgrades.md` that tells users about it.
        documented_as: &'static str,
    },
}

impl<T: Debug> Expected<T> {
    /// Checks the result of a scenario with one binary, and that the manual lists a change.
    ///
    /// # Errors
    /// Fails if the result is another one, or the change is not documented.
    pub fn check<R: Debug + PartialEq<T>>(&self, scenario: &str, binary: &Binary, result: &R) -> Result<()> {
        let expected = match self {
            Self::Same(expected) => expected,
            Self::Changed { results, documented_as } => {
                let manual = fs::read_to_string(repository().join("docs/operations/upgrades.md"))?;
                let manual = manual.split_whitespace().collect::<Vec<_>>().join(" ");
                ensure!(manual.contains(documented_as), "{scenario}: upgrades.md lacks {documented_as:?}");
                &results[RELEASES.iter().position(|(name, _)| *name == binary.name).unwrap_or(RELEASES.len())]
            }
        };
        ensure!(
            result == expected,
            "{scenario}, {} binary: expected {expected:?}, got {result:?}",
            binary.name
        );
        Ok(())
    }
}
