//! Compares this node's certificate revocation lists with those of the others, which each read their own file.
//!
//! Start at [`run`].

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use zwerm_gateway::CrlVersion;

use crate::local::Local;
use crate::query::{Query, ask_all};

const INTERVAL: Duration = Duration::from_secs(5);

/// Asks a node for the newest list of each issuer in each of its files.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct CrlVersions {}

/// A [`CrlVersion`] and its issuer.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct IssuedList {
    issuer: String,
    this_update_s: u64,
    revoked: usize,
}

impl Query for CrlVersions {
    const NAME: &'static str = "crl_versions";
    type Reply = Vec<IssuedList>;

    fn needs_slot(&self) -> bool {
        false
    }

    async fn answer(self, local: &Arc<Local>) -> Vec<IssuedList> {
        let versions = local.revocation.status().into_iter().flat_map(|file| file.versions);
        versions
            .map(|(issuer, CrlVersion { this_update_s, revoked })| IssuedList {
                issuer,
                this_update_s,
                revoked,
            })
            .collect()
    }
}

/// Tells this node's lists about those of all nodes. It returns only if there are none.
pub(crate) async fn run(local: &Arc<Local>) {
    while !local.revocation.status().is_empty() {
        let replies = ask_all(local, CrlVersions {}).await.replies;
        local.revocation.compare(replies.iter().flat_map(|(node, lists)| {
            lists.iter().map(|list| {
                (
                    &*node.name,
                    &*list.issuer,
                    CrlVersion { this_update_s: list.this_update_s, revoked: list.revoked },
                )
            })
        }));
        tokio::time::sleep(INTERVAL).await;
    }
}
