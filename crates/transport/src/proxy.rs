//! The PROXY protocol, versions 1 and 2, with which a proxy passes on the client's address.
//!
//! See <https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt>. Only the header is consumed, so the stream after
//! it is untouched. Anyone who can reach such a listener can claim any address, so it must be reachable only by the
//! proxy. Start at [`read`].

use std::io;
use std::net::SocketAddr;

use ppp::{v1, v2};
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt};

/// The number of bytes read to detect the version: the length of the version 2 signature, which is less than the
/// shortest version 1 header.
const SIGNATURE_LEN: usize = 12;

/// The size of the fixed part of a version 2 header, which ends with the length (section 2.2).
const V2_FIXED_LEN: usize = 16;

/// The byte after the signature for version 2 with the LOCAL command.
const LOCAL: u8 = 0x20;

/// The maximum size of a version 1 header (section 2.1).
const MAX_V1_LEN: usize = 107;

/// The maximum size of the variable part of a version 2 header. Addresses take up to 216 bytes, and extensions are
/// skipped.
const MAX_V2_VARIABLE_LEN: usize = 4096;

/// The reason why no valid PROXY header was read.
#[derive(Debug, Error)]
pub enum ProxyError {
    /// The connection closed or broke before the header was complete.
    #[error("incomplete PROXY header: {0}")]
    Link(#[from] io::Error),
    /// The connection starts with something else.
    #[error("missing PROXY header: expected \"PROXY \" or the version 2 signature")]
    Absent,
    /// An invalid version 1 header.
    #[error("malformed PROXY header: {0}")]
    Text(#[from] v1::BinaryParseError),
    /// An invalid version 2 header.
    #[error("malformed PROXY header: {0}")]
    Binary(#[from] v2::ParseError),
    /// The header exceeds the size limit.
    #[error("PROXY header is too long")]
    TooLong,
    /// The header describes a datagram connection.
    #[error("unsupported PROXY header: datagram transport")]
    Datagram,
}

/// Reads the header, and returns the client's address. `None` means that the socket's own address applies, because the
/// command is LOCAL (a health check) or the proxy reports no IP address.
///
/// # Errors
/// Fails if the header is missing or invalid.
pub async fn read(stream: &mut (impl AsyncRead + Unpin)) -> Result<Option<SocketAddr>, ProxyError> {
    let mut header = vec![0; SIGNATURE_LEN];
    stream.read_exact(&mut header).await?;
    if header == v2::PROTOCOL_PREFIX {
        read_binary(stream, header).await
    } else if header.starts_with(b"PROXY ") {
        read_text(stream, header).await
    } else {
        Err(ProxyError::Absent)
    }
}

async fn read_text(
    stream: &mut (impl AsyncRead + Unpin),
    mut header: Vec<u8>,
) -> Result<Option<SocketAddr>, ProxyError> {
    while !header.ends_with(b"\r\n") {
        if header.len() == MAX_V1_LEN {
            return Err(ProxyError::TooLong);
        }
        header.push(stream.read_u8().await?);
    }
    Ok(match v1::Header::try_from(&*header)?.addresses {
        v1::Addresses::Unknown => None,
        v1::Addresses::Tcp4(pair) => Some((pair.source_address, pair.source_port).into()),
        v1::Addresses::Tcp6(pair) => Some((pair.source_address, pair.source_port).into()),
    })
}

async fn read_binary(
    stream: &mut (impl AsyncRead + Unpin),
    mut header: Vec<u8>,
) -> Result<Option<SocketAddr>, ProxyError> {
    let mut rest = [0; V2_FIXED_LEN - SIGNATURE_LEN];
    stream.read_exact(&mut rest).await?;
    let [command, _, high, low] = rest;
    header.extend_from_slice(&rest);
    let length = usize::from(u16::from_be_bytes([high, low]));
    if length > MAX_V2_VARIABLE_LEN {
        return Err(ProxyError::TooLong);
    }
    let mut rest = vec![0; length];
    stream.read_exact(&mut rest).await?;
    if command == LOCAL {
        // The address family and addresses must be ignored, even if they are invalid (section 2.2).
        return Ok(None);
    }
    header.extend_from_slice(&rest);
    let header = v2::Header::try_from(&*header)?;
    if header.protocol == v2::Protocol::Datagram {
        return Err(ProxyError::Datagram);
    }
    Ok(match header.addresses {
        v2::Addresses::IPv4(pair) => Some((pair.source_address, pair.source_port).into()),
        v2::Addresses::IPv6(pair) => Some((pair.source_address, pair.source_port).into()),
        v2::Addresses::Unix(_) | v2::Addresses::Unspecified => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Parses the bytes followed by EOF, and returns the result and the number of unread bytes.
    fn parsed(bytes: &[u8]) -> (Result<Option<SocketAddr>, ProxyError>, usize) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let mut left = bytes;
        let result = runtime.block_on(read(&mut left));
        (result, left.len())
    }

    fn address(text: &str) -> Option<SocketAddr> {
        Some(text.parse().unwrap())
    }

    /// Builds a version 2 header with this command, family and protocol.
    fn binary(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
        let length = u16::try_from(rest.len()).unwrap().to_be_bytes();
        [v2::PROTOCOL_PREFIX, &[0x20 | command, family], &length, rest].concat()
    }

    const IPV4: [u8; 12] = [192, 0, 2, 7, 127, 0, 0, 1, 0x30, 0x39, 0x07, 0x5b];

    #[test]
    fn exactly_the_header_is_read_and_the_address_taken() {
        let ipv6 = [[0; 15].as_slice(), &[1], &[0; 15], &[2], &[0, 80, 0, 81]].concat();
        let with_extension = [IPV4.as_slice(), &[0x04, 0, 3, 1, 2, 3]].concat();
        let cases: [(Vec<u8>, Option<SocketAddr>); 9] = [
            (b"PROXY TCP4 192.0.2.7 127.0.0.1 12345 1883\r\n".into(), address("192.0.2.7:12345")),
            (b"PROXY TCP6 2001:db8::7 ::1 12345 1883\r\n".into(), address("[2001:db8::7]:12345")),
            (b"PROXY UNKNOWN\r\n".into(), None),
            (b"PROXY UNKNOWN ffff::1 ffff::2 65535 65535\r\n".into(), None),
            (binary(1, 0x11, &IPV4), address("192.0.2.7:12345")),
            (binary(1, 0x11, &with_extension), address("192.0.2.7:12345")),
            (binary(1, 0x21, &ipv6), address("[::1]:80")),
            (binary(0, 0x11, &IPV4), None), // LOCAL: addresses are ignored
            (binary(1, 0x31, &[b'/'; 216]), None),
        ];
        for (header, wanted) in cases {
            let (result, left) = parsed(&[&header, b"\x10\x00rest".as_slice()].concat());
            assert_eq!((result.unwrap(), left), (wanted, 6), "{header:?}");
        }
        assert_eq!(parsed(&binary(1, 0x00, &[])).0.unwrap(), None);
    }

    #[test]
    fn local_command_ignores_addresses() {
        let short = &IPV4[..5];
        for (family, rest) in
            [(0x00, &[][..]), (0x00, &IPV4), (0x11, &[]), (0x21, short), (0x12, &IPV4), (0xff, short)]
        {
            let (result, left) = parsed(&[&binary(0, family, rest), b"rest".as_slice()].concat());
            assert_eq!((result.unwrap(), left), (None, 4), "{family:#x} {rest:?}");
        }
    }

    #[test]
    fn truncated_headers_are_rejected() {
        for header in [b"PROXY TCP4 192.0.2.7 127.0.0.1 12345 1883\r\n".to_vec(), binary(1, 0x11, &IPV4)] {
            for length in 0..header.len() {
                assert!(matches!(parsed(&header[..length]).0, Err(ProxyError::Link(_))), "{length}");
            }
        }
    }

    #[test]
    fn invalid_headers_are_rejected() {
        let long = [b"PROXY TCP4 ".as_slice(), &[b'1'; 200]].concat();
        let cases: [(&[u8], &str); 11] = [
            (b"\x10\x0e\x00\x04MQTT\x05\x02\x00\x00\x00\x00\x00", "Absent"),
            (b"GET /mqtt HTTP/1.1\r\n", "Absent"),
            (b"proxy TCP4 192.0.2.7 127.0.0.1 1 2\r\n", "Absent"),
            (b"PROXY TCP4 999.0.2.7 127.0.0.1 1 2\r\n", "Text"),
            (b"PROXY TCP4 192.0.2.7 127.0.0.1 1 99999\r\n", "Text"),
            (b"PROXY TCP4 192.0.2.7\r\n", "Text"),
            (b"PROXY \xff\xff\xff\xff\xff\xff\r\n", "Text"),
            (&long, "TooLong"),
            (&binary(7, 0x11, &IPV4), "Binary"),
            (&binary(1, 0x12, &IPV4), "Datagram"),
            (&binary(1, 0x11, &[0; 5000]), "TooLong"),
        ];
        for (bytes, wanted) in cases {
            let shown = format!("{:?}", parsed(bytes).0.unwrap_err());
            assert!(shown.starts_with(wanted), "{bytes:?}: {wanted} expected, {shown}");
        }
        assert!(parsed(&binary(1, 0x11, &IPV4[..5])).0.is_err());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            let _ = parsed(&bytes).0;
        }

        #[test]
        fn arbitrary_bytes_after_a_valid_prefix_do_not_panic(
            text in any::<bool>(),
            bytes in proptest::collection::vec(any::<u8>(), 0..300),
            short in any::<bool>(),
        ) {
            let mut bytes = bytes;
            if short && bytes.len() > 4 {
                // Make the length field match the available bytes.
                let rest = u16::try_from(bytes.len() - 4).unwrap();
                bytes[2..4].copy_from_slice(&rest.to_be_bytes());
            }
            let start: &[u8] = if text { b"PROXY TCP4 " } else { v2::PROTOCOL_PREFIX };
            let _ = parsed(&[start, &bytes].concat()).0;
        }

        #[test]
        fn any_text_line_is_harmless(line in "PROXY (TCP4|TCP6|UNKNOWN)( [0-9a-f:.]{0,20}){0,6}\r\n") {
            let _ = parsed(line.as_bytes()).0;
        }
    }
}
