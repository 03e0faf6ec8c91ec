//! The WebSocket layer, which carries a byte stream in binary frames (MQTT 5.0 section 6).
//!
//! tungstenite does the framing. Message boundaries are unrelated to packet boundaries in both directions. Start at
//! [`WebSocket::new`].

use std::fmt;
use std::io::{self, IoSlice, Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use bytes::{Buf as _, Bytes, BytesMut};
use tungstenite::Message;
use tungstenite::error::{CapacityError, Error, ProtocolError};
use tungstenite::protocol::frame::coding::CloseCode;
use tungstenite::protocol::{CloseFrame, Role, WebSocketConfig, WebSocketContext};

use crate::buffers;
use crate::frame_splitter::{FrameSplitter, Pieces};
use crate::link::{Link, LinkWriter, ReadState};

/// The maximum size in bytes of an outbound message, which bounds the buffer that a connection keeps afterwards.
const MAX_OUTBOUND_MESSAGE: usize = 16 * 1024;

/// The size in bytes of tungstenite's read buffer, which every connection keeps.
const READ_BUFFER: usize = 4096;

/// The maximum number of buffered output bytes. Anything beyond one message consists of pongs.
const MAX_BUFFERED_BYTES: usize = 4 * MAX_OUTBOUND_MESSAGE;

/// The maximum number of messages per read. Pings and empty messages fill no buffer, and must not starve other tasks.
const MESSAGES_PER_READ: usize = 64;

/// A WebSocket after its handshake.
pub struct WebSocket<L> {
    socket: FrameSplitter<Socket<L>>,
    frames: WebSocketContext,
    /// The unread rest of the last message.
    message: Bytes,
    read_state: ReadState,
    /// Whether the next poll yields to other tasks.
    should_yield: AtomicBool,
    /// Whether the last write left output buffered.
    is_buffered: bool,
    /// Whether the peer has closed its side.
    ended: bool,
}

impl<L> fmt::Debug for WebSocket<L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WebSocket").field("ended", &self.ended).finish_non_exhaustive()
    }
}

/// The link as tungstenite sees it.
#[derive(Debug)]
pub struct Socket<L> {
    /// The underlying link.
    pub link: L,
    /// Input that tungstenite has not consumed yet. It holds no memory while empty.
    incoming: BytesMut,
    is_active: bool,
    /// The bytes for which the reader above has room.
    wanted: usize,
}

impl<L: Link> Socket<L> {
    /// Wraps a link. `early` holds the bytes that arrived with the handshake.
    pub fn new(link: L, early: BytesMut) -> Self {
        Self { link, incoming: early, is_active: false, wanted: buffers::SIZE }
    }

    /// Returns whether bytes have arrived since the last call.
    pub fn take_activity(&mut self) -> bool {
        std::mem::take(&mut self.is_active) | self.link.take_activity()
    }

    /// Disregards the bytes of a control frame: proxies and libraries send those even if the client's application hangs.
    pub fn forget_activity(&mut self) {
        self.take_activity();
    }
}

impl<L: Link> Read for Socket<L> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.incoming.is_empty() {
            let mut spare = buffers::take_for(self.wanted);
            let result = self.link.read(&mut spare);
            if spare.is_empty() {
                buffers::recycle(spare);
                return result;
            }
            self.incoming = spare;
            self.is_active = true;
        }
        let count = self.incoming.len().min(buffer.len());
        self.incoming.split_to(count).copy_to_slice(buffer.get_mut(..count).unwrap_or_default());
        if self.incoming.is_empty() {
            buffers::recycle(std::mem::take(&mut self.incoming));
        }
        Ok(count)
    }
}

impl<L: Link> Write for Socket<L> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LinkWriter(&mut self.link).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.link.flush()
    }
}

