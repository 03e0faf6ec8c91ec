//! A directory of mosquitto files, served first by a real mosquitto and then by a node that has imported them.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use sha2::Sha512;
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::time::timeout;
use zwerm_harness::ctl::ctl_json;
use zwerm_harness::{Cluster, DEADLINE, PortBlock, mosquitto_installation, until, zwerm_binary};

/// The files of one broker. In their texts, `@DIR`, `@PORT0`, `@PORT1` and `@DYNSEC` are replaced with the directory, two ports and
/// the path of the dynamic security plugin.
#[derive(Debug)]
pub(crate) struct Setup {
    dir: TempDir,
    block: PortBlock,
}

impl Setup {
    pub(crate) fn new<N: AsRef<Path>, T: AsRef<str>>(files: &[(N, T)]) -> Result<Self> {
        let setup = Self { dir: tempfile::tempdir()?, block: PortBlock::reserve()? };
        let plugin = plugin()?;
        for (name, text) in files {
            let text = text.as_ref().replace("@DIR", &setup.dir.path().to_string_lossy());
            let text = text
                .replace("@PORT0", &setup.port(0).to_string())
                .replace("@PORT1", &setup.port(1).to_string());
            let mut text = text.replace("@DYNSEC", &plugin.to_string_lossy());
            if name.as_ref() == Path::new("mosquitto.conf") {
                // Started as root, mosquitto would switch to a user who cannot read the directory.
                text.push_str("\nuser root\nset_tcp_nodelay true\n");
            }
            let path = setup.dir.path().join(name);
            fs::create_dir_all(path.parent().context("the path has no parent directory")?)?;
            fs::write(path, text)?;
        }
        Ok(setup)
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn port(&self, index: u16) -> u16 {
        self.block.port(index)
    }

    /// Starts mosquitto and waits until it listens on the first `ports` ports.
    pub(crate) async fn mosquitto(&self, ports: u16) -> Result<Child> {
        let log = self.dir().join("mosquitto.log");
        let mut command = Command::new(mosquitto_installation()?.join("usr/sbin/mosquitto"));
        command.arg("-c").arg(self.dir().join("mosquitto.conf")).current_dir(self.dir()).kill_on_drop(true);
        let output = File::create(&log)?;
        let mut child = command.stdout(output.try_clone()?).stderr(output).spawn()?;
        let listens = |index| TcpStream::connect((Ipv4Addr::LOCALHOST, self.port(index))).is_ok();
        let (is_up, _) = until("the start of mosquitto", DEADLINE, async || match child.try_wait() {
            Ok(None) => (0..ports).all(listens).then_some(true),
            _ => Some(false),
        })
        .await?;
        ensure!(is_up, "mosquitto did not start:\n{}", fs::read_to_string(log)?);
        Ok(child)
    }

    /// Imports the files into `new`, and returns the report.
    pub(crate) async fn import(&self, flags: &[&str]) -> Result<String> {
        self.zwerm(&[&["import", "mosquitto", "mosquitto.conf", "--out", "new", "--force"], flags].concat())
            .await?;
        self.imported("report.txt")
    }

    /// Runs zwerm in the directory.
    pub(crate) async fn zwerm(&self, arguments: &[&str]) -> Result<()> {
        let output = Command::new(zwerm_binary()?).args(arguments).current_dir(self.dir()).output().await?;
        ensure!(output.status.success(), "{arguments:?} failed: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    pub(crate) fn address(&self, index: u16) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.port(index)).into()
    }

    /// Publishes one message with mosquitto_pub, and returns `accepted`, `denied`, or `rejected` if it could not connect.
    pub(crate) async fn publish(&self, index: u16, topic: &str, flags: &[&str]) -> Result<&'static str> {
        let mut command = Command::new("mosquitto_pub");
        command.args([
            "-h",
            "127.0.0.1",
            "-p",
            &self.port(index).to_string(),
            "-V",
            "5",
            "-q",
            "1",
            "-m",
            "x",
            "-t",
            topic,
        ]);
        let output =
            timeout(DEADLINE, command.args(flags).current_dir(self.dir()).kill_on_drop(true).output())
                .await??;
        let errors = String::from_utf8_lossy(&output.stderr);
        Ok(match output.status.success() {
            true if errors.is_empty() => "accepted",
            _ if errors.contains("failed: Not authorized") => "denied",
            false if !errors.contains("unavailable") => "rejected",
            _ => bail!("publishing to {topic} with {flags:?}: {errors}"),
        })
    }

    pub(crate) fn imported(&self, name: &str) -> Result<String> {
        Ok(fs::read_to_string(self.dir().join("new").join(name))?)
    }

    /// Starts a node with the imported configuration and sessions, on the ports that mosquitto had, and applies the imported policy.
    pub(crate) async fn node(&self) -> Result<Cluster> {
        let has_sessions = self.dir().join("new/sessions.zwermbak").exists();
        let mut settings = vec!["limits.max_login_failures_per_minute=0"];
        settings.extend((!has_sessions).then_some("cluster.shards=1"));
        let mut cluster = Cluster::configure(1, &settings)?;
        let path = cluster.node(1).data_dir().with_file_name("zwerm.toml");
        let own = fs::read_to_string(&path)?;
        let (own, _) = own.split_once("[[listener]]").context("the node has no listener")?;
        let http = cluster.node(1).http();
        fs::write(&path, format!("{own}[http]\nbind = \"{http}\"\n{}", self.imported("zwerm.toml")?))?;
        if has_sessions {
            let data = cluster.node(1).data_dir();
            self.zwerm(&["restore", "new/sessions.zwermbak", "--data-dir", &data.to_string_lossy()]).await?;
        }
        cluster.run().await?;
        let policy = self.dir().join("new/policy.toml");
        ctl_json(&cluster, 1, &["policy", "apply", &policy.to_string_lossy()]).await?;
        Ok(cluster)
    }
}

fn plugin() -> Result<PathBuf> {
    let usr = mosquitto_installation()?.join("usr");
    let architectures = fs::read_dir(usr.join("lib"))?.flatten().map(|entry| entry.path());
    for directory in [usr.join("lib"), usr.join("lib64")].into_iter().chain(architectures) {
        let plugin = directory.join("mosquitto_dynamic_security.so");
        if plugin.is_file() {
            return Ok(plugin);
        }
    }
    bail!("mosquitto's dynamic security plugin is missing: run ./tests/tools/prepare")
}

/// The salt and the hash of a password as mosquitto stores them, for 101 iterations.
pub(crate) fn hashed(password: &str) -> (String, String) {
    let salt = b"twelve bytes";
    let mut hash = [0; 64];
    pbkdf2::pbkdf2_hmac::<Sha512>(password.as_bytes(), salt, 101, &mut hash);
    (STANDARD.encode(salt), STANDARD.encode(hash))
}

/// A password file in which all these users have the same password.
pub(crate) fn password_file(names: &[&str], password: &str) -> String {
    let (salt, hash) = hashed(password);
    names.iter().map(|name| format!("{name}:$7$101${salt}${hash}\n")).collect()
}
