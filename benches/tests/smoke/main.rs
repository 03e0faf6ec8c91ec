//! Smoke tests, which run the benchmarks with tiny workloads and check that everything is measured.

mod compare;
mod fleet;
mod growth;
mod quick_run;
mod steady;
