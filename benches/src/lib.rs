//! Multi-process benchmarks: `zwerm bench` against a local cluster, the comparison with other brokers, scaling, and
//! disk cost.
//!
//! The `zwerm-bench` crate generates the load, and `zwerm-harness` starts the nodes. `broker` and `running_broker` run
//! brokers with comparable settings, and `work` performs one measurement. The program's subcommands are in
//! `src/commands/`, and the microbenchmarks in `benches/`. Start at [`compare`], [`growth`], [`fleet`],
//! [`steady`] and [`disk`].

pub mod broker;
pub mod compare;
pub mod disk;
mod figures;
pub mod fleet;
pub mod growth;
mod heading;
mod noop_machine;
pub mod options;
mod rabbitmq;
mod running_broker;
pub mod steady;
pub mod work;

pub use noop_machine::NoopMachine;
