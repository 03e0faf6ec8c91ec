//! Queries the Kubernetes API to distinguish a scale-in from a restart, and to find the zone of a pod.
//!
//! A pod receives the same SIGTERM whether its StatefulSet is scaled in or upgraded, or its host is drained. Only the
//! desired number of replicas tells these apart: a pod whose ordinal is beyond it will not return. The answer is a
//! hint, and a caller that gets none must assume a restart, which loses nothing.
//!
//! The query is a single GET with the pod's service account, which needs only the `get` permission on its StatefulSet.
//! Reading the zone needs `get` on nodes. Start at [`Api::termination_kind`] and [`Api::zone_of`].

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use reqwest::header::ACCEPT;
use reqwest::{Client, StatusCode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use zwerm_http_client::HttpError;
use zwerm_runtime::external;

/// The largest response body, in bytes. Kubernetes limits an object to a few MiB.
const MAX_RESPONSE: usize = 64 << 20;

/// The directory where Kubernetes mounts a pod's service account.
const SERVICE_ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The label of a Kubernetes node that names its zone.
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

/// The reason a pod is being terminated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TerminationKind {
    /// The StatefulSet was scaled in, so the pod will not return.
    Leaving,
    /// The pod will return with its volume, possibly on another host.
    Restarting,
}

/// A failure to query the API.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KubernetesError {
    /// The named environment variable is missing or invalid, so this is not a pod, or the API is hidden from it.
    #[error("{0} is missing or invalid in the environment: not running in a Kubernetes pod")]
    NotInPod(&'static str),
    /// A file of the service account cannot be read.
    #[error("failed to read the service account file {} (is automountServiceAccountToken enabled?)", file.display())]
    Account {
        /// The path of the file.
        file: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The CA certificate for the API server is unusable.
    #[error("{} contains no usable CA certificate: {problem}", file.display())]
    InvalidCa {
        /// The path of the certificate.
        file: PathBuf,
        /// A description of the problem.
        problem: String,
    },
    /// The pod name does not have the form `STATEFULSET-ORDINAL`.
    #[error("invalid pod name {pod:?} for the StatefulSet {stateful_set:?}")]
    InvalidPodName {
        /// This node's name.
        pod: String,
        /// The configured name of the StatefulSet.
        stateful_set: String,
    },
    /// The TCP connection or the TLS handshake failed.
    #[error("cannot connect to the Kubernetes API at {address}: {problem}")]
    Connect {
        /// The `host:port` of the API server.
        address: String,
        /// The I/O or TLS error.
        problem: String,
    },
    /// The response was truncated or invalid.
    #[error("invalid response from the Kubernetes API at {address}: {problem}")]
    InvalidResponse {
        /// The `host:port` of the API server.
        address: String,
        /// A description of the problem.
        problem: String,
    },
    /// The API returned an error status. With 401 or 403 the service account lacks permission, and with 404 the
    /// object does not exist.
    #[error("the Kubernetes API rejected the request for {object}: {code}: {message}")]
    ErrorStatus {
        /// A description of the requested object.
        object: String,
        /// The HTTP status.
        code: StatusCode,
        /// The error message from the API.
        message: String,
    },
    /// The request timed out.
    #[error("the Kubernetes API request timed out after {0:?}")]
    Timeout(Duration),
}

impl KubernetesError {
    /// Returns whether the error is transient, as when the API server is overloaded, restarting or unreachable. Denied
    /// requests and local configuration errors are permanent.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Connect { .. } | Self::InvalidResponse { .. } | Self::Timeout(_) => true,
            Self::ErrorStatus { code, .. } => {
                code.is_server_error() || *code == StatusCode::TOO_MANY_REQUESTS
            }
            Self::NotInPod(_)
            | Self::Account { .. }
            | Self::InvalidCa { .. }
            | Self::InvalidPodName { .. } => false,
        }
    }
}

/// A client for the Kubernetes API that authenticates with the pod's service account.
#[derive(Debug, Clone)]
pub struct Api {
    host: String,
    port: u16,
    account: PathBuf,
}

/// The relevant fields of a StatefulSet (apps/v1). Absent fields take the API's defaults.
#[derive(Debug, Deserialize)]
struct StatefulSet {
    spec: Spec,
}

#[derive(Debug, Deserialize)]
struct Spec {
    #[serde(default = "one")]
    replicas: u64,
    #[serde(default)]
    ordinals: Ordinals,
}

#[derive(Debug, Default, Deserialize)]
struct Ordinals {
    #[serde(default)]
    start: u64,
}

const fn one() -> u64 {
    1
}

/// The relevant fields of a Node (v1).
#[derive(Debug, Deserialize)]
struct Host {
    metadata: Metadata,
}

#[derive(Debug, Deserialize)]
struct Metadata {
    #[serde(default)]
    labels: BTreeMap<String, String>,
}

/// The body of an error response (kind `Status`).
#[derive(Debug, Deserialize)]
struct ErrorBody {
    message: String,
}

impl Spec {
    fn termination_kind(&self, ordinal: u64) -> TerminationKind {
        let first_beyond = self.ordinals.start.saturating_add(self.replicas);
        // Scaling to zero counts as a temporary shutdown, because no node would remain to take over the data.
        if self.replicas > 0 && ordinal >= first_beyond {
            TerminationKind::Leaving
        } else {
            TerminationKind::Restarting
        }
    }
}

