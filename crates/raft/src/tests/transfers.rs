//! A leadership transfer that does not complete is abandoned.

use std::sync::Arc;
use std::time::Duration;

use super::fixture::{Cluster, Disk, command, fast_config};
use crate::{Config, DiskWork};

#[tokio::test(start_paused = true)]
async fn writes_resume_after_the_target_has_missed_a_transfer() {
    let config = Config { disk_work: DiskWork::Inline(Arc::new(|| Duration::ZERO)), ..fast_config() };
    let cluster = Cluster::start(2, 1, config, Disk::memory).await;
    cluster.propose(&command(1, 10)).await;
    let leader = cluster.leader().await;
    let target = 3 - leader;
    cluster.group(target).disable_elections();
    cluster.network.cut(leader, target);
    // The caller gives up early, as one that is shutting down does.
    let transfer = cluster.group(leader).transfer_leader(target);
    assert!(tokio::time::timeout(Duration::from_millis(100), transfer).await.is_err());
    cluster.network.heal();
    tokio::time::sleep(Duration::from_secs(10)).await;
    cluster.group(leader).propose(command(2, 10)).await.unwrap();
    cluster.shutdown().await;
}
