//! SASL for brokers before Kafka 2.2, which have only version 0 of `SaslAuthenticate`.
//!
//! The client library always sends version 1. It has the same request, and adds the session's lifetime to the response.

use std::io;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::Stream;

const SASL_HANDSHAKE: u8 = 17;
const API_VERSIONS: u8 = 18;
const SASL_AUTHENTICATE: u8 = 36;
/// Version 0, with the correlation ID 0 and an empty client ID.
const API_VERSIONS_REQUEST: [u8; 10] = [0, API_VERSIONS, 0, 0, 0, 0, 0, 0, 0, 0];
/// The correlation ID, the error code and the number of APIs, which precede each API's key and range of versions.
const API_VERSIONS_PREFIX_BYTES: usize = 10;
const ONLY_VERSION_0: [u8; 6] = [0, SASL_AUTHENTICATE, 0, 0, 0, 0];
const UNLIMITED_LIFETIME: [u8; 8] = [0; 8];
const MAX_FRAME_BYTES: u32 = 512 << 10;

/// Asks the broker for its versions. If it is old, forwards the authentication and the first request after it.
pub(super) async fn translate_if_needed(
    client: &mut impl Stream,
    broker: &mut impl Stream,
) -> io::Result<()> {
    let versions = exchange(broker, &API_VERSIONS_REQUEST).await?;
    let (apis, _) = versions.get(API_VERSIONS_PREFIX_BYTES..).unwrap_or_default().as_chunks();
    if !apis.contains(&ONLY_VERSION_0) {
        return Ok(());
    }
    loop {
        let mut request = read_frame(client).await?;
        let response = match request.as_mut_slice() {
            [0, SASL_HANDSHAKE, ..] => exchange(broker, &request).await?,
            [0, SASL_AUTHENTICATE, 0, version @ 1, ..] => {
                *version = 0;
                [&exchange(broker, &request).await?[..], &UNLIMITED_LIFETIME].concat()
            }
            _ => return write_frame(broker, &request).await,
        };
        write_frame(client, &response).await?;
    }
}

async fn exchange(broker: &mut impl Stream, request: &[u8]) -> io::Result<Vec<u8>> {
    write_frame(broker, request).await?;
    read_frame(broker).await
}

async fn read_frame(stream: &mut impl Stream) -> io::Result<Vec<u8>> {
    let length = stream.read_u32().await?;
    if length > MAX_FRAME_BYTES {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "invalid Kafka frame"));
    }
    let mut frame = vec![0; length as usize];
    stream.read_exact(&mut frame).await?;
    Ok(frame)
}

async fn write_frame(stream: &mut impl Stream, frame: &[u8]) -> io::Result<()> {
    stream.write_all(&[&(frame.len() as u32).to_be_bytes(), frame].concat()).await?;
    stream.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frames(bodies: &[&[u8]]) -> Vec<u8> {
        bodies.iter().flat_map(|body| [&[0, 0, 0, body.len() as u8], *body].concat()).collect()
    }

    #[tokio::test]
    async fn an_old_broker_receives_version_0() {
        let requests = frames(&[b"\0\x11\0\x01PLAIN", b"\0\x24\0\x01secret", b"\0\x03next"]);
        let responses = frames(&[b"\0\0\0\0\0\0\0\0\0\x01\0\x24\0\0\0\0", b"offered", b"accepted"]);
        let mut client = tokio::io::join(&requests[..], Vec::new());
        let mut broker = tokio::io::join(&responses[..], Vec::new());
        translate_if_needed(&mut client, &mut broker).await.unwrap();
        let sent = frames(&[&API_VERSIONS_REQUEST, b"\0\x11\0\x01PLAIN", b"\0\x24\0\0secret", b"\0\x03next"]);
        assert_eq!(*broker.writer(), sent);
        assert_eq!(*client.writer(), frames(&[b"offered", b"accepted\0\0\0\0\0\0\0\0"]));
    }
}
