//! Listening TCP and Unix sockets behind one interface. Start at [`Accept`].

use std::io;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use socket2::{Domain, Protocol, SockAddr, SockRef, Socket, TcpKeepalive, Type};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tracing::debug;

use crate::bind::{Bind, SocketFile};
use crate::peer::Peer;

/// The listen backlog, sized for a reconnect storm.
const BACKLOG: i32 = 4096;

/// The idle time before TCP keepalive probes start. They detect dead peers that use no MQTT keep alive.
const TCP_KEEPALIVE_IDLE: Duration = Duration::from_secs(60);

/// A listening socket.
pub trait Accept: Send + Sync + Sized {
    /// An accepted connection.
    type Stream: Send;

    /// Binds and listens. `file` applies only to Unix sockets.
    ///
    /// # Errors
    /// Returns the error from the operating system.
    fn open(bind: &Bind, file: SocketFile) -> io::Result<Self>;

    /// Waits for the next connection. Cancel safe.
    fn accept(&self) -> impl Future<Output = io::Result<(Self::Stream, Peer)>> + Send;

    /// Sets the socket options of an accepted connection.
    fn prepare(stream: &Self::Stream) -> io::Result<()>;

    /// Limits the unsent bytes that the kernel buffers for each later connection, where that is possible.
    fn limit_unsent(&self, _bytes: u32) {}

    /// Returns the bound address, with the actual port.
    fn bind(&self) -> io::Result<Bind>;
}

impl Accept for TcpListener {
    type Stream = TcpStream;

    fn open(bind: &Bind, _: SocketFile) -> io::Result<Self> {
        let address = bind.tcp().ok_or(io::ErrorKind::InvalidInput)?;
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
        socket.set_reuse_address(true)?;
        socket.set_nonblocking(true)?;
        if address.is_ipv6() {
            socket.set_only_v6(false)?;
        }
        socket.bind(&address.into())?;
        socket.listen(BACKLOG)?;
        Self::from_std(socket.into())
    }

    async fn accept(&self) -> io::Result<(TcpStream, Peer)> {
        self.accept().await.map(|(stream, address)| (stream, address.into()))
    }

    #[cfg(target_os = "linux")]
    fn limit_unsent(&self, bytes: u32) {
        if let Err(error) = SockRef::from(self).set_tcp_notsent_lowat(bytes) {
            debug!(%error, "failed to limit the send buffers of a listener");
        }
    }

    fn prepare(stream: &TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        SockRef::from(stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(TCP_KEEPALIVE_IDLE))
    }

    fn bind(&self) -> io::Result<Bind> {
        self.local_addr().map(Bind::Tcp)
    }
}

/// A Unix listening socket that removes its file on drop.
#[derive(Debug)]
pub struct UnixSocket {
    socket: UnixListener,
    path: PathBuf,
}

impl SocketFile {
    /// Applies the group and mode to the file at `path`.
    fn prepare(self, path: &Path) -> io::Result<()> {
        if let Some(group) = self.group {
            chown(path, None, Some(group)).map_err(|error| {
                let problem =
                    format!("failed to change the socket file's group to {group} (is the node's user a member?): {error}");
                io::Error::new(error.kind(), problem)
            })?;
        }
        let mut permissions = std::fs::metadata(path)?.permissions();
        permissions.set_mode(self.mode.unwrap_or(permissions.mode() | GROUP_READ_WRITE));
        std::fs::set_permissions(path, permissions)
    }
}

/// The group read and write permission bits.
const GROUP_READ_WRITE: u32 = 0o060;

fn is_stale_socket(path: &Path) -> bool {
    let connected = std::os::unix::net::UnixStream::connect(path);
    connected.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

impl Drop for UnixSocket {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_file(&self.path) {
            debug!(path = %self.path.display(), %error, "failed to remove the Unix socket file");
        }
    }
}

impl Accept for UnixSocket {
    type Stream = UnixStream;

    /// Creates the socket file, replacing a stale one. Fails with `AddrInUse` if another process listens there or the
    /// file is not a socket.
    fn open(bind: &Bind, file: SocketFile) -> io::Result<Self> {
        let Bind::Unix(path) = bind else { return Err(io::ErrorKind::InvalidInput.into()) };
        let metadata = std::fs::symlink_metadata(path);
        if metadata.is_ok_and(|metadata| metadata.file_type().is_socket()) && is_stale_socket(path) {
            std::fs::remove_file(path)?;
        }
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.set_nonblocking(true)?;
        socket.bind(&SockAddr::unix(path)?)?;
        // Set the permissions before listening, so that no unauthorized client can connect in between.
        if let Err(error) = file.prepare(path).and_then(|()| socket.listen(BACKLOG)) {
            std::fs::remove_file(path)?;
            return Err(error);
        }
        Ok(Self { socket: UnixListener::from_std(socket.into())?, path: path.to_owned() })
    }

    async fn accept(&self) -> io::Result<(UnixStream, Peer)> {
        self.socket.accept().await.map(|(stream, _)| (stream, Peer::local()))
    }

    fn prepare(_: &UnixStream) -> io::Result<()> {
        Ok(())
    }

    fn bind(&self) -> io::Result<Bind> {
        Ok(Bind::Unix(self.path.clone()))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[tokio::test]
    async fn unix_socket_replaces_only_a_stale_socket_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mqtt.sock");
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap()); // leaves its file
        let bind = Bind::Unix(path.clone());
        let open = |bind| UnixSocket::open(bind, SocketFile::default());
        let socket = open(&bind).unwrap();
        assert_eq!(socket.bind().unwrap(), Bind::Unix(path.clone()));
        assert_eq!(open(&bind).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        assert!(UnixStream::connect(&path).await.is_ok());
        drop(socket);
        assert!(!path.exists());
        std::fs::write(&path, "a file of somebody").unwrap();
        assert_eq!(open(&bind).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        assert!(path.exists());
    }

    #[tokio::test]
    async fn the_file_of_a_unix_socket_is_open_to_its_group_or_as_configured() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mqtt.sock");
        // This file gets the default mode under the umask of the process.
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        let usual = mode(&path);
        let group = std::fs::metadata(&path).unwrap().gid();
        for (wanted, file) in [
            (usual | 0o060, SocketFile::default()),
            (0o600, SocketFile { mode: Some(0o600), group: None }),
            (0o666, SocketFile { mode: Some(0o666), group: Some(group) }),
        ] {
            let socket = UnixSocket::open(&Bind::Unix(path.clone()), file).unwrap();
            assert_eq!(format!("{:o}", mode(&path)), format!("{wanted:o}"), "{file:?}");
            assert!(UnixStream::connect(&path).await.is_ok());
            drop(socket);
        }
    }
}