impl<L: Link> WebSocket<L> {
    /// Wraps a link after the handshake. `early` holds the bytes that arrived with it, and `max_message_size` limits the size of
    /// an inbound message across all its frames.
    pub fn new(link: L, early: BytesMut, max_message_size: usize) -> Self {
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BUFFER)
            .write_buffer_size(0)
            .max_write_buffer_size(MAX_BUFFERED_BYTES)
            .max_message_size(Some(max_message_size))
            .max_frame_size(Some(max_message_size));
        Self {
            socket: FrameSplitter::new(Socket::new(link, early), Pieces::Messages, max_message_size),
            frames: WebSocketContext::new(Role::Server, Some(config)),
            message: Bytes::new(),
            read_state: ReadState::initially_readable(),
            should_yield: AtomicBool::new(false),
            is_buffered: false,
            ended: false,
        }
    }

    /// Reads until the buffer is full, the link would block, the stream ends, or the message budget is used up.
    fn read_some(&mut self, buffer: &mut BytesMut) -> io::Result<()> {
        for _ in 0..MESSAGES_PER_READ {
            let count = self.message.len().min(buffer.capacity() - buffer.len());
            buffer.extend_from_slice(&self.message.split_to(count));
            if buffer.len() == buffer.capacity() || self.ended {
                return Ok(());
            }
            if let Some(error) = self.read_state.take_failure() {
                return Err(error);
            }
            // Even an empty slice would keep tungstenite from reusing its buffer.
            self.message = Bytes::new();
            self.socket.stream.wanted = buffer.capacity() - buffer.len();
            match self.frames.read(&mut self.socket) {
                Ok(Message::Binary(bytes)) => self.message = bytes,
                Ok(Message::Ping(_) | Message::Pong(_) | Message::Frame(_)) => {
                    self.socket.stream.forget_activity()
                }
                Ok(Message::Text(_)) => return Err(self.fail(CloseCode::Unsupported, TEXT_FRAME_REASON)),
                Ok(Message::Close(_)) | Err(Error::ConnectionClosed | Error::AlreadyClosed) => {
                    self.ended = true
                }
                Err(Error::Protocol(ProtocolError::ResetWithoutClosingHandshake)) => self.ended = true,
                Err(Error::Io(error)) => return Err(error),
                Err(error) => return Err(self.fail_with(&error)),
            }
        }
        self.should_yield.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn fail_with(&mut self, error: &Error) -> io::Error {
        let code = match error {
            Error::Capacity(CapacityError::MessageTooLong { .. }) => CloseCode::Size,
            Error::Utf8(_) => CloseCode::Invalid,
            _ => CloseCode::Protocol,
        };
        self.fail(code, &error.to_string())
    }

    /// Sends a Close frame with the reason on a best-effort basis, and returns the matching error.
    fn fail(&mut self, code: CloseCode, why: &str) -> io::Error {
        let reason = why.get(..MAX_REASON_LEN).unwrap_or(why);
        let close = CloseFrame { code, reason: reason.into() };
        let _sent = self.frames.close(&mut self.socket, Some(close));
        io::Error::new(io::ErrorKind::InvalidData, why.to_owned())
    }

    /// Records whether a write left output buffered, and converts its result.
    fn written(&mut self, result: Result<(), Error>) -> io::Result<()> {
        match result {
            Ok(()) | Err(Error::ConnectionClosed | Error::AlreadyClosed) => {
                self.is_buffered = false;
                Ok(())
            }
            Err(Error::Io(error)) => {
                self.is_buffered = error.kind() == io::ErrorKind::WouldBlock;
                Err(error)
            }
            Err(error) => Err(io::Error::new(io::ErrorKind::InvalidData, error)),
        }
    }
}

/// The close reason for a client that sends a text frame (MQTT-6.0.0-1).
const TEXT_FRAME_REASON: &str = "MQTT requires binary frames";

/// The maximum length in bytes of the reason in a Close frame (RFC 6455 section 5.5.1).
const MAX_REASON_LEN: usize = 123;

