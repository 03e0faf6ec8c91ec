//! Locates the binary under test and the tools that the tests use.
//!
//! `tests/tools/prepare` installs the tools in these locations.

use std::env;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

/// Returns the root directory of the repository.
#[must_use]
pub fn repository() -> PathBuf {
    let mut path = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    for _ in Path::new("tests/support/harness") {
        path.pop();
    }
    path
}

/// Returns the path of the `zwerm` binary: `ZWERM_BIN`, or the one that Cargo built with this test
/// (`target/PROFILE/zwerm`).
///
/// # Errors
/// Fails if there is none.
pub fn zwerm_binary() -> Result<PathBuf> {
    if let Some(value) = env::var_os("ZWERM_BIN") {
        let path = PathBuf::from(value);
        ensure!(path.is_file(), "ZWERM_BIN is set to {}, which is not a file", path.display());
        return Ok(path);
    }
    // Cargo sets this only for the tests of the binary's own package.
    if let Some(path) = env::var_os("CARGO_BIN_EXE_zwerm") {
        return Ok(path.into());
    }
    let test = env::current_exe().context("failed to locate the test executable")?;
    let found =
        profile_dir(&test).or(test.parent()).map(|dir| dir.join("zwerm")).filter(|path| path.is_file());
    found.with_context(|| {
        format!(
            "no zwerm binary found near {}: build it with the same profile, or set ZWERM_BIN",
            test.display()
        )
    })
}

/// Returns the binary of the previous release: `ZWERM_RELEASE_BIN`, which `./tests/run --full` sets to the output of
/// `tests/tools/previous-release`.
///
/// # Errors
/// Fails if the variable is not set.
pub fn previous_release() -> Result<PathBuf> {
    let path = env::var_os("ZWERM_RELEASE_BIN").map(PathBuf::from);
    path.context("ZWERM_RELEASE_BIN is not set; use ./tests/run --full")
}

/// Returns the directory `target/PROFILE` that an executable is in, at any depth.
pub(crate) fn profile_dir(program: &Path) -> Option<&Path> {
    program.ancestors().find(|dir| dir.join(".cargo-lock").is_file())
}

/// Returns the directory of the third-party client programs.
#[must_use]
pub fn clients_dir() -> PathBuf {
    repository().join("tests/external/clients")
}

/// Returns the Python interpreter that has paho-mqtt and the data set.
///
/// # Errors
/// Fails if `tests/tools/prepare` was not run.
pub fn python() -> Result<PathBuf> {
    installed_python("venv")
}

/// Returns the Python interpreter that has the schemas for the files in `deploy/`.
///
/// # Errors
/// Fails if `tests/tools/prepare` was not run.
pub fn deploy_python() -> Result<PathBuf> {
    installed_python("deploy")
}

/// Returns the Python interpreter of an environment in `tests/.tools`.
///
/// # Errors
/// Fails if `tests/tools/prepare` was not run.
pub fn installed_python(environment: &str) -> Result<PathBuf> {
    let path = repository().join(format!("tests/.tools/{environment}/bin/python"));
    ensure!(path.exists(), "{} is missing: run ./tests/tools/prepare", path.display());
    Ok(path)
}

/// Returns the Node.js interpreter, after checking that MQTT.js is installed.
///
/// # Errors
/// Fails if `tests/tools/prepare` was not run.
pub fn node_js() -> Result<PathBuf> {
    let module = clients_dir().join("js/node_modules/mqtt");
    ensure!(module.is_dir(), "{} is missing: run ./tests/tools/prepare", module.display());
    Ok(PathBuf::from("node"))
}

/// Returns the root of Debian's `mosquitto` package: where `tests/tools/prepare` unpacked it, or the system.
///
/// # Errors
/// Fails if `tests/tools/prepare` was not run.
pub fn mosquitto_installation() -> Result<PathBuf> {
    let roots = [repository().join("tests/.tools/mosquitto"), PathBuf::from("/")];
    let root = roots.into_iter().find(|root| root.join("usr/sbin/mosquitto").is_file());
    root.context("the mosquitto broker is missing: run ./tests/tools/prepare")
}

/// Finds Chromium or Chrome under their usual names. Returns `None` if neither is installed.
#[must_use]
pub fn chromium() -> Option<PathBuf> {
    let names = ["chromium", "chromium-browser", "google-chrome"];
    let path = env::var_os("PATH").unwrap_or_default();
    let dirs: Vec<PathBuf> = env::split_paths(&path).collect();
    names.iter().flat_map(|name| dirs.iter().map(move |dir| dir.join(name))).find(|path| path.is_file())
}
