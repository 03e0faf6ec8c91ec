//! `zwerm passwd`: edits the users file that `auth.users_file` names.
//!
//! It replaces a user's lines with one line per SCRAM mechanism, and preserves all other lines. The `replace_file`
//! module writes the file. No node is contacted, because nodes reload the file when it changes. Start at [`run`].

use std::fs;
use std::io::{self, BufRead as _, IsTerminal as _, Write as _};
use std::path::PathBuf;

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use zwerm_credentials::{
    Credential, ITERATIONS, MAX_ITERATIONS, MIN_ITERATIONS, Mechanism, SALT_BYTES, Users, same_name, text,
};

use crate::replace_file::replace;

const EXAMPLES: &str = "\
Examples:
  zwerm passwd /etc/zwerm/users anna                   prompt for anna's password
  echo \"$SECRET\" | zwerm passwd /etc/zwerm/users pump  read it from standard input
  zwerm passwd /etc/zwerm/users anna -D                delete the user anna

A node whose auth.users_file names the file applies the change within seconds, and disconnects the clients that
logged in with a password that was changed or deleted.";

/// Arguments of `zwerm passwd`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Arguments {
    /// Path of the users file, which is created if it does not exist
    file: PathBuf,
    /// Name of the user
    name: String,
    /// Delete the user
    #[arg(short = 'D', long, conflicts_with = "iterations")]
    delete: bool,
    /// Number of hash iterations; more iterations slow down both brute-force attacks and logins
    #[arg(long, default_value_t = ITERATIONS,
        value_parser = clap::value_parser!(u32).range(i64::from(MIN_ITERATIONS)..=i64::from(MAX_ITERATIONS)))]
    iterations: u32,
}

/// Adds, changes or deletes a user in the file.
///
/// # Errors
/// Fails if the file is invalid or cannot be written, the name or password is invalid, or the user to delete does not
/// exist.
pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let Arguments { file, name, .. } = arguments;
    let old = match fs::read(file) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(error) => return Err(error).with_context(|| format!("cannot read {}", file.display())),
    };
    Users::read(&old).with_context(|| format!("invalid users file {}", file.display()))?;
    let old = text::read(&old).unwrap_or_default();
    let is_users_line = |line: &&str| line.split_once(':').is_some_and(|(of, _)| same_name(of.trim(), name));
    let mut lines: Vec<String> =
        text::lines(&old).filter(|line| !is_users_line(line)).map(str::to_owned).collect();
    if arguments.delete {
        ensure!(lines.len() < text::lines(&old).count(), "{} has no user {name}", file.display());
    } else {
        for credential in credentials(name, arguments.iterations)? {
            lines.push(
                zwerm_credentials::line(name, &credential)
                    .with_context(|| format!("invalid user name {name:?}"))?,
            );
        }
    }
    let new = lines.iter().map(|line| format!("{line}\n")).collect::<String>();
    replace(file, new.as_bytes()).with_context(|| format!("cannot write {}", file.display()))?;
    let done = if arguments.delete { "was deleted from" } else { "was saved to" };
    Ok(writeln!(io::stdout(), "{name} {done} {}", file.display())?)
}

/// Reads a user's password and derives a salted credential for each mechanism.
///
/// # Errors
/// Fails if the password cannot be read or is invalid.
pub(crate) fn credentials(name: &str, iterations: u32) -> anyhow::Result<Vec<Credential>> {
    let password = password(name)?;
    let derived = Mechanism::ALL.into_iter().map(|mechanism| {
        let salt: [u8; SALT_BYTES] = rand::random();
        Ok(Credential::derive(mechanism, &password, &salt, iterations)?)
    });
    derived.collect()
}

/// Prompts for the password twice on a terminal. Otherwise reads the first line of standard input.
fn password(name: &str) -> anyhow::Result<String> {
    if !io::stdin().is_terminal() {
        let mut line = String::new();
        io::stdin().lock().read_line(&mut line).context("cannot read the password from standard input")?;
        return Ok(line.trim_end_matches(['\r', '\n']).to_owned());
    }
    let first = rpassword::prompt_password(format!("Password for {name}: "))?;
    if rpassword::prompt_password("Repeat the password: ")? != first {
        bail!("the passwords do not match; nothing was changed");
    }
    Ok(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_deleted_and_the_others_stay_as_they_are() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("users");
        let line = |name, password| {
            let credential =
                Credential::derive(Mechanism::Sha256, password, b"salt", MIN_ITERATIONS).unwrap();
            format!("{name}:{credential}\n")
        };
        let anna = line("anna", "a");
        let ben = line("ben", "b");
        fs::write(&file, format!("# people\n{anna}{ben}")).unwrap();
        let delete = |name: &str| {
            run(&Arguments { file: file.clone(), name: name.into(), delete: true, iterations: ITERATIONS })
        };
        delete("anna").unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), format!("# people\n{ben}"));
        let error = delete("anna").unwrap_err().to_string();
        assert!(error.ends_with("has no user anna"), "{error}");
        // Some Windows editors save a byte-order mark and CRLF line endings.
        fs::write(&file, format!("\u{feff}{anna}{ben}").replace('\n', "\r\n")).unwrap();
        delete("anna").unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), ben);
        fs::write(&file, "anna\n").unwrap();
        let error = format!("{:#}", delete("anna").unwrap_err());
        assert!(error.starts_with(&format!("invalid users file {}: line 1", file.display())), "{error}");
    }
}
