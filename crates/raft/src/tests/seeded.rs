//! Tests of seeded groups: a node that has never run becomes the leader at startup, and others join later.

use bytes::{BufMut, Bytes};
use zwerm_store::StoreError;

use super::fixture::{Cluster, Disk, GROUP, command, fast_config, with_timeout};
use crate::log::disk::restore;
use crate::{Role, seed};

/// The snapshot of a ledger with these commands.
fn state(commands: &[Bytes]) -> Bytes {
    let mut out = Vec::new();
    for command in commands {
        out.put_u32(u32::try_from(command.len()).unwrap());
        out.put_slice(command);
    }
    out.into()
}

async fn seeded_group_continues_and_grows(disk: fn() -> Disk) {
    let seeded = disk();
    let mut commands = vec![command(1, 10), command(2, 100_000)];
    {
        let stores = seeded.open();
        seed(&stores, GROUP, 1, &state(&commands)).unwrap();
        let log = restore(stores.log.as_ref(), GROUP.0).unwrap();
        assert!(log.vote.is_some() && log.purged.is_some(), "the log continues after the seeded state");
        let again = seed(&stores, GROUP, 1, &state(&[])).unwrap_err();
        assert!(matches!(again, StoreError::Damaged(_)), "{again}");
    }
    let mut cluster = Cluster::start(0, 1, fast_config(), disk).await;
    cluster.set_disk(1, seeded);
    cluster.set_disk(2, disk());
    cluster.start_node(1).await;
    assert!(cluster.group(1).is_initialized().await);
    assert_eq!(cluster.leader().await, 1);
    commands.push(command(3, 10));
    let third = cluster.propose(&commands[2]).await;
    assert_eq!(third.reply, 3_u64.to_be_bytes()[..], "it follows the two seeded commands");
    // This also holds after a restart, because a seed is ordinary on-disk state.
    cluster.kill(1).await;
    cluster.start_node(1).await;
    assert_eq!(*cluster.wait_applied(1, third.index).await.commands, commands);
    cluster.start_node(2).await;
    cluster.wait_status(1, "it leads", |status| status.state == Role::Leader).await;
    // A leader changes the membership only once it has committed an entry of its own term.
    cluster.group(1).linearize().await.unwrap();
    cluster.group(1).add_learner(2).await.unwrap();
    with_timeout("the second node becomes a voter", cluster.group(1).change_voters([1, 2].into(), false))
        .await
        .unwrap();
    commands.push(command(4, 10));
    let fourth = cluster.propose(&commands[3]).await;
    for node in [1, 2] {
        assert_eq!(*cluster.wait_applied(node, fourth.index).await.commands, commands, "node {node}");
    }
    cluster.shutdown().await;
}

#[tokio::test]
async fn seeded_group_continues_and_grows_in_memory() {
    seeded_group_continues_and_grows(Disk::memory).await;
}

#[tokio::test]
async fn seeded_group_continues_and_grows_on_sled() {
    seeded_group_continues_and_grows(Disk::sled).await;
}
