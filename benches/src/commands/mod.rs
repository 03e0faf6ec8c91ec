//! The subcommands. Each module has its `Arguments` and a function `run`.

pub(crate) mod cluster;
pub(crate) mod compare;
pub(crate) mod disk;
pub(crate) mod events;
pub(crate) mod fleet;
pub(crate) mod growth;
pub(crate) mod raft_cost;
pub(crate) mod steady;
