//! Tests that a state machine's writes do not run on the runtime's threads, which a stalled disk would block.

use std::thread::ThreadId;

use bytes::Bytes;
use tokio::sync::watch;

use super::fixture::{Cluster, Disk, View, command, fast_config};
use crate::{Machine, SnapshotEncoder};

/// A state machine that fails if it writes on the thread that created it.
struct Writes {
    runtime: ThreadId,
    has_records: bool,
    view: watch::Sender<View>,
}

impl Writes {
    fn write(&self) -> Result<(), String> {
        if std::thread::current().id() == self.runtime { Err("blocked the runtime".into()) } else { Ok(()) }
    }
}

impl Machine for Writes {
    fn may_write(&self, command_bytes: usize) -> bool {
        command_bytes > 0 || self.has_records
    }

    fn apply(&mut self, _index: u64, _command: Bytes) -> Bytes {
        self.has_records = true;
        self.write().err().unwrap_or_default().into()
    }

    fn applied(&mut self, index: u64) -> Result<(), String> {
        self.view.send_modify(|view| view.applied = index);
        if self.has_records { self.write() } else { Ok(()) }
    }

    fn should_write_records(&self) -> bool {
        self.has_records
    }

    fn write_records(&mut self) -> Result<(), String> {
        self.has_records = false;
        self.write()
    }

    fn snapshot(&self) -> SnapshotEncoder {
        Box::new(|_| Vec::new())
    }

    fn restore(&mut self, _snapshot: &mut dyn std::io::Read, _index: u64) -> Result<(), String> {
        self.write()
    }
}

#[tokio::test]
async fn records_are_written_on_blocking_threads() {
    let mut cluster = Cluster::start_with(1, 1, fast_config(), Disk::memory, |_, _, view| {
        Box::new(Writes { runtime: std::thread::current().id(), has_records: false, view })
    })
    .await;
    for number in 0..2 {
        assert_eq!(cluster.propose(&command(number, 10)).await.reply, "");
    }
    cluster.group(1).snapshot().await.unwrap();
    cluster.wait_status(1, "a snapshot", |status| status.snapshot > 0).await;
    cluster.kill(1).await;
    cluster.start_node(1).await;
    assert_eq!(cluster.propose(&command(2, 10)).await.reply, "");
    cluster.shutdown().await;
}
