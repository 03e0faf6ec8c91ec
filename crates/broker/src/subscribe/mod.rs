//! SUBSCRIBE and UNSUBSCRIBE, including the replay of retained messages to new subscriptions.
//!
//! Start at [`Subscribing`].

mod allowed;
mod exclusive;
mod replay;
mod resume;
mod revoked;
mod service_check;
mod streams;
mod subscribing;
mod switching;
mod sys_values;

pub(crate) use self::exclusive::merge_reasons;
pub(crate) use self::exclusive::{holder, release_exclusive};
pub(crate) use self::replay::Retained;
pub(crate) use self::revoked::{remove_revoked, revoked};
pub(crate) use self::service_check::reauthorize;
pub(crate) use self::subscribing::{Subscribing, route};
pub(crate) use self::sys_values::SysValues;
