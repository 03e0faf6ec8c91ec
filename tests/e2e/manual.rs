//! The commands and generated pages of the manual.

mod metrics_reference;
mod tutorial;
mod up;
