//! The commands and generated pages of the manual.

mod exit_codes;
mod metrics_reference;
mod pub_sub;
mod recipes;
mod tutorial;
mod up;
