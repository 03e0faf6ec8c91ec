//! The administrative operations of the HTTP API.
//!
//! Like [`NodeView`](crate::NodeView), the trait is implemented by the node and faked in tests. Start at
//! [`NodeControl`].

use std::future::Future;
use std::pin::Pin;

use axum::body::Bytes;
use futures::Stream;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use zwerm_api_types::{
    DeleteClientRequest, DeletedClient, Drain, DrainRequest, Leaving, RemoveRequest, Replicas, Verifying,
};

use crate::rolling_upgrade::{deserialize_drain, with_old_names};

/// The future of an administrative operation.
pub type ControlFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, ControlError>> + Send + 'a>>;

/// A backup archive as a byte stream. The stream has no error case; a reader detects truncation from the archive
/// format.
pub type Archive = Pin<Box<dyn Stream<Item = Bytes> + Send>>;

/// The administrative operations on a node. The HTTP layer authorizes each request before calling these methods.
pub trait NodeControl: Send + Sync + 'static {
    /// Starts draining, or updates the options of a running drain. Does not wait for completion.
    fn drain(&self, request: DrainRequest) -> ControlFuture<'_, Drain>;

    /// Stops draining, and returns once the node accepts clients again.
    fn undrain(&self) -> ControlFuture<'_, Drain>;

    /// Decommissions this node: it hands over its replicas, leaves the cluster and exits. Does not wait for completion.
    fn leave(&self) -> ControlFuture<'_, Leaving>;

    /// Removes a dead node, whose replicas the cluster then replaces. Does not wait for completion.
    fn remove(&self, request: RemoveRequest) -> ControlFuture<'_, Leaving>;

    /// Changes the replication factor. Does not wait for replicas to be added or removed.
    fn set_replicas(&self, request: Replicas) -> ControlFuture<'_, Replicas>;

    /// Starts a backup of the whole cluster and returns the archive as a stream.
    fn backup(&self) -> ControlFuture<'_, Archive>;

    /// Starts a pass of the scrub on this node, and does not wait for it.
    fn verify(&self) -> ControlFuture<'_, Verifying>;

    /// Deletes the session of a client with its queue, and disconnects the client.
    fn delete_client(&self, request: DeleteClientRequest) -> ControlFuture<'_, DeletedClient>;

    /// Returns the log level of this node, after changing it to `level` if that is given.
    ///
    /// # Errors
    /// Fails if the level is invalid.
    fn log_level(&self, level: Option<&str>) -> Result<String, ControlError>;
}

/// An operation that a node performs on itself, and that other nodes forward to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeOperation {
    /// See [`NodeControl::drain`].
    Drain(#[serde(deserialize_with = "deserialize_drain")] DrainRequest),
    /// See [`NodeControl::undrain`].
    Undrain,
    /// See [`NodeControl::verify`].
    Verify,
    /// See [`NodeControl::leave`].
    Leave,
}

impl NodeOperation {
    /// Performs the operation, and returns the body of its response.
    ///
    /// # Errors
    /// Fails if the node rejects the operation.
    pub async fn perform(self, node: &dyn NodeControl) -> Result<Value, ControlError> {
        Ok(match self {
            Self::Drain(request) => with_old_names(&node.drain(request).await?),
            Self::Undrain => with_old_names(&node.undrain().await?),
            Self::Verify => json!(node.verify().await?),
            Self::Leave => json!(node.leave().await?),
        })
    }
}

/// The reason an operation failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ControlError {
    /// The operation is unsafe or not applicable in the current state (409). The message gives the cause and remedy.
    #[error("{0}")]
    Refused(String),
    /// The request is invalid (400).
    #[error("{0}")]
    Invalid(String),
    /// The object does not exist (404).
    #[error("{0}")]
    NotFound(String),
    /// The operation is temporarily unavailable, and a retry may succeed (503).
    #[error("{0}")]
    Unavailable(String),
}
