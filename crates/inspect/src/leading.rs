//! The beginning of a list that one node returns, cut to fit a reply.

use serde::{Deserialize, Serialize};

use crate::run::{MAX_ITEM_BYTES, json_len};

/// The first items of a list.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Leading<T> {
    pub(crate) items: Vec<T>,
    /// Whether more items follow, because the limit on the count or on the size of a reply was reached.
    pub(crate) has_more: bool,
}

impl<T: Serialize> Leading<T> {
    /// Takes up to `limit` items, as long as they fit a reply. The first one is always taken.
    pub(crate) fn take(all: impl IntoIterator<Item = T>, limit: usize) -> Self {
        let mut items = Vec::new();
        let mut bytes = 0;
        for item in all {
            bytes += json_len(&item) + 1;
            if items.len() == limit || (bytes > MAX_ITEM_BYTES && !items.is_empty()) {
                return Self { items, has_more: true };
            }
            items.push(item);
        }
        Self { items, has_more: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_count_and_the_size_limit_the_items() {
        let taken = |items: Vec<String>, limit| {
            let Leading { items, has_more } = Leading::take(items, limit);
            (items.len(), has_more)
        };
        assert_eq!(taken(vec![String::new(); 3], 3), (3, false));
        assert_eq!(taken(vec![String::new(); 3], 2), (2, true));
        // A control character takes six bytes in JSON.
        assert_eq!(taken(vec!["\u{1}".repeat(60_000); 5], 5), (2, true));
    }
}
