//! The commands and generated pages of the manual.

mod metrics_reference;
mod pub_sub;
mod recipes;
mod releases;
mod tutorial;
mod up;
