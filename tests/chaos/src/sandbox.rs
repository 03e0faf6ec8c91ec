//! The namespaces of a run. The process re-executes itself through `unshare` with private network, mount and PID
//! namespaces.
//!
//! Everything that a run creates (network links, mounts and processes) belongs to these namespaces, so the kernel
//! removes it when the run ends, even if it is killed. The host is not affected, and names cannot clash with another
//! run. Start at `enter`.

use std::env;
use std::io::ErrorKind;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

/// The environment variable that is set for the process inside the namespaces.
const INSIDE_VAR: &str = "ZWERM_CHAOS_INSIDE";
/// Its value if the process needed a user namespace, and so lacks root privileges on the host.
const UNPRIVILEGED: &str = "unprivileged";

/// The programs needed to create networks and namespaces (Debian packages iproute2, util-linux and mount).
const TOOLS: [&str; 4] = ["unshare", "nsenter", "ip", "mount"];

/// Creates network, mount and PID namespaces. When `unshare` dies, everything inside is killed.
const FLAGS: [&str; 6] = ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"];
/// Adds a user namespace, which is needed without root privileges.
const USER_FLAGS: [&str; 2] = ["--user", "--map-root-user"];

/// Returns whether this is the original process, outside the namespaces.
pub(crate) fn is_outside() -> bool {
    env::var_os(INSIDE_VAR).is_none()
}

/// Returns whether this process is inside a user namespace that the run has created.
pub(crate) fn is_unprivileged() -> bool {
    env::var_os(INSIDE_VAR).is_some_and(|value| value == UNPRIVILEGED)
}

/// Re-executes the process in its own namespaces. Returns `None` inside them, or else the prerequisite that the host lacks.
///
/// # Errors
/// The executable cannot be located, or `unshare` cannot be run.
pub(crate) fn enter() -> Result<Option<String>> {
    if !is_outside() {
        return Ok(None);
    }
    if let Some(missing) = missing_program(&TOOLS) {
        return Ok(Some(missing));
    }
    let mut errors = Vec::new();
    for (user, privileges) in [(&[][..], "root"), (&USER_FLAGS[..], UNPRIVILEGED)] {
        // The probe runs none of this program's code, so that a bug here cannot pass for a missing prerequisite.
        let output = unshare(user).arg("true").output().context("failed to run unshare")?;
        if output.status.success() {
            let program = env::current_exe().context("failed to locate the current executable")?;
            let error =
                unshare(user).arg(program).args(env::args_os().skip(1)).env(INSIDE_VAR, privileges).exec();
            return Err(error).context("failed to run unshare");
        }
        let stderr = String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ");
        errors.push(if user.is_empty() { stderr } else { format!("with a user namespace: {stderr}") });
    }
    Ok(Some(format!("this host does not permit namespaces: {}", errors.join("; "))))
}

fn unshare(user: &[&str]) -> Command {
    let mut command = Command::new("unshare");
    command.args(user).args(FLAGS).arg("--");
    command
}

/// Describes the first of these programs that is not installed, if any.
pub(crate) fn missing_program(programs: &[&str]) -> Option<String> {
    let missing = programs.iter().find(|program| {
        let mut command = Command::new(program);
        command.arg("--help").stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command.status().is_err_and(|error| error.kind() == ErrorKind::NotFound)
    });
    missing.map(|program| format!("the program `{program}` is not installed"))
}
