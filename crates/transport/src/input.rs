//! The read buffer of a connection.
//!
//! An idle connection holds no buffer. Bytes are read into a pooled buffer, and a small read is copied to an allocation
//! of its exact size, so that a stored message pins only the bytes that arrived with it. Start at [`Input::fill`].

use std::io;

use bytes::BytesMut;

use crate::buffers;
use crate::link::Link;

/// The read size in bytes from which the pooled buffer is kept instead of copied.
const ZERO_COPY_THRESHOLD: usize = buffers::SIZE / 4;

/// The reading side of one connection.
#[derive(Debug, Default)]
pub struct Input {
    bytes: BytesMut,
}

/// The result of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Filled {
    /// End of stream.
    Eof,
    /// This many bytes were read, and the link is probably drained.
    Drained(usize),
    /// This many bytes filled the buffer, so more are probably available.
    More(usize),
}

impl Input {
    /// Returns the buffered bytes, for the decoder to consume.
    pub fn bytes(&mut self) -> &mut BytesMut {
        &mut self.bytes
    }

    /// Releases the buffer unless it holds a partial packet.
    pub fn release_if_empty(&mut self) {
        if self.bytes.is_empty() {
            buffers::recycle(std::mem::take(&mut self.bytes));
        }
    }

    /// Reads once.
    ///
    /// # Errors
    /// As [`Link::read`].
    pub fn fill(&mut self, link: &mut impl Link) -> io::Result<Filled> {
        if self.bytes.len() >= ZERO_COPY_THRESHOLD {
            self.bytes.reserve(buffers::SIZE);
            let free = self.bytes.capacity() - self.bytes.len();
            return link.read(&mut self.bytes).map(|count| filled(count, free));
        }
        let mut spare = buffers::take();
        let free = spare.capacity();
        let result = link.read(&mut spare);
        if self.bytes.is_empty() && spare.len() >= ZERO_COPY_THRESHOLD {
            self.bytes = spare;
        } else {
            self.append(&spare);
            buffers::recycle(spare);
        }
        result.map(|count| filled(count, free))
    }

    /// Reads once, into a buffer of `capacity` bytes for what is already there and what follows.
    ///
    /// # Errors
    /// As [`Link::read`].
    pub fn fill_to(&mut self, capacity: usize, link: &mut impl Link) -> io::Result<Filled> {
        debug_assert!(
            capacity > self.bytes.len(),
            "a read into a full buffer would look like the end of the stream"
        );
        if self.bytes.capacity() < capacity {
            let mut exact = BytesMut::with_capacity(capacity);
            exact.extend_from_slice(&self.bytes);
            buffers::recycle(std::mem::replace(&mut self.bytes, exact));
        }
        let free = self.bytes.capacity() - self.bytes.len();
        let result = link.read(&mut self.bytes);
        self.release_if_empty();
        result.map(|count| filled(count, free))
    }

    fn append(&mut self, bytes: &[u8]) {
        if self.bytes.is_empty() {
            self.bytes = BytesMut::from(bytes);
        } else {
            self.bytes.extend_from_slice(bytes);
        }
    }
}

fn filled(count: usize, free: usize) -> Filled {
    match count {
        0 => Filled::Eof,
        count if count < free => Filled::Drained(count),
        count => Filled::More(count),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::ScriptedLink;

    fn link(chunks: &[usize]) -> ScriptedLink {
        ScriptedLink { chunks: chunks.iter().map(|size| vec![7; *size]).collect(), ..ScriptedLink::default() }
    }

    #[test]
    fn small_read_is_copied_to_an_exact_buffer() {
        let mut input = Input::default();
        assert_eq!(input.fill(&mut link(&[100])).unwrap(), Filled::Drained(100));
        assert_eq!((input.bytes().len(), input.bytes().capacity()), (100, 100));
    }

    #[test]
    fn large_read_is_not_copied() {
        let mut input = Input::default();
        assert_eq!(input.fill(&mut link(&[buffers::SIZE])).unwrap(), Filled::More(buffers::SIZE));
        assert_eq!(input.bytes().capacity(), buffers::SIZE);
    }

    #[test]
    fn partial_packet_grows_with_each_read() {
        let mut input = Input::default();
        let sizes = [10, 20_000, 30_000, 5];
        let mut link = link(&sizes);
        for size in sizes {
            assert_eq!(input.fill(&mut link).unwrap(), Filled::Drained(size));
        }
        assert_eq!(input.bytes().len(), sizes.iter().sum::<usize>());
        assert!(input.bytes().iter().all(|byte| *byte == 7));
    }

    #[test]
    fn would_block_differs_from_eof() {
        let mut input = Input::default();
        let mut nothing = link(&[]);
        assert_eq!(input.fill(&mut nothing).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        assert_eq!(input.fill(&mut link(&[0])).unwrap(), Filled::Eof);
    }

    #[test]
    fn buffer_is_released_when_empty() {
        for size in [100, buffers::SIZE] {
            let mut input = Input::default();
            input.fill(&mut link(&[size])).unwrap();
            drop(input.bytes().split());
            input.release_if_empty();
            assert_eq!(input.bytes().capacity(), 0);
        }
    }
}
