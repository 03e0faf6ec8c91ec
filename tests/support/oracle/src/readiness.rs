//! Checks that most nodes stay ready during a fault. P15 binds only the nodes that are ready, so a cluster could otherwise
//! satisfy it by never being ready.
//!
//! The limit is the fault's [`max_unready`](crate::Impairment::max_unready). Start at [`check`].

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::history::EventKind;
use crate::index::HistoryIndex;
use crate::report::{Guarantee, Violation, ViolationKind};

/// Finds the first period in which most nodes were not ready for too long.
pub(crate) fn check(index: &HistoryIndex<'_>) -> Option<Violation> {
    let mut nodes = BTreeMap::new();
    let mut limit = None;
    let mut unready_since = None;
    for (position, event) in index.events.iter().enumerate() {
        if let (Some(since), Some(limit)) = (unready_since, limit)
            && event.at > index.at(since) + limit
        {
            return Some(Violation {
                guarantee: Guarantee::P15,
                kind: ViolationKind::Unready,
                client: Arc::clone(&index.events[since].client),
                message: None,
                description: format!("most nodes were not ready for more than {limit:?}"),
                events: vec![since, position],
            });
        }
        match event.kind {
            EventKind::Readiness { node, ready } => {
                nodes.insert(node, ready);
            }
            EventKind::Impaired(impairment) => limit = impairment.max_unready,
            EventKind::Repaired => limit = None,
            _ => continue,
        }
        let are_most_ready = nodes.values().filter(|ready| **ready).count() > nodes.len() / 2;
        unready_since = (limit.is_some() && !are_most_ready).then(|| unready_since.unwrap_or(position));
    }
    None
}
