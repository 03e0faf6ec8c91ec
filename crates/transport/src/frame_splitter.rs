//! Cuts inbound WebSocket frames into small ones before tungstenite reads them.
//!
//! tungstenite allocates the declared length of a frame at once, and keeps that buffer for the life of the connection. With small
//! frames, only what has arrived takes memory. An invalid frame stays invalid, for tungstenite to reject. Start at [`Pieces`].

use std::io::{self, Cursor, Read, Write};

use bytes::{Buf as _, BufMut as _, BytesMut};
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{Data, OpCode};

/// The most payload bytes of one piece. It is a multiple of four, so that all pieces can use the frame's masking key.
const PIECE_BYTES: u64 = 4_080;
const MAX_HEADER_BYTES: usize = 14;

/// What the pieces of a frame become.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pieces {
    /// Separate messages, for a protocol that ignores their boundaries.
    Messages,
    /// Fragments of the same message.
    Fragments,
}

/// A stream whose inbound frames are cut into pieces.
#[derive(Debug)]
pub struct FrameSplitter<S> {
    /// The underlying stream.
    pub stream: S,
    pieces: Pieces,
    max_message_bytes: u64,
    /// The header that is being received, and the number of its bytes so far.
    partial: [u8; MAX_HEADER_BYTES],
    partial_len: usize,
    /// The header of each piece of the current frame.
    header: FrameHeader,
    /// The part of a piece's header that has not been returned.
    unread: BytesMut,
    /// The payload bytes that are left of the current piece, and of the frame after it.
    piece_left: u64,
    frame_left: u64,
    /// The declared size so far of the latest data message, and whether more of its frames follow.
    message_bytes: u64,
    is_fragmented: bool,
}

impl<S: Read> FrameSplitter<S> {
    /// Wraps a stream. tungstenite must have the same limit on its frames.
    pub fn new(stream: S, pieces: Pieces, max_message_bytes: usize) -> Self {
        Self {
            stream,
            pieces,
            message_bytes: 0,
            max_message_bytes: max_message_bytes as u64,
            partial: [0; MAX_HEADER_BYTES],
            partial_len: 0,
            header: FrameHeader::default(),
            unread: BytesMut::new(),
            piece_left: 0,
            frame_left: 0,
            is_fragmented: false,
        }
    }

    /// Returns the declared size of the message that is partly read, or `None` between two messages.
    pub fn unfinished_bytes(&self) -> Option<u64> {
        let is_in_frame = self.piece_left + self.frame_left > 0 || !self.unread.is_empty();
        if self.is_fragmented || (is_in_frame && matches!(self.header.opcode, OpCode::Data(_))) {
            return Some(self.message_bytes);
        }
        (is_in_frame || self.partial_len > 0).then_some(0)
    }

    /// Returns the length of the header, as far as its first bytes tell (RFC 6455 section 5.2).
    fn header_len(&self) -> usize {
        let second = if self.partial_len < 2 { 0 } else { self.partial[1] };
        let extended = match second & 0x7f {
            126 => 2,
            127 => 8,
            _ => 0,
        };
        2 + extended + if second & 0x80 == 0 { 0 } else { 4 }
    }

    /// Reads the next header. At the end of the stream, it leaves nothing to return.
    fn begin_frame(&mut self) -> io::Result<()> {
        while self.partial_len < self.header_len() {
            let missing = self.partial_len..self.header_len();
            match self.stream.read(&mut self.partial[missing])? {
                0 => return Ok(()),
                count => self.partial_len += count,
            }
        }
        let raw = &self.partial[..std::mem::take(&mut self.partial_len)];
        let Ok(Some((header, length))) = FrameHeader::parse(&mut Cursor::new(raw)) else {
            self.unread.extend_from_slice(raw);
            return Ok(());
        };
        self.header = header;
        self.frame_left = length;
        if let OpCode::Data(kind) = self.header.opcode {
            let continues = std::mem::replace(&mut self.is_fragmented, !self.header.is_final);
            self.message_bytes = length.saturating_add(if continues { self.message_bytes } else { 0 });
            if self.message_bytes > self.max_message_bytes {
                return self.announce(&self.header.clone(), self.message_bytes);
            }
            if self.pieces == Pieces::Messages && continues {
                // A message within a message becomes a continuation without a beginning.
                self.header.opcode =
                    OpCode::Data(if kind == Data::Continue { Data::Binary } else { Data::Continue });
            }
        }
        self.begin_piece()
    }

    fn begin_piece(&mut self) -> io::Result<()> {
        self.piece_left = self.frame_left.min(PIECE_BYTES);
        self.frame_left -= self.piece_left;
        let mut header = self.header.clone();
        match (header.opcode, self.pieces) {
            (OpCode::Control(_), _) => {}
            (_, Pieces::Messages) => header.is_final = true,
            (_, Pieces::Fragments) => {
                header.is_final &= self.frame_left == 0;
                self.header.opcode = OpCode::Data(Data::Continue);
            }
        }
        self.announce(&header, self.piece_left)
    }

    fn announce(&mut self, header: &FrameHeader, length: u64) -> io::Result<()> {
        header.format(length, &mut (&mut self.unread).writer()).map_err(io::Error::other)
    }
}

impl<S: Read> Read for FrameSplitter<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() && self.piece_left > 0 {
            let wanted = buffer.len().min(self.piece_left as usize);
            return self.stream.read(&mut buffer[..wanted]).inspect(|count| self.piece_left -= *count as u64);
        }
        if self.unread.is_empty() {
            if self.frame_left > 0 { self.begin_piece() } else { self.begin_frame() }?;
        }
        (&mut self.unread).reader().read(buffer)
    }
}

impl<S: Write> Write for FrameSplitter<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}
