//! The WebSocket of a simulated Socket.IO client. Start at [`WebSocketClient::open`].

use std::io::{self, Read, Write};

use tungstenite::protocol::Role;
use tungstenite::{Error, Message, WebSocket};

use crate::net::Socket;

/// The maximum size of the response to the upgrade request.
const MAX_HEAD: usize = 4_096;

/// The error for a connection that has closed or failed.
pub(super) struct Closed;

/// A WebSocket that never blocks.
pub(super) struct WebSocketClient {
    socket: WebSocket<SyncStream>,
    /// The response to the upgrade request, until it is complete.
    head: Option<Vec<u8>>,
}

/// Adapts a simulated socket to the `Read` and `Write` traits that tungstenite needs.
struct SyncStream(Socket);

impl Read for SyncStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.0.try_read(buffer.len())?.ok_or(io::ErrorKind::WouldBlock)?;
        buffer.get_mut(..bytes.len()).unwrap_or_default().copy_from_slice(&bytes);
        Ok(bytes.len())
    }
}

impl Write for SyncStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl WebSocketClient {
    /// Sends the upgrade request. If it is not written completely, the caller's timeout ends the connection.
    pub(super) fn open(mut end: Socket, is_recoverable: bool) -> Self {
        let request = format!(
            "GET /socket.io/?EIO=4&transport=websocket&recovery={} HTTP/1.1\r\nHost: zwerm\r\nUpgrade: websocket\r\n\
             Connection: Upgrade\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n",
            u8::from(is_recoverable)
        );
        let _ = end.try_write(request.as_bytes());
        Self {
            socket: WebSocket::from_raw_socket(SyncStream(end), Role::Client, None),
            head: Some(Vec::new()),
        }
    }

    /// Returns the next message, if one has arrived.
    pub(super) fn read(&mut self) -> Result<Option<Message>, Closed> {
        if !self.is_open()? {
            return Ok(None);
        }
        match self.socket.read() {
            Ok(message) => Ok(Some(message)),
            Err(Error::Io(error)) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(_) => Err(Closed),
        }
    }

    /// Sends one Engine.IO packet.
    pub(super) fn send(&mut self, packet: &str) -> Result<(), Closed> {
        self.socket.send(Message::text(packet)).map_err(|_| Closed)
    }

    fn is_open(&mut self) -> Result<bool, Closed> {
        let Some(head) = &mut self.head else { return Ok(true) };
        // The response is read byte by byte, because the bytes after it belong to tungstenite.
        while !head.ends_with(b"\r\n\r\n") {
            match self.socket.get_mut().0.try_read(1) {
                Ok(Some(byte)) if !byte.is_empty() && head.len() < MAX_HEAD => head.extend_from_slice(&byte),
                Ok(None) => return Ok(false),
                _ => return Err(Closed),
            }
        }
        let is_upgraded = head.starts_with(b"HTTP/1.1 101");
        self.head = None;
        is_upgraded.then_some(true).ok_or(Closed)
    }
}
