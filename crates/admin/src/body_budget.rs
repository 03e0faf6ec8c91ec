//! Bounds the large request bodies that are being handled, each of which is copied many times. Start at [`BodyBudget::admit`].

use std::time::Duration;

use axum::http::StatusCode;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use crate::error::ApiError;

/// The size in bytes up to which the limit on connections is enough.
const MAX_SMALL_BYTES: u64 = 64 << 10;
/// The share of the node's memory, which is that of one MQTT packet.
const MEMORY_DIVISOR: u64 = 64;
const MAX_WAIT: Duration = Duration::from_secs(30);

/// The budget of one server.
#[derive(Debug)]
pub(crate) struct BodyBudget {
    bytes: u32,
    free: Semaphore,
}

impl BodyBudget {
    pub(crate) fn new(memory_limit: Option<u64>) -> Self {
        let bytes = u32::try_from(memory_limit.unwrap_or(u64::MAX) / MEMORY_DIVISOR).unwrap_or(u32::MAX);
        Self { bytes, free: Semaphore::new(bytes as usize) }
    }

    /// Waits until a body may be read. One that exceeds the budget takes all of it. Cancel safe.
    pub(crate) async fn admit(&self, bytes: u64) -> Result<Option<SemaphorePermit<'_>>, ApiError> {
        if bytes <= MAX_SMALL_BYTES {
            return Ok(None);
        }
        let permit = self.free.acquire_many(u32::try_from(bytes).unwrap_or(u32::MAX).min(self.bytes));
        let message = "too many large requests are in progress for limits.memory; send fewer at once";
        timeout(MAX_WAIT, permit)
            .await
            .map(Result::ok)
            .map_err(|_| ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_large_body_holds_back_only_large_ones() {
        let budget = BodyBudget::new(Some(256 << 20));
        let first = budget.admit(8 << 20).await;
        assert!(budget.admit(1_000).await.is_ok() && budget.admit(1 << 20).await.is_err());
        drop(first);
        assert!(budget.admit(1 << 20).await.is_ok());
    }
}
