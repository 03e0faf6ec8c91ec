//! The commands and generated pages of the manual.

mod metrics_reference;
mod pub_sub;
mod tutorial;
mod up;
