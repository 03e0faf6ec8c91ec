//! Peer authentication and encryption: sets up TLS between nodes as configured, and warns where it is absent.
//!
//! Anyone who can authenticate as a node gains full control of the cluster. A cluster port that other hosts can reach
//! therefore uses plaintext only if the operator opts in. Start at [`PeerSecurity::open`].

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use tokio::net::TcpListener;
use zwerm_admin::Exposition;
use zwerm_cluster::{
    Dial, Incoming, PeerCredentials, PeerName, PeerTls, PlaintextPolicy, TcpDial, TlsDial, tcp_incoming,
    tls_incoming,
};
use zwerm_config::ClusterConfig;
use zwerm_config::PeerPlaintext;
use zwerm_transport::FileStamp;
use zwerm_transport::Reloadable;
use zwerm_transport::file_stamp;

/// The security settings for peer connections. It is cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct PeerSecurity {
    files: Option<Arc<PeerFiles>>,
    /// A standing warning for the operator about an insecure setup.
    warning: Option<String>,
}

/// Loads the configured secret or certificates. Returns `None` if there are none.
///
/// # Errors
/// Fails if a file is unreadable or invalid, or if other hosts can reach the cluster port and neither TLS nor plaintext is
/// configured.
fn read(config: &ClusterConfig) -> anyhow::Result<Option<Arc<PeerFiles>>> {
    let credentials = match (&config.secret_file, &config.cert, &config.key, &config.ca) {
        (Some(secret), ..) => PeerCredentials::Secret(secret.clone()),
        (None, Some(cert), Some(key), Some(ca)) => {
            let names: Result<Vec<PeerName>, String> =
                config.peer_names.iter().map(|name| name.parse()).collect();
            let names = names.map_err(anyhow::Error::msg).context("cluster.peer_names")?;
            PeerCredentials::Certificates { cert: cert.clone(), key: key.clone(), ca: ca.clone(), names }
        }
        _ => return require_plaintext_allowed(config).map(|()| None),
    };
    let plain = if config.allow_plaintext == PeerPlaintext::Accept {
        PlaintextPolicy::Accepted
    } else {
        PlaintextPolicy::Rejected
    };
    let loaded = marks(&credentials);
    Ok(Some(Arc::new(PeerFiles { tls: PeerTls::load(credentials, plain)?, loaded })))
}

fn require_plaintext_allowed(config: &ClusterConfig) -> anyhow::Result<()> {
    ensure!(
        config.listen.ip().is_loopback() || config.allow_plaintext == PeerPlaintext::Yes,
        "cluster.listen: other hosts can reach {}, and anyone who reaches it gains full control of the cluster; \
         set cluster.secret_file to a file with the same secret on all nodes (head -c 32 /dev/urandom | base64), \
         or configure certificates with cluster.cert, key, ca and peer_names, or set \
         cluster.allow_plaintext = true if only nodes are on that network. If the other nodes are running without \
         TLS, allow plaintext first, and then enable TLS as docs/operations/securing-a-cluster.md describes",
        config.listen
    );
    Ok(())
}

impl PeerSecurity {
    /// Loads the configured secret or certificates.
    ///
    /// # Errors
    /// Fails if a file is unusable, or if other hosts can reach the cluster port and peer security is not configured.
    pub(crate) fn open(config: &ClusterConfig) -> anyhow::Result<Self> {
        let files = read(config)?;
        let warning = (config.allow_plaintext == PeerPlaintext::Accept).then(|| {
            format!(
                "cluster.allow_plaintext = \"accept\": anyone who can reach {} gains full control of the cluster \
                 until this setting is removed",
                config.listen
            )
        });
        if let Some(warning) = &warning {
            tracing::warn!("{warning}");
        }
        Ok(Self { files, warning })
    }

    /// Validates the settings and their files without starting a node.
    ///
    /// # Errors
    /// The same as [`open`](Self::open).
    pub(crate) fn check(config: &ClusterConfig) -> anyhow::Result<()> {
        read(config).map(drop)
    }

