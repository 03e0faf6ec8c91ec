//! A TCP relay with latency and a limited rate, which counts what it carries.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Result;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// The properties of each direction of each connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Speed {
    pub(crate) delay: Duration,
    pub(crate) bytes_per_s: f64,
}

impl Speed {
    pub(crate) const UNLIMITED: Self = Self { delay: Duration::ZERO, bytes_per_s: f64::INFINITY };
}

/// Forwards connections from a loopback port to one target. Dropping it closes them.
pub(crate) struct SlowLink {
    pub(crate) address: SocketAddr,
    bytes: Arc<AtomicUsize>,
    /// Dropping the set ends the task.
    task: JoinSet<()>,
}

impl SlowLink {
    pub(crate) async fn start(target: SocketAddr, speed: Speed) -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let mut link = Self { address: listener.local_addr()?, bytes: Arc::default(), task: JoinSet::new() };
        let bytes = Arc::clone(&link.bytes);
        link.task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((near, _)) = listener.accept().await {
                connections.spawn(forward(near, target, speed, Arc::clone(&bytes)));
            }
        });
        Ok(link)
    }

    /// Returns the bytes that it has carried in both directions.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }
}

async fn forward(near: TcpStream, target: SocketAddr, speed: Speed, bytes: Arc<AtomicUsize>) -> Result<()> {
    let far = TcpStream::connect(target).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let ((from_near, to_near), (from_far, to_far)) = (near.into_split(), far.into_split());
    tokio::join!(pump(from_near, to_far, speed, &bytes), pump(from_far, to_near, speed, &bytes));
    Ok(())
}

async fn pump(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, speed: Speed, bytes: &AtomicUsize) {
    let (sender, mut in_flight) = mpsc::channel(1_024);
    let read = async move {
        let mut buffer = vec![0; if speed.bytes_per_s.is_finite() { 1_024 } else { 1 << 16 }];
        let mut free_at = Instant::now();
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            bytes.fetch_add(length, Ordering::Relaxed);
            free_at =
                free_at.max(Instant::now()) + Duration::from_secs_f64(length as f64 / speed.bytes_per_s);
            if sender.send((free_at + speed.delay, buffer[..length].to_vec())).await.is_err() {
                break;
            }
        }
    };
    let write = async move {
        while let Some((due, chunk)) = in_flight.recv().await {
            if due > Instant::now() {
                sleep_until(due).await;
            }
            if to.write_all(&chunk).await.is_err() {
                break;
            }
        }
    };
    tokio::join!(read, write);
}