impl Api {
    /// Creates a client from the environment variables and service account files that Kubernetes provides to every
    /// container.
    ///
    /// # Errors
    /// Fails if the process is not running in a pod.
    pub fn from_pod_environment(
        environment: impl Fn(&str) -> Option<OsString>,
    ) -> Result<Self, KubernetesError> {
        let variable = |name: &'static str| {
            let value = environment(name).and_then(|value| value.into_string().ok());
            value.filter(|value| !value.is_empty()).ok_or(KubernetesError::NotInPod(name))
        };
        const PORT: &str = "KUBERNETES_SERVICE_PORT";
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let port = variable(PORT)?.parse().map_err(|_| KubernetesError::NotInPod(PORT))?;
        Ok(Self { host, port, account: SERVICE_ACCOUNT_DIR.into() })
    }

    /// Determines whether `pod` is leaving or restarting. The StatefulSet must be in the namespace of the service
    /// account.
    ///
    /// # Errors
    /// Fails if the pod name is invalid, or if no valid response arrives in time.
    pub async fn termination_kind(
        &self,
        stateful_set: &str,
        pod: &str,
        timeout: Duration,
    ) -> Result<TerminationKind, KubernetesError> {
        let ordinal = ordinal(pod, stateful_set).ok_or_else(|| KubernetesError::InvalidPodName {
            pod: pod.to_owned(),
            stateful_set: stateful_set.to_owned(),
        })?;
        let namespace = self.account_file("namespace").await?;
        let path = format!("apis/apps/v1/namespaces/{}/statefulsets/{stateful_set}", namespace.trim());
        let found: StatefulSet =
            self.get(&path, format!("the StatefulSet {stateful_set:?}"), timeout).await?;
        Ok(found.spec.termination_kind(ordinal))
    }

    /// Returns the zone label of a Kubernetes node, which is empty if it has none.
    ///
    /// # Errors
    /// Fails if no valid response arrives in time.
    pub async fn zone_of(&self, host: &str, timeout: Duration) -> Result<String, KubernetesError> {
        let mut found: Host =
            self.get(&format!("api/v1/nodes/{host}"), format!("the node {host:?}"), timeout).await?;
        Ok(found.metadata.labels.remove(ZONE_LABEL).unwrap_or_default())
    }

    /// Reads an object, which errors refer to as `object`.
    async fn get<T: DeserializeOwned>(
        &self,
        path: &str,
        object: String,
        timeout: Duration,
    ) -> Result<T, KubernetesError> {
        let address = self.address();
        let invalid_response =
            |problem| KubernetesError::InvalidResponse { address: address.clone(), problem };
        let url = format!("https://{address}/{path}");
        let token = self.account_file("token").await?;
        let request =
            self.client().await?.get(url).header(ACCEPT, "application/json").bearer_auth(token.trim());
        let (code, body) =
            zwerm_http_client::send(request, MAX_RESPONSE, timeout).await.map_err(|error| match error {
                HttpError::Connect(problem) | HttpError::Certificate(problem) => {
                    KubernetesError::Connect { address: address.clone(), problem }
                }
                HttpError::Timeout(timeout) => KubernetesError::Timeout(timeout),
                HttpError::Exchange(_) | HttpError::TooLarge(_) => invalid_response(error.to_string()),
            })?;
        if code != StatusCode::OK {
            let reason = serde_json::from_slice(&body).map(|ErrorBody { message }| message);
            return Err(KubernetesError::ErrorStatus { object, code, message: reason.unwrap_or_default() });
        }
        serde_json::from_slice(&body).map_err(|error| invalid_response(error.to_string()))
    }

    /// Creates a client that trusts only the certificate authority of this Kubernetes cluster.
    async fn client(&self) -> Result<Client, KubernetesError> {
        let file = self.account.join("ca.crt");
        let path = file.clone();
        let load = move || zwerm_http_client::trusted_roots("the service account", Some(&path));
        let roots = external::read(file.display(), load).await.unwrap_or_else(|error| Err(error.into()));
        let client = roots.and_then(zwerm_http_client::client);
        client.map_err(|error| KubernetesError::InvalidCa { file, problem: error.to_string() })
    }

    /// Reads a file of the service account. It is not cached, because Kubernetes rotates the token.
    async fn account_file(&self, name: &str) -> Result<String, KubernetesError> {
        let file = self.account.join(name);
        let path = file.clone();
        let text = external::read(file.display(), move || fs::read_to_string(path)).await;
        text.and_then(|text| text).map_err(|source| KubernetesError::Account { file, source })
    }

    fn address(&self) -> String {
        let brackets = self.host.contains(':');
        if brackets {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}

/// Extracts the ordinal from a pod's name.
fn ordinal(pod: &str, stateful_set: &str) -> Option<u64> {
    let digits = pod.strip_prefix(stateful_set)?.strip_prefix('-')?;
    // `parse` alone would accept a leading sign.
    digits.bytes().all(|byte| byte.is_ascii_digit()).then(|| digits.parse().ok())?
}

#[cfg(test)]
pub(crate) mod fake;
#[cfg(test)]
mod tests;
