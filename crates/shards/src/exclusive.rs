//! Exclusive subscriptions across shards: acquires a filter even if its previous holder died with its node, and cleans
//! up stale holders.
//!
//! The filter's shard records the holder, and the holder's own shard determines whether it is still alive
//! (`state-machine/src/exclusive.rs`). Start at [`Exclusives::acquire`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use zwerm_control::{Groups, Membership, group_of};
use zwerm_state_machine::records::{AcquireExclusive, CheckExclusive, Holder, ReleaseExclusive};

use crate::commands::Shards;
use crate::proposal_queue::ShardError;
use crate::replica::ShardView;
use crate::replicas::Replicas;
use crate::takeover::Takeovers;

/// The interval between sweeps for stale holders. A sweep checks `SWEEP_BATCH_SIZE` holders of each shard, and goes on while
/// it finds stale ones, so that it keeps up with clients that come and go.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);
const SWEEP_BATCH_SIZE: usize = 256;
/// The number of attempts to replace a stale holder, in a race with other clients, before the filter counts as taken.
const MAX_ATTEMPTS: usize = 4;

/// Acquires and releases exclusive filters.
#[derive(Debug)]
pub struct Exclusives {
    membership: Arc<Membership>,
    shards: Arc<Shards>,
    replicas: Arc<Replicas>,
    groups: Arc<Groups>,
    takeovers: Arc<Takeovers>,
}

impl Exclusives {
    /// Creates the manager. `takeovers` closes any remaining connection of a stale holder.
    #[must_use]
    pub fn new(
        membership: Arc<Membership>,
        shards: Arc<Shards>,
        replicas: Arc<Replicas>,
        groups: Arc<Groups>,
        takeovers: Arc<Takeovers>,
    ) -> Self {
        Self { membership, shards, replicas, groups, takeovers }
    }

    /// Acquires an exclusive filter for a connection on this node. Returns `false` if another client holds it. After
    /// `true`, every node has closed any remaining connection of the previous holder.
    ///
    /// # Errors
    /// See [`ShardError`].
    pub async fn acquire(&self, filter: &str, by: &Holder) -> Result<bool, ShardError> {
        let mut gone = None;
        for _ in 0..MAX_ATTEMPTS {
            let request =
                AcquireExclusive { filter: filter.to_owned(), by: Some(by.clone()), gone: gone.take() };
            let holder = self.shards.client_of(filter)?.acquire_exclusive(request).await?;
            if holder == *by {
                return Ok(true);
            }
            let holds = CheckExclusive { filter: filter.to_owned(), by: Some(holder.clone()) };
            let held = self.shards.client_of(&holder.client_id)?.check_exclusive(holds).await?;
            if held.held {
                return Ok(false);
            }
            self.takeovers.notify_all(&holder.client_id, held.before).await;
            gone = Some(holder);
        }
        Ok(false)
    }

    /// Releases an exclusive filter, and returns when that is committed.
    ///
    /// # Errors
    /// See [`ShardError`].
    pub async fn release(&self, filter: &str, by: &Holder) -> Result<(), ShardError> {
        self.shards
            .client_of(filter)?
            .release_exclusive(ReleaseExclusive { filter: filter.to_owned(), by: Some(by.clone()) })
            .await
    }

    /// Removes stale holders from the shards that this node leads, resuming at the cursors in `cursors`. Runs
    /// automatically every minute.
    pub async fn sweep(&self, cursors: &mut BTreeMap<u32, String>) {
        for (shard, view) in &*self.replicas.all() {
            if self.groups.leads(group_of(*shard)) {
                let cursor = cursors.entry(*shard).or_default();
                while self.sweep_batch(view, cursor).await && !cursor.is_empty() {}
            } else {
                cursors.remove(shard);
            }
        }
    }

    /// Sweeps until the node stops.
    pub async fn run_sweeper(&self) {
        let mut cursors = BTreeMap::new();
        loop {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            self.sweep(&mut cursors).await;
        }
    }

    /// Returns whether it has removed a holder.
    async fn sweep_batch(&self, view: &ShardView, cursor: &mut String) -> bool {
        let state = view.state();
        let owned = |(filter, holder): (&str, &Holder)| (filter.to_owned(), holder.clone());
        let batch: Vec<_> = state.exclusives(cursor).take(SWEEP_BATCH_SIZE).map(owned).collect();
        drop(state);
        cursor.clear();
        if let Some((last, _)) = batch.get(SWEEP_BATCH_SIZE - 1) {
            cursor.push_str(last);
        }
        let outcomes =
            join_all(batch.into_iter().map(|(filter, holder)| self.release_if_stale(filter, holder))).await;
        if let Some(error) = outcomes.iter().find_map(|outcome| outcome.err()) {
            tracing::debug!(%error, "failed to check the holder of an exclusive subscription");
        }
        outcomes.contains(&Ok(true))
    }

    async fn release_if_stale(&self, filter: String, holder: Holder) -> Result<bool, ShardError> {
        let holds = CheckExclusive { filter, by: Some(holder) };
        // Checking a local replica is cheap, so query the leader only for holders that may be stale.
        let local =
            holds.by.as_ref().and_then(|by| self.replicas.get(self.membership.shard_of(&by.client_id)?));
        if local.is_some_and(|view| view.state().may_hold(&holds)) {
            return Ok(false);
        }
        let client = holds.by.as_ref().map(|by| self.shards.client_of(&by.client_id)).transpose()?;
        let Some(client) = client else { return Ok(false) };
        if client.check_exclusive(holds.clone()).await?.held {
            return Ok(false);
        }
        let CheckExclusive { filter, by } = holds;
        self.shards
            .client_of(&filter)?
            .release_exclusive(ReleaseExclusive { filter: filter.clone(), by })
            .await?;
        Ok(true)
    }
}
