//! A TCP relay that stands for the network between a connector and a remote system.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::Result;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

/// Forwards connections from a loopback port to one target. Dropping it closes them.
#[derive(Debug)]
pub(crate) struct Relay {
    address: SocketAddr,
    link: watch::Sender<Link>,
    task: JoinHandle<()>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Link {
    is_cut: bool,
    is_frozen: bool,
    /// The number of cuts so far, by which a connection notices even one that is already over.
    cuts: u64,
    open_connections: usize,
}

impl Relay {
    /// Starts relaying to `target`.
    pub(crate) async fn start(target: SocketAddr) -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let link = watch::Sender::new(Link::default());
        let task = tokio::spawn(accept(listener, target, link.clone()));
        Ok(Self { address, link, task })
    }

    /// Returns the address to connect to.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops forwarding without closing anything, so that the next cut certainly loses what is sent from now on.
    pub(crate) fn freeze(&self) {
        self.link.send_modify(|link| link.is_frozen = true);
    }

    /// Closes all connections, and new ones too until [`Relay::restore`]. Returns how many were open.
    pub(crate) fn cut(&self) -> usize {
        let mut open = 0;
        self.link.send_modify(|link| {
            open = link.open_connections;
            *link = Link { is_cut: true, cuts: link.cuts + 1, ..*link };
        });
        open
    }

    /// Forwards new connections again.
    pub(crate) fn restore(&self) {
        self.link.send_modify(|link| *link = Link { is_cut: false, is_frozen: false, ..*link });
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn accept(listener: TcpListener, target: SocketAddr, link: watch::Sender<Link>) {
    let mut connections = JoinSet::new();
    while let Ok((near, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        let Link { is_cut, cuts, .. } = *link.borrow();
        if !is_cut {
            connections.spawn(forward(near, target, link.clone(), cuts));
        }
    }
}

async fn forward(
    mut near: TcpStream,
    target: SocketAddr,
    link: watch::Sender<Link>,
    cuts: u64,
) -> Result<()> {
    let mut far = TcpStream::connect(target).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    link.send_modify(|link| link.open_connections += 1);
    let mut changes = link.subscribe();
    let is_interrupted = tokio::select! {
        _ = copy_bidirectional(&mut near, &mut far) => false,
        _ = changes.wait_for(|link| link.is_frozen || link.cuts != cuts) => true,
    };
    if is_interrupted {
        changes.wait_for(|link| !link.is_frozen || link.cuts != cuts).await?;
    }
    link.send_modify(|link| link.open_connections -= 1);
    Ok(())
}
