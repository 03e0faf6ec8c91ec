//! Reads the snapshot and the log of a group from the storage of a stopped node, for `zwerm recover`.
