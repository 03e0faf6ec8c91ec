//! The Raft log: the log of each group ([`tail`], [`store`]) and the single thread that writes the logs of all groups
//! ([`writer`]).
//!
//! An append is readable from memory as soon as it returns, and is durable when the writer invokes its callback. The
//! engine stores one record per append ([`crate::record`]), keyed by group and first index.

pub(crate) mod admission;
pub(crate) mod disk;
pub(crate) mod store;
pub(crate) mod tail;
pub(crate) mod writer;
