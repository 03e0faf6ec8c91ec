//! Nodes whose files are damaged, deleted or rolled back.
