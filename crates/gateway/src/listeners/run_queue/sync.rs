//! The synchronization primitives of `connection.rs`, which `model.rs` replaces with those of a model checker.

pub(super) use std::sync::atomic::AtomicBool;

pub(super) use parking_lot::Mutex;
pub(super) use tokio::sync::mpsc::Sender;
