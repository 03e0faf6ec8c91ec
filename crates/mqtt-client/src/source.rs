//! The payload sources of `zwerm pub`: one payload that may be repeated, or the lines of a stream.
//!
//! Start at [`Source::next`].

use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::time::{Instant, sleep_until};

/// The maximum length of a line in bytes, which is about the largest payload that MQTT can carry.
const MAX_LINE_BYTES: usize = 256 << 20;

/// A sequence of payloads.
#[derive(Debug)]
pub(super) enum Source<R> {
    /// The same payload, repeated.
    Repeated {
        /// The payload.
        payload: Bytes,
        /// The number of remaining repetitions.
        left: u32,
        /// When the next one is due.
        due: Instant,
        /// The interval between repetitions.
        pause: Duration,
    },
    /// One payload per line of input.
    Lines {
        /// The input stream.
        reader: R,
        /// The bytes that were read but not yet returned.
        buffer: BytesMut,
        /// Whether the stream has reached its end.
        ended: bool,
    },
}

impl<R: AsyncRead + Unpin> Source<R> {
    /// Creates a source that yields `payload` `times` times.
    pub(super) fn repeated(payload: Bytes, times: u32, pause: Duration) -> Self {
        Self::Repeated { payload, left: times, due: Instant::now(), pause }
    }

    /// Creates a source that yields each line of `reader` without its newline. The last line need not have one.
    pub(super) fn lines(reader: R) -> Self {
        Self::Lines { reader, buffer: BytesMut::new(), ended: false }
    }

    /// Returns once a stream has ended and all its lines were taken, and never if another payload follows. It is cancel-safe.
    pub(super) async fn exhausted(&mut self) -> std::io::Result<()> {
        if let Self::Lines { reader, buffer, ended } = self
            && buffer.is_empty()
        {
            *ended = *ended || reader.read_buf(buffer).await? == 0;
            if *ended {
                return Ok(());
            }
        }
        std::future::pending().await
    }

    /// Returns the next payload, or `None` at the end. It is cancel-safe, because partial input stays in the buffer.
    pub(super) async fn next(&mut self) -> std::io::Result<Option<Bytes>> {
        match self {
            Self::Repeated { left: 0, .. } => Ok(None),
            Self::Repeated { payload, left, due, pause } => {
                sleep_until(*due).await;
                *due += *pause;
                *left -= 1;
                Ok(Some(payload.clone()))
            }
            Self::Lines { reader, buffer, ended } => loop {
                if let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
                    let line = buffer.split_to(end).freeze();
                    buffer.advance(1);
                    return Ok(Some(line));
                }
                if *ended {
                    let rest = buffer.split().freeze();
                    return Ok((!rest.is_empty()).then_some(rest));
                }
                if buffer.len() > MAX_LINE_BYTES {
                    return Err(std::io::Error::other("a line is longer than 256 MiB"));
                }
                *ended = reader.read_buf(buffer).await? == 0;
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn all(text: &[u8]) -> Vec<Bytes> {
        let mut source = Source::lines(text);
        let mut lines = Vec::new();
        while let Some(line) = source.next().await.unwrap() {
            lines.push(line);
        }
        lines
    }

    #[tokio::test]
    async fn lines_are_bytes_and_the_last_one_needs_no_line_feed() {
        assert_eq!(all(b"a\n\n\xff\xfe\nend").await, [&b"a"[..], b"", b"\xff\xfe", b"end"]);
        assert_eq!(all(b"a\n").await, [&b"a"[..]]);
        assert!(all(b"").await.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn repetitions_are_spaced_by_the_delay() {
        let start = Instant::now();
        let mut source = Source::<&[u8]>::repeated(Bytes::from_static(b"x"), 3, Duration::from_secs(2));
        let mut count = 0;
        while source.next().await.unwrap().is_some() {
            count += 1;
        }
        assert_eq!((count, start.elapsed()), (3, Duration::from_secs(4)));
    }
}
