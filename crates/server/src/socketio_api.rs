//! Connects the Socket.IO command API on the HTTP port to the gateway. Start at [`SocketIoApi`].

use bytes::Bytes;
use serde_json::value::RawValue;
use zwerm_admin::{ControlError, ControlFuture, NodeSockets};
use zwerm_gateway_socketio::{CommandApiError, Sockets};

/// A handle to the Socket.IO clients of the whole cluster, or `None` if Socket.IO is disabled on this node.
pub(crate) struct SocketIoApi(pub(crate) Option<Sockets>);

impl NodeSockets for SocketIoApi {
    fn execute(&self, request: Bytes) -> ControlFuture<'_, Box<RawValue>> {
        Box::pin(async move {
            let sockets = self.0.as_ref().ok_or_else(|| {
                ControlError::Refused("this node does not serve Socket.IO: socketio.enabled is false".into())
            })?;
            let response = sockets.execute(request).await.map_err(|unasked| match unasked {
                CommandApiError::Invalid(_) => ControlError::Invalid(unasked.to_string()),
                CommandApiError::Unavailable | CommandApiError::Incomplete(_) => {
                    ControlError::Unavailable(unasked.to_string())
                }
            })?;
            RawValue::from_string(response)
                .map_err(|error| ControlError::Unavailable(format!("invalid response: {error}")))
        })
    }
}
