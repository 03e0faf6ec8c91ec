//! Opens the socket to a broker: directly, from a chosen address, through a proxy or as a Unix socket.
//!
//! Start at [`SocketArguments::open`].

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context as _, anyhow};
use clap::Args;
use tokio::net::{TcpSocket, TcpStream, UnixStream, lookup_host};

use super::client::Stream;
use super::socks::Proxy;
use super::url::without_brackets;

/// How the broker is reached. The default is a direct TCP connection.
#[derive(Debug, Default, Args)]
pub(super) struct SocketArguments {
    /// Connect to this Unix socket instead of a host and port
    #[arg(long, value_name = "PATH", conflicts_with_all = ["bind", "proxy"])]
    unix: Option<PathBuf>,
    /// Connect from this local address or host name
    #[arg(short = 'A', value_name = "ADDRESS")]
    bind: Option<String>,
    // This is not a doc comment, because rustdoc would treat the brackets as links.
    #[arg(
        long,
        value_name = "URL",
        help = "Connect through a SOCKS5 proxy: socks5h://[USER[:PASSWORD]@]HOST[:PORT]"
    )]
    proxy: Option<Proxy>,
    /// Disable Nagle's algorithm, which is also the default
    #[arg(long = "nodelay")]
    _nodelay: bool,
}

impl SocketArguments {
    /// Returns the broker's address for error messages.
    pub(super) fn describe(&self, host: &str, port: u16) -> String {
        self.unix.as_ref().map_or_else(|| format!("{host}:{port}"), |path| path.display().to_string())
    }

    /// Connects, without a timeout.
    pub(super) async fn open(&self, host: &str, port: u16) -> anyhow::Result<Box<dyn Stream>> {
        let address = self.describe(host, port);
        if let Some(path) = &self.unix {
            let stream = UnixStream::connect(path).await;
            return Ok(Box::new(
                stream.map_err(|error| anyhow!("cannot connect to {address}: {error}; check --unix"))?,
            ));
        }
        let Some(proxy) = &self.proxy else {
            return Ok(Box::new(self.tcp(host, port).await.map_err(|error| {
                anyhow!(
                    "cannot connect to {address}: {error:#}; specify the broker with -h and -p, or with a URL"
                )
            })?));
        };
        let failure =
            || format!("cannot connect to {address} through the proxy {}:{}", proxy.host, proxy.port);
        let mut stream = self.tcp(&proxy.host, proxy.port).await.with_context(failure)?;
        proxy.handshake(&mut stream, without_brackets(host), port).await.with_context(failure)?;
        Ok(Box::new(stream))
    }

    async fn tcp(&self, host: &str, port: u16) -> anyhow::Result<TcpStream> {
        let host = without_brackets(host);
        let stream = match &self.bind {
            Some(local) => connect_from(without_brackets(local), host, port)
                .await
                .with_context(|| format!("with -A {local}"))?,
            None => TcpStream::connect((host, port)).await?,
        };
        stream.set_nodelay(true)?;
        Ok(stream)
    }
}

/// Tries each pair of a local and a remote address of the same IP version.
async fn connect_from(local: &str, host: &str, port: u16) -> io::Result<TcpStream> {
    let sources: Vec<SocketAddr> = lookup_host((local, 0)).await?.collect();
    let mut last_error = io::Error::other("one address is IPv4 and the other IPv6");
    for remote in lookup_host((host, port)).await? {
        for source in sources.iter().filter(|source| source.is_ipv4() == remote.is_ipv4()) {
            let attempt = async {
                let socket = if remote.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
                socket.bind(*source)?;
                socket.connect(remote).await
            };
            match attempt.await {
                Ok(stream) => return Ok(stream),
                Err(error) => last_error = error,
            }
        }
    }
    Err(last_error)
}
