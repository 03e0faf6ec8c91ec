//! Writes a backup from the data directories of stopped nodes.
