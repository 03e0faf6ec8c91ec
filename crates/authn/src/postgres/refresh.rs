//! Holds the ACL rows of connected clients, and reloads them in the background.
//!
//! Rows expire all at once, when the generation advances. Each load belongs to the generation in which it began, so a slow
//! one never replaces newer rows. A client whose rows cannot be loaded keeps its last ones. Start at [`PostgresBackend::run`].

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use rand::seq::SliceRandom as _;
use tokio::time::{Instant, sleep};
use zwerm_broker::{AclRows, RowSource};

use super::{PostgresBackend, Standing, allow_all, deny_all, parameters};
use crate::client_values::ClientValues;
use crate::monitor::BackendError;

/// The pause between health checks and reloads during an outage.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The number of consecutive failures after which a reload leaves the remaining clients for later.
const MAX_FAILURES: usize = 3;

/// The clients that have rows.
#[derive(Debug, Default)]
pub(super) struct Registry {
    clients: Mutex<Vec<Weak<ClientRows>>>,
    generation: AtomicU64,
    /// The latest generation for which every client has had a response.
    completed: AtomicU64,
}

/// The rows of one client. They are reloaded for as long as the broker holds them.
#[derive(Debug)]
pub(crate) struct ClientRows {
    client: ClientValues,
    standing: Standing,
    loaded: Mutex<Loaded>,
}

#[derive(Debug)]
struct Loaded {
    rows: Arc<AclRows>,
    is_superuser: bool,
    /// The generation of the last response, and whether that was usable.
    generation: u64,
    is_valid: bool,
}

impl RowSource for ClientRows {
    fn current(&self) -> Arc<AclRows> {
        Arc::clone(&self.loaded.lock().rows)
    }
}

impl Registry {
    fn add(&self, client: ClientValues, standing: Standing) -> Arc<ClientRows> {
        let mut clients = self.clients.lock();
        if clients.len() == clients.capacity() {
            clients.retain(|client| client.strong_count() > 0);
            let live = clients.len();
            clients.reserve(live);
        }
        let generation = self.generation.load(Ordering::SeqCst);
        let loaded = Loaded { rows: Arc::new(deny_all()), is_superuser: false, generation, is_valid: true };
        let rows = Arc::new(ClientRows { client, standing, loaded: Mutex::new(loaded) });
        clients.push(Arc::downgrade(&rows));
        rows
    }

    fn all(&self) -> Vec<Weak<ClientRows>> {
        self.clients.lock().clone()
    }

    /// Marks all rows as expired, and returns the new generation.
    fn expire(&self) -> u64 {
        self.generation.fetch_add(1, Ordering::SeqCst) + 1
    }
}

impl PostgresBackend {
    /// Loads the rows of a client that logs in, or returns `None` if no query applies to it.
    pub(crate) async fn rows(
        &self,
        mut client: ClientValues,
        standing: Standing,
    ) -> Result<Option<Arc<ClientRows>>, BackendError> {
        if standing != Standing::Superuser {
            if !self.authorizes() {
                return Ok(None);
            }
            client.password = None;
        }
        // It is registered first, so that a concurrent reload does not miss it.
        let rows = self.registry.add(client, standing);
        self.load(std::slice::from_ref(&rows)).await?;
        Ok(Some(rows))
    }

    /// Reloads expired rows forever, and calls `on_change` after a round that has changed any.
    pub(crate) async fn run(&self, on_change: &(dyn Fn() + Sync)) {
        let mut expired_at = Instant::now();
        self.check_health(false).await;
        loop {
            sleep(RETRY_INTERVAL).await;
            self.check_health(true).await;
            if expired_at.elapsed() >= self.settings.refresh {
                expired_at = Instant::now();
                self.registry.expire();
            }
            let generation = self.registry.generation.load(Ordering::SeqCst);
            if self.registry.completed.load(Ordering::SeqCst) < generation && self.reload(generation).await {
                on_change();
            }
        }
    }

    /// Reloads all rows now, and returns the number of clients for which that failed.
    pub(crate) async fn reload_all(&self) -> usize {
        let generation = self.registry.expire();
        self.reload(generation).await;
        let has_failed = |rows: &Arc<ClientRows>| {
            let loaded = rows.loaded.lock();
            loaded.generation < generation || !loaded.is_valid
        };
        self.registry.all().iter().filter_map(Weak::upgrade).filter(has_failed).count()
    }

