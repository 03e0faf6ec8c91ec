//! Read-only access to the journals of a stopped node, for `zwerm recover`.
