//! The result of an operation on many clients or messages.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::Missing;

/// The result for one page of the selected clients or messages.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct BulkResult {
    /// How many were affected, or without `confirm` would be.
    pub count: u64,
    /// Up to 10 of their client IDs or topics.
    pub examples: Vec<String>,
    /// Whether the operation was carried out.
    pub confirmed: bool,
    /// The cursor to pass as `after` for the next page, or `null` after the last one.
    pub next: Option<String>,
    /// The nodes and shards that did not respond, and whose clients or messages may have been left out.
    pub missing: Vec<Missing>,
}

impl BulkResult {
    /// The maximum length of `examples`.
    pub const MAX_EXAMPLES: usize = 10;
}
