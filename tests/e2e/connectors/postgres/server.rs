//! Runs the PostgreSQL that `tests/tools/tool postgres` installs, on a loopback port.
//!
//! Start at [`Postgres::start`].

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::interval;
use zwerm_harness::{Certificates, PortBlock, Signal, repository, send_signal, until_ok};

use crate::connectors::harness::{CONNECTOR_DEADLINE, ConnectorCluster};

/// The password of the role `zwerm`, which starts without any privileges.
pub(crate) const PASSWORD: &str = "pg-s3cret-7f1d";
/// The user and group that run the server if the tests run as root, which PostgreSQL refuses.
const NOBODY: u32 = 65_534;
const ACCESS_RULES: &str = "host all postgres 127.0.0.1/32 trust
hostssl all zwerm 127.0.0.1/32 scram-sha-256
hostssl all +certified 127.0.0.1/32 trust clientcert=verify-ca
host sensors ingest 127.0.0.1/32 scram-sha-256
host devices broker 127.0.0.1/32 scram-sha-256
";

/// A server with its own data directory. Dropping it stops it.
pub(crate) struct Postgres {
    /// The directory of the programs.
    pub(crate) bin: PathBuf,
    pub(crate) certificates: Certificates,
    ports: PortBlock,
    server: Option<Child>,
    directory: TempDir,
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Returns a command that runs as a user whom PostgreSQL accepts.
pub(super) fn unprivileged(program: &Path, directory: &Path) -> std::process::Command {
    let mut command = std::process::Command::new(program);
    // GMT needs no time zone files, whose path is compiled in and may be unreadable.
    command.current_dir(directory).env_clear().env("TZ", "GMT").stdin(Stdio::null());
    if is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    command
}

pub(super) async fn output_of(command: &mut Command) -> Result<String> {
    let output =
        command.kill_on_drop(true).output().await.with_context(|| format!("starting {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.trim_end().to_owned())
}

/// Returns the directory of the programs. If the server's user cannot run them where they are, they are copied.
async fn programs(directory: &Path) -> Result<PathBuf> {
    let link = repository().join("tests/.tools/bin/postgres");
    let program = link.canonicalize().context("PostgreSQL is missing: run ./tests/tools/prepare")?;
    let bin = program.parent().context("no directory")?;
    if output_of(Command::from(unprivileged(&program, Path::new("/"))).arg("--version")).await.is_ok() {
        return Ok(bin.to_owned());
    }
    let prefix = bin.ancestors().find(|path| path.join("share").is_dir()).context("no share directory")?;
    ensure!(is_root() && prefix != Path::new("/usr"), "{} does not run", program.display());
    let copy = directory.join("installation");
    output_of(Command::new("cp").arg("-a").arg(prefix).arg(&copy)).await?;
    Ok(copy.join(bin.strip_prefix(prefix)?))
}

impl Postgres {
    pub(crate) async fn start() -> Result<Self> {
        // TMPDIR, like the repository, may be closed to other users.
        let parent = if is_root() { PathBuf::from("/tmp") } else { std::env::temp_dir() };
        let directory = TempDir::with_prefix_in("zwerm-postgres-", parent)?;
        let base = directory.path();
        let bin = programs(base).await?;
        let certificates = Certificates::generate_for(base, &["127.0.0.1"])?;
        fs::set_permissions(certificates.server().1, fs::Permissions::from_mode(0o600))?;
        fs::write(base.join("pg_hba.conf"), ACCESS_RULES)?;
        if is_root() {
            output_of(Command::new("chown").arg("-hR").arg(format!("{NOBODY}:{NOBODY}")).arg(base)).await?;
        }
        let mut initdb = Command::from(unprivileged(&bin.join("initdb"), base));
        output_of(initdb.args(["-D", "data", "-U", "postgres", "-E", "UTF8", "--no-locale", "--no-sync"]))
            .await?;
        let mut postgres = Self { bin, certificates, ports: PortBlock::reserve()?, server: None, directory };
        postgres.run().await?;
        postgres
            .sql(&format!("CREATE ROLE zwerm LOGIN PASSWORD '{PASSWORD}'; CREATE ROLE certified"))
            .await?;
        Ok(postgres)
    }

    /// Starts the server, and waits until it accepts queries.
    pub(crate) async fn run(&mut self) -> Result<()> {
        let base = self.directory.path();
        let (certificate, key) = self.certificates.server();
        let mut command = unprivileged(&self.bin.join("postgres"), base);
        command.args(["-D", "data", "-h", "127.0.0.1", "-k", "", "-p", &self.port().to_string()]);
        command.args(["--ssl=on", "--jit=off", "--log_min_error_statement=panic"]);
        let files = [
            ("ssl_cert_file", certificate),
            ("ssl_key_file", key),
            ("ssl_ca_file", self.certificates.ca()),
            ("hba_file", base.join("pg_hba.conf")),
        ];
        command.args(files.map(|(name, path)| format!("--{name}={}", path.display())));
        self.server = Some(command.stderr(File::create(base.join("log"))?).spawn()?);
        let log = || fs::read_to_string(base.join("log")).unwrap_or_default();
        self.wait_for("SELECT true").await.with_context(log)
    }

    /// Stops the server without a checkpoint, so that it has to recover as after a crash.
    pub(crate) fn crash(&mut self) -> Result<()> {
        if let Some(mut server) = self.server.take() {
            send_signal(server.id(), Signal::QUIT)?;
            server.wait()?;
        }
        Ok(())
    }

    pub(crate) fn port(&self) -> u16 {
        self.ports.port(0)
    }

    /// Returns a directory that the server's user can read.
    pub(crate) fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Returns a `psql` command for the superuser.
    pub(super) fn psql(&self) -> Command {
        let mut command = Command::new(self.bin.join("psql"));
        command
            .env_clear()
            .envs(self.environment())
            .args(["-XAtq", "-v", "ON_ERROR_STOP=1"])
            .kill_on_drop(true);
        command
    }

    /// Returns the variables with which `psql` connects as the superuser.
    pub(crate) fn environment(&self) -> [(&'static str, String); 5] {
        [
            ("PGHOST", "127.0.0.1".to_owned()),
            ("PGPORT", self.port().to_string()),
            ("PGUSER", "postgres".to_owned()),
            ("PGSSLMODE", "disable".to_owned()),
            ("PGCLIENTENCODING", "UTF8".to_owned()),
        ]
    }

    /// Runs SQL as the superuser. Returns one line for each row, with `|` between the columns.
    pub(crate) async fn sql(&self, sql: &str) -> Result<String> {
        output_of(self.psql().args(["-c", sql])).await
    }

    /// Waits until a query returns true.
    pub(super) async fn wait_for(&self, query: &str) -> Result<()> {
        // Each query starts two processes.
        let mut rate_limit = interval(Duration::from_millis(200));
        let is_true = async || {
            rate_limit.tick().await;
            let result = self.sql(query).await?;
            ensure!(result == "t", "the result is {result:?}");
            Ok(())
        };
        until_ok(query, CONNECTOR_DEADLINE, is_true).await.map(drop)
    }

    /// Writes the secret files `password` and `ca.pem`.
    pub(crate) fn write_secrets(&self, cluster: &ConnectorCluster) -> Result<()> {
        if !cluster.secrets_dir().join("password").exists() {
            cluster.write_secret("password", format!("{PASSWORD}\n"))?;
            cluster.write_secret("ca.pem", fs::read(self.certificates.ca())?)?;
        }
        Ok(())
    }

    /// Writes the secret files, and returns the start of a definition that uses them.
    pub(super) fn definition(&self, cluster: &ConnectorCluster, name: &str) -> Result<String> {
        self.write_secrets(cluster)?;
        Ok(format!(
            "[[connector]]\nname = '{name}'\ntype = 'postgres'\nfrom = ['{name}/#']\n\
             url = 'postgres://zwerm@127.0.0.1:{}/postgres'\npassword_file = 'password'\nca = 'ca.pem'\n",
            self.port()
        ))
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        if let Err(error) = self.crash() {
            eprintln!("failed to stop PostgreSQL: {error}");
        }
    }
}
