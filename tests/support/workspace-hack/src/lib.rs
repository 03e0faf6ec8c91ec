//! An empty crate that lets `cargo test --workspace` reuse what `cargo run` has compiled. Start at its `Cargo.toml`.
//!
//! Cargo gives a dependency the features that the selected packages ask for. Tests ask for more, such as tokio's
//! `test-util`, so tokio and everything above it would be compiled twice. This crate asks for the same features, and
//! `cargo run` selects it as a default member of the workspace. `.ci/lint` reports a feature that is missing here.
//!
//! Unlike with cargo-hakari, no crate depends on this one. `cargo install` and the packages select only `zwerm`, and
//! therefore get none of these features.
