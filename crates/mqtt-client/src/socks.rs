//! The client side of SOCKS5 (RFC 1928) with password authentication (RFC 1929), for `--proxy`.
//!
//! `tokio-socks` cannot replace it, because that crate rejects the empty password of `socks5h://USER@HOST`.
//!
//! Start at [`Proxy::handshake`].

use std::net::IpAddr;
use std::str::FromStr;

use anyhow::{Context as _, bail, ensure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::client::Stream;
use super::url::Url;

const VERSION: u8 = 5;
const NO_AUTHENTICATION: u8 = 0;
const PASSWORD: u8 = 2;
const PASSWORD_VERSION: u8 = 1;
const CONNECT: u8 = 1;
const IPV4: u8 = 1;
const DOMAIN_NAME: u8 = 3;
const IPV6: u8 = 4;

/// A proxy's address and credentials.
#[derive(Debug, Clone)]
pub(super) struct Proxy {
    pub(super) host: String,
    pub(super) port: u16,
    username: Option<String>,
    password: String,
}

impl FromStr for Proxy {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let authority = text.strip_prefix("socks5h://").ok_or("expected socks5h://host")?;
        let url = Url::from_authority(authority.trim_end_matches('/'))?;
        // These are the escapes that Mosquitto's clients decode.
        let decode = |text: String| {
            text.replace("%3A", ":").replace("%3a", ":").replace("%40", "@").replace("%25", "%")
        };
        Ok(Self {
            host: url.host,
            port: url.port.unwrap_or(1080),
            username: url.username.map(decode),
            password: url.password.map(decode).unwrap_or_default(),
        })
    }
}

impl Proxy {
    /// Asks the proxy at the other end of `stream` to connect it to a host, whose name the proxy resolves.
    pub(super) async fn handshake(
        &self,
        stream: &mut dyn Stream,
        host: &str,
        port: u16,
    ) -> anyhow::Result<()> {
        self.authenticate(stream).await?;
        let (kind, address) = match host.parse() {
            Ok(IpAddr::V4(address)) => (IPV4, address.octets().to_vec()),
            Ok(IpAddr::V6(address)) => (IPV6, address.octets().to_vec()),
            Err(_) => (DOMAIN_NAME, with_length("host name", host)?),
        };
        stream.write_all(&[&[VERSION, CONNECT, 0, kind][..], &address, &port.to_be_bytes()].concat()).await?;
        let [_, reply, _, kind] = stream.read_u32().await?.to_be_bytes();
        match reply {
            0 => {}
            2 => bail!("the proxy's rules do not allow the connection"),
            3 | 4 | 6 => bail!("the proxy cannot reach the broker; check -h"),
            5 => bail!("the broker's host refused the connection; check -p"),
            code => bail!("the proxy failed with reply code {code}"),
        }
        let length = match kind {
            IPV4 => 4,
            IPV6 => 16,
            DOMAIN_NAME => usize::from(stream.read_u8().await?),
            _ => bail!("the proxy sent an unknown address type"),
        };
        // The reply ends with the proxy's own address and port.
        stream.read_exact(&mut vec![0; length + 2]).await?;
        Ok(())
    }

    async fn authenticate(&self, stream: &mut dyn Stream) -> anyhow::Result<()> {
        let greeting: &[u8] = match self.username {
            Some(_) => &[VERSION, 2, NO_AUTHENTICATION, PASSWORD],
            None => &[VERSION, 1, NO_AUTHENTICATION],
        };
        stream.write_all(greeting).await?;
        match (stream.read_u16().await?.to_be_bytes(), &self.username) {
            ([VERSION, NO_AUTHENTICATION], _) => {}
            ([VERSION, PASSWORD], Some(name)) => {
                let request = [
                    vec![PASSWORD_VERSION],
                    with_length("user name", name)?,
                    with_length("password", &self.password)?,
                ];
                stream.write_all(&request.concat()).await?;
                let [_, status] = stream.read_u16().await?.to_be_bytes();
                ensure!(status == 0, "the proxy rejected the user name or password in --proxy");
            }
            ([VERSION, _], None) => bail!("the proxy requires authentication; add USER:PASSWORD@ to --proxy"),
            ([VERSION, _], Some(_)) => bail!("the proxy does not accept password authentication"),
            _ => bail!("the server is not a SOCKS5 proxy; check --proxy"),
        }
        Ok(())
    }
}

fn with_length(name: &str, text: &str) -> anyhow::Result<Vec<u8>> {
    let length =
        u8::try_from(text.len()).ok().with_context(|| format!("SOCKS5 limits the {name} to 255 bytes"))?;
    Ok([&[length][..], text.as_bytes()].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_user_without_a_password_sends_an_empty_one() {
        let replies: &[u8] = &[5, 2, 1, 0, 5, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        let mut stream = tokio::io::join(replies, Vec::new());
        let proxy: Proxy = "socks5h://anna@proxy".parse().unwrap();
        proxy.handshake(&mut stream, "broker", 258).await.unwrap();
        let requests: [&[u8]; 3] =
            [&[5, 2, 0, 2], b"\x01\x04anna\x00", b"\x05\x01\x00\x03\x06broker\x01\x02"];
        assert_eq!(*stream.writer(), requests.concat());
    }

    #[tokio::test]
    async fn refusals_are_explained() {
        let cases: [(&str, &[u8], &str); 4] = [
            ("socks5h://proxy", b"HTTP/1.1 400", "not a SOCKS5 proxy"),
            ("socks5h://proxy", &[5, 0xff], "requires authentication"),
            ("socks5h://anna:wrong@proxy", &[5, 2, 1, 1], "rejected the user name or password"),
            ("socks5h://proxy", &[5, 0, 5, 5, 0, 1], "refused the connection"),
        ];
        for (url, replies, expected) in cases {
            let mut stream = tokio::io::join(replies, tokio::io::sink());
            let error =
                url.parse::<Proxy>().unwrap().handshake(&mut stream, "broker", 1883).await.unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
