//! Message-oriented WebSocket I/O on a link, for text and binary messages.
//!
//! tungstenite parses frames and replies to pings and close frames. All output, including those replies, is coalesced
//! into one write. Start at [`Frames::read`].

use std::future::poll_fn;
use std::io::{self, Read, Write};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use tokio::time::timeout;
use tungstenite::Message;
use tungstenite::error::Error;
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{CloseCode, Data as Kind, OpCode};
use tungstenite::protocol::{CloseFrame, Role, WebSocketConfig, WebSocketContext};
use zwerm_socketio::engine::Data;
use zwerm_transport::{AnyLink, FrameSplitter, Output, Pieces, Socket, linger};

/// The size in bytes of tungstenite's read buffer, which every connection keeps.
const READ_BUFFER: usize = 128;

/// The size of a message that may arrive in parts while memory is low.
const MAX_UNFINISHED_BYTES: u64 = 8 << 10;

/// The number of buffered output bytes above which tungstenite may not add pongs.
const MAX_BUFFERED_BYTES: usize = 64 * 1024;

/// The payload size in bytes from which a payload is queued without copying.
const ZERO_COPY_THRESHOLD: usize = 4096;

/// A WebSocket after its handshake.
pub(crate) struct Frames {
    wire: FrameSplitter<Wire>,
    context: WebSocketContext,
    /// The close code, if the peer violated the protocol. Nothing more can be read then.
    failed: Option<CloseCode>,
    has_gone_away: bool,
}

/// The link as tungstenite sees it. Writes go to the output buffer.
struct Wire {
    socket: Socket<AnyLink>,
    output: Output,
}

impl Read for Wire {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.socket.read(buffer)
    }
}

impl Write for Wire {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.output.len() > MAX_BUFFERED_BYTES {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.output.tail().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Frames {
    /// Wraps a link. `early` holds bytes read during the handshake, and `max_message_size` limits the size of inbound messages.
    pub(super) fn new(link: AnyLink, early: BytesMut, max_message_size: usize) -> Self {
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BUFFER)
            .write_buffer_size(0)
            .max_message_size(Some(max_message_size))
            .max_frame_size(Some(max_message_size));
        let context = WebSocketContext::new(Role::Server, Some(config));
        Self {
            wire: FrameSplitter::new(
                Wire { socket: Socket::new(link, early), output: Output::default() },
                Pieces::Fragments,
                max_message_size,
            ),
            context,
            failed: None,
            has_gone_away: false,
        }
    }

