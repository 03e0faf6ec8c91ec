//! Decides when a long-lived stream is replaced. gRPC keeps a buffer as large as the largest message at both ends of a stream, so
//! idle streams would fill a small node. Start at [`Renewal::record`].

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// The size in bytes of the largest message whose buffer may stay.
pub(crate) const MAX_KEPT_BYTES: usize = 3 << 19;
/// How long a larger buffer stays for the next such message.
const DELAY: Duration = Duration::from_secs(2);

/// The state of one stream.
#[derive(Debug, Default)]
pub struct Renewal(Option<Instant>);

impl Renewal {
    /// Records that the stream carries this many bytes at once.
    #[inline]
    pub fn record(&mut self, bytes: usize) {
        if bytes > MAX_KEPT_BYTES {
            self.0 = Some(Instant::now() + DELAY);
        }
    }

    /// Resolves when the stream should be replaced. Cancel safe.
    pub async fn due(&self) {
        match self.0 {
            Some(at) => sleep_until(at).await,
            None => std::future::pending().await,
        }
    }

    /// Like [`due`](Self::due), but not while a new stream would have to repeat many `pending` bytes. Cancel safe.
    pub async fn due_unless(&mut self, pending: impl Fn() -> usize) {
        while self.0.is_none_or(|at| at > Instant::now()) || pending() > MAX_KEPT_BYTES {
            self.due().await;
            self.record(pending());
        }
    }
}
