//! The server's side of a SOCKS5 handshake (RFC 1928) with a password (RFC 1929). Start at [`read_request`].

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};

use subtle::ConstantTimeEq as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::Stream;

const VERSION: u8 = 5;
const PASSWORD_METHOD: u8 = 2;
const PASSWORD_VERSION: u8 = 1;
const CONNECT: u8 = 1;
const SUCCESS: u8 = 0;
const IPV4: u8 = 1;
const DOMAIN: u8 = 3;
const IPV6: u8 = 4;

/// The address that a client asks for.
pub(super) struct Target {
    pub(super) host: String,
    pub(super) port: u16,
}

/// Authenticates the client, and reads its request.
pub(super) async fn read_request(client: &mut impl Stream, password: &str) -> io::Result<Target> {
    require(client.read_u8().await? == VERSION && read_field(client).await?.contains(&PASSWORD_METHOD))?;
    client.write_all(&[VERSION, PASSWORD_METHOD]).await?;

    require(client.read_u8().await? == PASSWORD_VERSION)?;
    let _user = read_field(client).await?;
    require(read_field(client).await?.ct_eq(password.as_bytes()).into())?;
    client.write_all(&[PASSWORD_VERSION, SUCCESS]).await?;

    let host = match client.read_u32().await?.to_be_bytes() {
        [VERSION, CONNECT, _, IPV4] => Ipv4Addr::from(client.read_u32().await?).to_string(),
        [VERSION, CONNECT, _, IPV6] => Ipv6Addr::from(client.read_u128().await?).to_string(),
        [VERSION, CONNECT, _, DOMAIN] => {
            String::from_utf8(read_field(client).await?).map_err(io::Error::other)?
        }
        _ => return Err(io::ErrorKind::Unsupported.into()),
    };
    Ok(Target { host, port: client.read_u16().await? })
}

/// Tells the client that it is connected.
pub(super) async fn confirm(client: &mut impl Stream) -> io::Result<()> {
    client.write_all(&[VERSION, SUCCESS, 0, IPV4, 0, 0, 0, 0, 0, 0]).await
}

async fn read_field(client: &mut impl Stream) -> io::Result<Vec<u8>> {
    let mut field = vec![0; client.read_u8().await?.into()];
    client.read_exact(&mut field).await?;
    Ok(field)
}

fn require(condition: bool) -> io::Result<()> {
    if condition { Ok(()) } else { Err(io::ErrorKind::PermissionDenied.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_client_with_the_password_is_served() {
        for (greeting, is_served) in [
            (&b"\x05\x02\x00\x02\x01\x01u\x05right"[..], true),
            (b"\x05\x02\x00\x02\x01\x01u\x05wrong", false),
            (b"\x05\x02\x00\x02\x01\x01u\x00", false),
            (b"\x05\x01\x00", false),
        ] {
            let input = [greeting, b"\x05\x01\x00\x03\x05kafka\x23\x85"].concat();
            let target = read_request(&mut tokio::io::join(&input[..], Vec::new()), "right").await;
            let address = target.ok().map(|target| format!("{}:{}", target.host, target.port));
            assert_eq!(address.as_deref(), is_served.then_some("kafka:9093"));
        }
    }
}