    /// Reloads the rows from before `generation`, and returns whether any have changed. It leaves half of the pool to logins.
    async fn reload(&self, generation: u64) -> bool {
        let mut groups = self.expired_groups(generation).await;
        let mut loading = FuturesUnordered::new();
        let mut failures = 0;
        let mut is_complete = true;
        let mut has_changed = false;
        loop {
            while loading.len() < self.settings.pool_size.div_ceil(2)
                && failures < MAX_FAILURES
                && let Some(group) = groups.pop()
            {
                let expired = group
                    .iter()
                    .filter_map(Weak::upgrade)
                    .filter(|rows| rows.loaded.lock().generation < generation);
                let expired: Vec<_> = expired.collect();
                loading.extend((!expired.is_empty()).then_some(async move {
                    let before: Vec<_> = expired.iter().map(|rows| rows.current()).collect();
                    let result = self.load(&expired).await;
                    (
                        result,
                        before
                            .iter()
                            .zip(&expired)
                            .any(|(before, rows)| !Arc::ptr_eq(before, &rows.current())),
                    )
                }));
            }
            let Some((result, is_different)) = loading.next().await else { break };
            has_changed |= is_different;
            failures = if matches!(result, Err(BackendError::Unavailable(_))) { failures + 1 } else { 0 };
            is_complete &= failures == 0;
        }
        if is_complete {
            self.registry.completed.fetch_max(generation, Ordering::SeqCst);
        }
        has_changed
    }

    /// Groups the clients with rows from before `generation` whose queries have the same parameters.
    async fn expired_groups(&self, generation: u64) -> Vec<Vec<Weak<ClientRows>>> {
        let mut groups: HashMap<_, Vec<_>> = HashMap::new();
        for client in self.registry.all() {
            tokio::task::consume_budget().await;
            let Some(rows) = client.upgrade().filter(|rows| rows.loaded.lock().generation < generation)
            else {
                continue;
            };
            let flag = if rows.standing == Standing::Superuser {
                &self.settings.login
            } else {
                &self.settings.superuser
            };
            let values: Vec<_> = flag
                .iter()
                .chain(&self.settings.acl)
                .map(|query| parameters(query, &rows.client, ""))
                .collect();
            groups.entry((rows.standing, self.is_unsafe(&rows.client), values)).or_default().push(client);
        }
        // The order is random, so that the clients whose queries always time out cannot starve the others.
        let mut groups: Vec<_> = groups.into_values().collect();
        groups.shuffle(&mut rand::rng());
        groups
    }

    /// Loads the rows of a group of clients with one set of queries.
    async fn load(&self, group: &[Arc<ClientRows>]) -> Result<(), BackendError> {
        let Some(first) = group.first() else { return Ok(()) };
        let generation = self.registry.generation.load(Ordering::SeqCst);
        let is_superuser = self.is_superuser(&first.client, first.standing).await;
        let result = match &is_superuser {
            Ok(true) => Ok(allow_all()),
            Ok(false) => self.acl_rows(&first.client).await,
            Err(error) => Err(error.clone()),
        };
        let result = result.map(Arc::new);
        for own in group {
            own.loaded.lock().update(generation, is_superuser.as_ref().ok().copied(), &result);
        }
        result.map(drop)
    }
}

impl Loaded {
    fn update(
        &mut self,
        generation: u64,
        is_superuser: Option<bool>,
        result: &Result<Arc<AclRows>, BackendError>,
    ) {
        if self.generation > generation {
            return;
        }
        if !matches!(result, Err(BackendError::Unavailable(_))) {
            self.generation = generation;
            self.is_valid = result.is_ok();
        }
        // A revoked flag must not survive because the rows that replace it are unusable.
        if self.is_superuser && is_superuser == Some(false) {
            self.rows = Arc::new(deny_all());
        }
        self.is_superuser = is_superuser.unwrap_or(self.is_superuser);
        if let Some(rows) = result.as_ref().ok().filter(|rows| **rows != self.rows) {
            self.rows = Arc::clone(rows);
        }
    }
}
