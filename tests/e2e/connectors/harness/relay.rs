//! A TCP relay that stands for the network between a connector and a remote system.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::Result;
use tokio::io::{AsyncReadExt as _, copy, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use zwerm_harness::until;

use super::CONNECTOR_DEADLINE;

/// Forwards connections from a loopback port to one target. Dropping it closes them.
#[derive(Debug)]
pub(crate) struct Relay {
    address: SocketAddr,
    link: watch::Sender<Link>,
    task: JoinHandle<()>,
}

/// One half of a connection.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Direction {
    /// What is sent to the target.
    Requests,
    /// What the target sends.
    Replies,
}

#[derive(Debug, Clone, Copy, Default)]
struct Link {
    is_cut: bool,
    is_frozen: bool,
    discards: Option<Direction>,
    has_discarded: bool,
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

    /// Discards the data in one direction. The connections that this affects do not recover after [`Relay::restore`].
    pub(crate) fn discard(&self, direction: Direction) {
        self.link
            .send_modify(|link| *link = Link { discards: Some(direction), has_discarded: false, ..*link });
    }

    /// Waits until data has been lost since [`Relay::discard`].
    pub(crate) async fn wait_for_discarded_data(&self) -> Result<()> {
        let has_discarded = async || self.link.borrow().has_discarded.then_some(());
        until("data in flight", CONNECTOR_DEADLINE, has_discarded).await.map(drop)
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
        self.link
            .send_modify(|link| *link = Link { is_cut: false, is_frozen: false, discards: None, ..*link });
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
        biased;
        _ = changes.wait_for(|link| link.is_frozen || link.cuts != cuts) => true,
        () = transfer(&mut near, &mut far, &link) => false,
    };
    if is_interrupted {
        changes.wait_for(|link| !link.is_frozen || link.cuts != cuts).await?;
    }
    link.send_modify(|link| link.open_connections -= 1);
    Ok(())
}

/// Moves data until the connection ends.
async fn transfer(near: &mut TcpStream, far: &mut TcpStream, link: &watch::Sender<Link>) {
    let mut changes = link.subscribe();
    let discards = tokio::select! {
        biased;
        Ok(link) = changes.wait_for(|link| link.discards.is_some()) => link.discards,
        _ = copy_bidirectional(near, far) => None,
    };
    let (muted, other) = match discards {
        Some(Direction::Requests) => (near, far),
        Some(Direction::Replies) => (far, near),
        None => return,
    };
    let (mut from_muted, mut to_muted) = muted.split();
    let discard = async {
        while let Ok(1..) = from_muted.read(&mut [0; 4_096]).await {
            link.send_modify(|link| link.has_discarded = true);
        }
    };
    tokio::select! {
        () = discard => {}
        _ = copy(other, &mut to_muted) => {}
    }
}
