//! The write buffer of a connection. Small packets are copied into one buffer, and large payloads are queued between
//! them without copying.
//!
//! An idle connection holds no buffer. Start at [`Output::write`].

use std::collections::VecDeque;
use std::io::{self, IoSlice};

use bytes::{Buf, Bytes, BytesMut};

use crate::buffers;
use crate::link::Link;

/// The maximum number of slices in one vectored write.
const MAX_IO_SLICES: usize = 32;

/// The writing side of one connection.
#[derive(Debug, Default)]
pub struct Output {
    /// The bytes that precede `tail`, in order.
    pieces: VecDeque<Bytes>,
    tail: BytesMut,
    /// Bytes in `pieces`.
    pieces_len: usize,
}

impl Output {
    /// Returns the number of buffered bytes.
    pub fn len(&self) -> usize {
        self.pieces_len + self.tail.len()
    }

    /// Returns whether nothing is buffered.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the buffer to append the next packet to. Its existing contents must not be changed.
    pub fn tail(&mut self) -> &mut BytesMut {
        if self.tail.capacity() == 0 {
            self.tail = buffers::take();
        }
        &mut self.tail
    }

    /// Appends bytes without copying them.
    pub fn append(&mut self, bytes: Bytes) {
        let earlier = self.tail.split().freeze();
        self.push(earlier);
        self.push(bytes);
    }

    fn push(&mut self, piece: Bytes) {
        self.pieces_len += piece.len();
        if !piece.is_empty() {
            self.pieces.push_back(piece);
        }
    }

    /// Writes until the buffer is empty or the link blocks, and returns the number of bytes written.
    ///
    /// # Errors
    /// Fails if the link is broken. Blocking is not an error, and leaves the rest buffered.
    pub fn write(&mut self, link: &mut impl Link) -> io::Result<usize> {
        let mut total = 0;
        while !self.is_empty() {
            match self.write_once(link) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    self.advance(written);
                    total += written;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        if self.is_empty() {
            self.release_buffers();
        }
        Ok(total)
    }

    /// Copies small remainders out of their pooled buffers, which a stalled connection would otherwise keep.
    pub fn shrink(&mut self) {
        let is_small = |bytes: &[u8]| bytes.len() < buffers::SIZE / 4;
        for piece in self.pieces.iter_mut().filter(|piece| is_small(piece)) {
            *piece = Bytes::copy_from_slice(piece);
        }
        if is_small(&self.tail) {
            let exact = BytesMut::from(&*self.tail);
            buffers::recycle(std::mem::replace(&mut self.tail, exact));
        }
    }

    /// Takes all buffered bytes.
    pub fn take(&mut self) -> Bytes {
        let mut taken = BytesMut::with_capacity(self.len());
        self.pieces.iter().for_each(|piece| taken.extend_from_slice(piece));
        taken.extend_from_slice(&self.tail);
        *self = Self::default();
        taken.freeze()
    }

    fn write_once(&self, link: &mut impl Link) -> io::Result<usize> {
        if self.pieces.is_empty() {
            return link.write(&[IoSlice::new(&self.tail)]);
        }
        let mut slices = [IoSlice::new(&[]); MAX_IO_SLICES];
        let mut count = 0;
        let pieces = self.pieces.iter().map(|piece| &**piece).chain(std::iter::once(&*self.tail));
        for (slice, piece) in slices.iter_mut().zip(pieces.filter(|piece| !piece.is_empty())) {
            *slice = IoSlice::new(piece);
            count += 1;
        }
        link.write(slices.get(..count).unwrap_or_default())
    }

    fn advance(&mut self, mut written: usize) {
        while let Some(piece) = self.pieces.front_mut() {
            let taken = written.min(piece.len());
            piece.advance(taken);
            self.pieces_len -= taken;
            written -= taken;
            if !piece.is_empty() {
                return;
            }
            self.pieces.pop_front();
        }
        self.tail.advance(written.min(self.tail.len()));
    }

    fn release_buffers(&mut self) {
        self.pieces = VecDeque::new();
        if self.tail.capacity() > 0 {
            buffers::recycle(std::mem::take(&mut self.tail));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::ScriptedLink;

    /// Returns a link that accepts these byte counts in successive writes, and then blocks.
    fn link(turns: &[usize]) -> ScriptedLink {
        ScriptedLink { write_limits: turns.iter().copied().collect(), ..ScriptedLink::default() }
    }

    /// Alternates copied and zero-copy pieces, more of them than fit in one write.
    fn mixed() -> (Output, Vec<u8>) {
        let mut output = Output::default();
        let mut expected = Vec::new();
        for number in 0..50_u8 {
            let small = [number; 3];
            let large = Bytes::from(vec![number.wrapping_add(100); 1000]);
            output.tail().extend_from_slice(&small);
            output.append(large.clone());
            expected.extend_from_slice(&small);
            expected.extend_from_slice(&large);
        }
        output.tail().extend_from_slice(b"end");
        expected.extend_from_slice(b"end");
        (output, expected)
    }

    #[test]
    fn one_call_writes_everything_in_order() {
        let (mut output, expected) = mixed();
        assert_eq!(output.len(), expected.len());
        let mut link = link(&[usize::MAX; 10]);
        assert_eq!(output.write(&mut link).unwrap(), expected.len());
        assert!(output.is_empty());
        assert_eq!(link.written, expected);
    }

    #[test]
    fn partial_writes_keep_the_order() {
        for limit in [1, 2, 3, 4, 999, 1000, 1003, 1004, 5000, 40_000] {
            let (mut output, expected) = mixed();
            let mut link = link(&[]);
            let mut left = expected.len();
            while left > 0 {
                link.write_limits.push_back(limit);
                let written = output.write(&mut link).unwrap();
                assert!(written > 0 && written <= limit + MAX_IO_SLICES * 1003);
                left -= written;
                assert_eq!(output.len(), left);
            }
            assert!(link.written == expected, "in steps of {limit}");
        }
    }

    #[test]
    fn blocked_link_is_not_an_error() {
        let (mut output, expected) = mixed();
        assert_eq!(output.write(&mut link(&[])).unwrap(), 0);
        assert_eq!(output.len(), expected.len());
    }

    #[test]
    fn zero_length_write_is_an_error() {
        let (mut output, _) = mixed();
        assert_eq!(output.write(&mut link(&[0])).unwrap_err().kind(), io::ErrorKind::WriteZero);
    }

    #[test]
    fn buffers_are_released_when_empty() {
        let (mut output, _) = mixed();
        output.write(&mut link(&[usize::MAX; 10])).unwrap();
        assert_eq!((output.tail.capacity(), output.pieces.capacity()), (0, 0));
    }
}
