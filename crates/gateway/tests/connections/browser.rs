//! A Socket.IO client on an in-memory WebSocket, which treats everything it receives as one string.

use std::future::poll_fn;
use std::io::{self, IoSlice};

use bytes::BytesMut;
use tokio::task::JoinHandle;
use zwerm_gateway_socketio::SocketIo;
use zwerm_transport::{Link as _, MemoryLink, Peer};

use crate::client::Server;
use zwerm_fixture::soon;

const UPGRADE: &str = "GET /socket.io/?EIO=4&transport=websocket HTTP/1.1\r\nHost: zwerm\r\nUpgrade: websocket\r\n\
    Connection: Upgrade\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";

pub struct Browser {
    link: MemoryLink,
    served: JoinHandle<()>,
}

impl Browser {
    pub fn open(server: &Server) -> Self {
        let (mut link, server_end) = MemoryLink::pair(64 * 1_024);
        link.write(&[IoSlice::new(UPGRADE.as_bytes())]).unwrap();
        let serving =
            SocketIo::serve(&server.connections, server_end, Peer::local(), server.stop.child_token());
        Self { link, served: tokio::spawn(serving.unwrap()) }
    }

    /// Sends one Engine.IO packet, with an all-zero mask.
    pub fn send(&mut self, text: &str) {
        let length = match u16::try_from(text.len()).unwrap().to_be_bytes() {
            [0, short @ ..126] => vec![0x80 | short],
            [high, low] => vec![0x80 | 126, high, low],
        };
        let frame = [&[0x81], &length[..], &[0; 4], text.as_bytes()].concat();
        self.link.write(&[IoSlice::new(&frame)]).unwrap();
    }

    /// Reads until the output contains `until` or the connection closes, and returns the output.
    pub async fn received(&mut self, until: Option<&str>) -> String {
        let mut received = BytesMut::new();
        while !until.is_some_and(|needle| String::from_utf8_lossy(&received).contains(needle)) {
            soon("more data or EOF", poll_fn(|context| self.link.poll_readable(context))).await.unwrap();
            received.reserve(1_024);
            match self.link.read(&mut received) {
                Ok(0) => break,
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => panic!("{error}"),
                _ => {}
            }
        }
        String::from_utf8_lossy(&received).into_owned()
    }

    pub async fn close(self) {
        drop(self.link);
        self.served.await.unwrap();
    }
}