    /// Returns a dialer for contacting peers while this node is not running.
    ///
    /// # Errors
    /// The same as [`open`](Self::open).
    pub(crate) fn dial_only(config: &ClusterConfig) -> anyhow::Result<Arc<dyn Dial>> {
        Ok(Self { files: read(config)?, warning: None }.dial())
    }

    /// Returns the dialer for outgoing peer connections.
    pub(crate) fn dial(&self) -> Arc<dyn Dial> {
        match &self.files {
            Some(files) => Arc::new(TlsDial::new(Arc::clone(&files.tls), TcpDial)),
            None => Arc::new(TcpDial),
        }
    }

    /// Returns the stream of incoming peer connections.
    pub(crate) fn incoming(&self, listener: TcpListener) -> Incoming {
        match &self.files {
            Some(files) => tls_incoming(Arc::clone(&files.tls), tcp_incoming(listener)),
            None => tcp_incoming(listener),
        }
    }

    /// Returns the files to reload when they change.
    pub(crate) fn watched(&self) -> Option<Arc<PeerFiles>> {
        self.files.clone()
    }

    /// Returns the standing warning, if any, and recent peer authentication failures.
    pub(crate) fn problems(&self) -> Vec<String> {
        let refused = self.files.iter().flat_map(|files| files.tls.problems());
        self.warning.iter().cloned().chain(refused).collect()
    }

    pub(crate) fn metrics(&self, out: &mut Exposition) {
        if let Some(files) = &self.files {
            let failed = files.tls.failure_counts().map(|(reason, count)| ([("reason", reason)], count));
            out.counters(
                "peer_handshakes_failed",
                "Total failed TLS handshakes between nodes, by reason",
                failed,
            );
        }
    }
}

/// The secret or certificate files for peer authentication.
#[derive(Debug)]
pub(crate) struct PeerFiles {
    tls: Arc<PeerTls>,
    /// The state of the files just before they were first read, for detecting changes.
    loaded: Vec<FileStamp>,
}

fn marks(credentials: &PeerCredentials) -> Vec<FileStamp> {
    credentials.files().into_iter().map(file_stamp).collect()
}

impl Reloadable for PeerFiles {
    fn name(&self) -> &Path {
        match self.tls.credentials() {
            PeerCredentials::Secret(file) | PeerCredentials::Certificates { cert: file, .. } => file,
        }
    }

    fn initial_stamps(&self) -> Vec<FileStamp> {
        self.loaded.clone()
    }

    fn stamps(&self) -> Vec<FileStamp> {
        marks(self.tls.credentials())
    }

    fn reload(&self) -> Result<(), String> {
        let read = self.tls.reload();
        read.map_err(|error| {
            format!("failed to reload a changed file; the previous version stays active: {error}")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use zwerm_config::{Config, Override, Sources};

    /// Returns the configuration of a node that other hosts can reach, with one additional key.
    fn config(key: &str, value: &str) -> ClusterConfig {
        let settings = [("cluster.listen", "10.0.0.1:7100"), ("mqtt.allow_anonymous", "true"), (key, value)];
        let flags = settings.map(|(key, value)| Override {
            flag: "flag --set".into(),
            key: key.into(),
            value: value.into(),
        });
        Config::load(&Sources { flags: flags.into(), ..Sources::default() }).unwrap().cluster
    }

    #[test]
    fn reachable_node_requires_explicit_peer_security() {
        let dir = tempfile::tempdir().unwrap();
        let silent = config("cluster.shards", "4");
        let error = PeerSecurity::open(&silent).unwrap_err().to_string();
        for way in ["cluster.secret_file", "cluster.cert", "cluster.allow_plaintext = true"] {
            assert!(error.contains(way), "{error}");
        }
        assert_eq!(PeerSecurity::check(&silent).unwrap_err().to_string(), error);

        let plain = PeerSecurity::open(&config("cluster.allow_plaintext", "true")).unwrap();
        assert!(plain.problems().is_empty() && plain.watched().is_none());

        let secret = dir.path().join("secret");
        std::fs::write(&secret, "0123456789abcdef0123456789abcdef").unwrap();
        let safe = config("cluster.secret_file", secret.to_str().unwrap());
        let safe = PeerSecurity::open(&safe).unwrap();
        assert!(safe.problems().is_empty() && safe.watched().is_some());
    }
}