    /// Returns the next message, or `None` if none is available.
    ///
    /// # Errors
    /// Fails if the peer closed the connection or violated the protocol, or if the link is broken.
    pub(super) fn read(&mut self) -> io::Result<Option<Data>> {
        if self.failed.is_some() {
            return Err(io::ErrorKind::InvalidData.into());
        }
        loop {
            match self.context.read(&mut self.wire) {
                Ok(Message::Text(text)) => {
                    let text = bytestring::ByteString::try_from(Bytes::from(text));
                    return text
                        .map(|text| Some(Data::Text(text)))
                        .map_err(|_| io::ErrorKind::InvalidData.into());
                }
                Ok(Message::Binary(bytes)) => return Ok(Some(Data::Binary(bytes))),
                Ok(Message::Ping(_) | Message::Pong(_) | Message::Frame(_)) => {
                    self.wire.stream.socket.forget_activity()
                }
                Ok(Message::Close(frame)) => {
                    self.has_gone_away = frame.is_some_and(|frame| frame.code == CloseCode::Away);
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                Err(Error::Io(error)) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
                Err(Error::Io(error)) => return Err(error),
                Err(error) => {
                    let is_too_long = matches!(error, Error::Capacity(_));
                    self.failed = Some(if is_too_long { CloseCode::Size } else { CloseCode::Protocol });
                    return Err(io::Error::new(io::ErrorKind::InvalidData, error));
                }
            }
        }
    }

    /// Returns whether bytes of a message have arrived since the last call, even if it is not complete yet.
    pub(super) fn take_activity(&mut self) -> bool {
        self.wire.stream.socket.take_activity()
    }

    /// Whether the client closed with code 1001, as a browser does when its page is closed, reloaded or left.
    pub(super) fn has_gone_away(&self) -> bool {
        self.has_gone_away
    }

    /// Queues a message that consists of `head` followed by `data`.
    pub(super) fn send(&mut self, head: &str, data: Data) {
        let (kind, bytes) = match data {
            Data::Text(text) => (Kind::Text, text.into_bytes()),
            Data::Binary(bytes) => (Kind::Binary, bytes),
        };
        let header = FrameHeader { opcode: OpCode::Data(kind), ..FrameHeader::default() };
        let output = self.wire.stream.output.tail();
        // Writing to a buffer cannot fail.
        let _written = header.format((head.len() + bytes.len()) as u64, &mut output.writer());
        output.extend_from_slice(head.as_bytes());
        if bytes.len() < ZERO_COPY_THRESHOLD {
            output.extend_from_slice(&bytes);
        } else {
            self.wire.stream.output.append(bytes);
        }
    }

    /// Returns the number of buffered output bytes.
    pub(super) fn buffered_len(&self) -> usize {
        self.wire.stream.output.len()
    }

    /// Returns whether any output is buffered, here or in the link.
    pub(super) fn has_buffered_output(&self) -> bool {
        !self.wire.stream.output.is_empty() || self.wire.stream.socket.link.has_buffered_output()
    }

    /// Writes as much as the link accepts, and returns the number of bytes.
    ///
    /// # Errors
    /// Fails if the link is broken.
    pub(super) fn write(&mut self) -> io::Result<usize> {
        let link = &mut self.wire.stream.socket.link;
        match link.flush() {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
            _ => {}
        }
        self.wire.stream.output.write(link)
    }

    /// Returns `true` only if no message is partially read, so that all unread input is still on the link.
    pub(super) fn is_at_message_boundary(&self) -> bool {
        self.wire.unfinished_bytes().is_none()
    }

    /// Returns whether more of a message is being received than a connection may hold while memory is low.
    pub(super) fn has_large_unfinished(&self) -> bool {
        self.wire.unfinished_bytes().is_some_and(|bytes| bytes > MAX_UNFINISHED_BYTES)
    }

    /// Takes the buffered output.
    pub(super) fn take_output(&mut self) -> Bytes {
        self.wire.stream.output.take()
    }

    /// Queues raw bytes. Call it before any message is queued.
    pub(super) fn queue_raw(&mut self, bytes: Bytes) {
        self.wire.stream.output.append(bytes);
    }

    /// Echoes all unread input back on the link, until EOF.
    ///
    /// # Errors
    /// Fails if the link is broken.
    pub(super) async fn echo_unread(self) -> io::Result<()> {
        let mut socket = self.wire.stream.socket;
        let mut output = Output::default();
        let mut buffer = [0; 1024];
        loop {
            match socket.read(&mut buffer) {
                Ok(0) => return linger::finish(&mut socket.link).await,
                Ok(count) => {
                    output.tail().extend_from_slice(buffer.get(..count).unwrap_or_default());
                    linger::write_all(&mut socket.link, &mut output).await?;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    poll_fn(|context| socket.link.poll_readable(context)).await?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    pub(super) fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.wire.stream.socket.link.poll_readable(context)
    }

    pub(super) fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.wire.stream.socket.link.poll_writable(context)
    }

    /// Flushes the output and performs the closing handshake, giving up after `within`.
    pub(super) async fn close(self, within: Duration) {
        let _ = timeout(within, self.close_handshake()).await;
    }

    async fn close_handshake(mut self) {
        let frame = CloseFrame { code: self.failed.unwrap_or(CloseCode::Normal), reason: "".into() };
        let _sent = self.context.close(&mut self.wire, Some(frame));
        if linger::write_all(&mut self.wire.stream.socket.link, &mut self.wire.stream.output).await.is_err() {
            return;
        }
        if self.failed.is_some() {
            let _finished = self.wire.stream.socket.link.finish();
            return linger::drain_to_eof(self.wire.stream.socket.link).await;
        }
        loop {
            match self.read() {
                Ok(Some(_)) => {}
                Ok(None) => {
                    if poll_fn(|context| self.poll_readable(context)).await.is_err() {
                        return;
                    }
                }
                Err(_) => break,
            }
        }
        let _finished = self.wire.stream.socket.link.finish();
    }
}