impl<L: Link> Link for WebSocket<L> {
    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.should_yield.swap(false, Ordering::Relaxed) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        if self.read_state.is_readable {
            Poll::Ready(Ok(()))
        } else {
            self.socket.stream.link.poll_readable(context)
        }
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.stream.link.poll_writable(context)
    }

    fn read(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        let before = buffer.len();
        let stopped = self.read_some(buffer);
        // Send the replies to pings and to a Close.
        let _held = self.flush();
        if self.ended && !self.is_buffered {
            // After the closing handshake, the server closes the underlying connection (RFC 6455 section 7.1.1).
            let _finished = self.socket.stream.link.finish();
        }
        match self.read_state.finish_read(buffer.len() - before, stopped) {
            // The messages had no payload, and returning 0 would signal EOF.
            Ok(0) if !self.ended => Err(io::ErrorKind::WouldBlock.into()),
            result => result,
        }
    }

    fn write(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        if self.is_buffered {
            self.flush()?;
        }
        if !self.frames.can_write() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let mut message = BytesMut::new();
        for piece in pieces {
            let free = MAX_OUTBOUND_MESSAGE - message.len();
            message.extend_from_slice(piece.get(..free.min(piece.len())).unwrap_or_default());
        }
        let count = message.len();
        let written = self.frames.write(&mut self.socket, Message::Binary(message.freeze()));
        match self.written(written).and_then(|()| self.flush()) {
            // On `WouldBlock` the message is buffered, so it counts as written.
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            _ => Ok(count),
        }
    }

    fn finish(&mut self) -> io::Result<()> {
        let close = CloseFrame { code: CloseCode::Normal, reason: "".into() };
        let closed = self.frames.close(&mut self.socket, Some(close));
        self.written(closed)?;
        // The underlying link is closed only after the client's Close frame.
        if self.ended { self.socket.stream.link.finish() } else { Ok(()) }
    }

    fn has_buffered_output(&self) -> bool {
        self.is_buffered || self.socket.stream.link.has_buffered_output()
    }

    fn flush(&mut self) -> io::Result<()> {
        let flushed = self.frames.flush(&mut self.socket);
        self.written(flushed)
    }

    fn has_close_handshake(&self) -> bool {
        !self.ended
    }

    fn is_encrypted(&self) -> bool {
        self.socket.stream.link.is_encrypted()
    }

    fn take_activity(&mut self) -> bool {
        self.socket.stream.take_activity()
    }

    fn is_read_closed(&self) -> bool {
        self.socket.stream.link.is_read_closed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::ScriptedLink;
    use proptest::prelude::*;
    use tungstenite::protocol::frame::coding::{Control, Data, OpCode};
    use tungstenite::protocol::frame::{Frame, FrameHeader};

    const MAX_MESSAGE: usize = 1000;

    fn masked(opcode: OpCode, payload: &[u8]) -> Vec<u8> {
        let header = FrameHeader { opcode, mask: Some([1, 2, 3, 4]), ..FrameHeader::default() };
        let mut bytes = Vec::new();
        Frame::from_payload(header, payload.to_vec().into()).format(&mut bytes).unwrap();
        bytes
    }

    fn ping(number: usize) -> Vec<u8> {
        masked(OpCode::Control(Control::Ping), number.to_string().as_bytes())
    }

    fn websocket(chunks: Vec<Vec<u8>>, turns: &[usize]) -> WebSocket<ScriptedLink> {
        let link = ScriptedLink {
            chunks: chunks.into(),
            write_limits: turns.iter().copied().collect(),
            written: Vec::new(),
        };
        WebSocket::new(link, BytesMut::new(), MAX_MESSAGE)
    }

    /// Reads as the driver does, until no more data arrives.
    fn read_all(websocket: &mut WebSocket<ScriptedLink>) -> (Vec<u8>, Option<io::ErrorKind>) {
        let mut seen = Vec::new();
        loop {
            let mut buffer = BytesMut::with_capacity(64);
            match websocket.read(&mut buffer) {
                Ok(0) => return (seen, None),
                Ok(_) => seen.extend_from_slice(&buffer),
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return (seen, Some(error.kind())),
                Err(_) if websocket.read_state.is_readable => {}
                Err(error) => return (seen, Some(error.kind())),
            }
        }
    }

    #[test]
    fn unwritten_output_is_buffered_and_sent_first() {
        let mut websocket = websocket(vec![ping(1)], &[]);
        assert_eq!(read_all(&mut websocket).1, Some(io::ErrorKind::WouldBlock));
        assert!(websocket.has_buffered_output());
        let blocked = websocket.write(&[IoSlice::new(b"later")]).unwrap_err();
        assert_eq!(blocked.kind(), io::ErrorKind::WouldBlock);
        websocket.socket.stream.link.write_limits.extend([2, 100, 100]);
        // The first write takes part of the pong, and the second takes the rest.
        websocket.flush().unwrap();
        assert!(!websocket.has_buffered_output());
        assert_eq!(websocket.write(&[IoSlice::new(b"la"), IoSlice::new(b"ter")]).unwrap(), 5);
        assert_eq!(websocket.socket.stream.link.written, b"\x8a\x011\x82\x05later");
    }

    #[test]
    fn answers_to_a_flood_of_pings_are_bounded() {
        let mut websocket = websocket((0..40_000).map(ping).collect(), &[]);
        assert_eq!(read_all(&mut websocket).1, Some(io::ErrorKind::WouldBlock));
        websocket.socket.stream.link.write_limits.extend([usize::MAX; 10]);
        websocket.flush().unwrap();
        let taken = websocket.socket.stream.link.written.len();
        assert!((1..=MAX_BUFFERED_BYTES + 200).contains(&taken), "{taken}");
    }

    #[test]
    fn a_large_frame_is_returned_before_its_end_has_arrived() {
        let payload: Vec<u8> = (0..100_001_u32).map(|at| (at % 251) as u8).collect();
        let frame = masked(OpCode::Data(Data::Binary), &payload);
        let mut chunks = frame.chunks(999).map(<[u8]>::to_vec);
        let link = ScriptedLink { chunks: chunks.by_ref().take(50).collect(), ..ScriptedLink::default() };
        let mut websocket = WebSocket::new(link, BytesMut::new(), 1 << 20);
        let (first, _) = read_all(&mut websocket);
        assert!(first.len() > 45_000);
        websocket.socket.stream.link.chunks.extend(chunks);
        assert_eq!([first, read_all(&mut websocket).0].concat(), payload);
    }

    #[test]
    fn outbound_message_size_is_bounded() {
        let mut websocket = websocket(vec![], &[usize::MAX; 4]);
        let large = vec![7; 3 * MAX_OUTBOUND_MESSAGE];
        assert_eq!(
            websocket.write(&[IoSlice::new(&large), IoSlice::new(&large)]).unwrap(),
            MAX_OUTBOUND_MESSAGE
        );
    }

    #[test]
    fn empty_messages_yield_to_other_tasks() {
        let empty = masked(OpCode::Data(Data::Binary), b"").repeat(2 * MESSAGES_PER_READ);
        let mut websocket = websocket(vec![empty], &[]);
        let result = websocket.read(&mut BytesMut::with_capacity(64));
        assert_eq!(result.unwrap_err().kind(), io::ErrorKind::WouldBlock);
        let mut context = Context::from_waker(std::task::Waker::noop());
        assert!(websocket.poll_readable(&mut context).is_pending(), "others first");
        assert!(websocket.poll_readable(&mut context).is_ready(), "then what is left");
    }

    #[test]
    fn data_before_an_error_is_returned_first() {
        let chunk =
            [masked(OpCode::Data(Data::Binary), b"good"), masked(OpCode::Data(Data::Text), b"bad")].concat();
        let mut websocket = websocket(vec![chunk], &[usize::MAX; 4]);
        assert_eq!(read_all(&mut websocket), (b"good".to_vec(), Some(io::ErrorKind::InvalidData)));
        assert!(websocket.socket.stream.link.written.starts_with(&[0x88]), "a Close frame");
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(chunks in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 1..200), 0..8)) {
            let mut websocket = websocket(chunks, &[usize::MAX; 100]);
            let (seen, _) = read_all(&mut websocket);
            prop_assert!(seen.len() < 1600);
        }

        #[test]
        fn cutting_the_bytes_anywhere_changes_nothing(
            payloads in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..300), 1..6),
            cuts in proptest::collection::vec(1..50_usize, 1..40),
        ) {
            let frames: Vec<u8> = payloads.iter().flat_map(|payload| masked(OpCode::Data(Data::Binary), payload)).collect();
            let mut left = frames.as_slice();
            let mut chunks = Vec::new();
            for cut in cuts {
                let (chunk, rest) = left.split_at(cut.min(left.len()));
                chunks.push(chunk.to_vec());
                left = rest;
            }
            chunks.push(left.to_vec());
            chunks.retain(|chunk| !chunk.is_empty());
            let mut websocket = websocket(chunks, &[]);
            prop_assert_eq!(read_all(&mut websocket), (payloads.concat(), Some(io::ErrorKind::WouldBlock)));
        }
    }
}
