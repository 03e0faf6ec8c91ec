//! Topic matching: the subscription trie, shared subscriptions, the retained-message index and the cluster's route
//! table.
//!
//! The crate performs no I/O, and the tries are generic over the caller's keys and values. All structures are
//! persistent: cloning is O(1) and gives a snapshot that later changes do not affect. Start at [`FilterTrie`], then
//! [`RouteTable`] and [`RetainedIndex`].

mod compact_routes;
mod destination;
mod filter_trie;
mod hash_trie;
mod levels;
mod matches;
mod member;
mod presence;
mod retained_index;
mod route_table;
mod route_tree;
mod shape;
mod small_map;
mod subscribers;

pub use destination::{Destination, Interest};
pub use filter_trie::{FilterTrie, filter_bytes};
pub use levels::depth_bytes;
pub use matches::{Matches, SharedMatch};
pub use member::{ConnectedMember, MAX_LISTED_MEMBERS, affinity, stable_id};
pub use presence::{EVENTS_PREFIX, EventKind};
pub use retained_index::{RetainedIndex, RetainedMatches};
pub use route_table::RouteTable;
pub use shape::{CompactRoute, RouteKey};
pub use small_map::SmallMap;
