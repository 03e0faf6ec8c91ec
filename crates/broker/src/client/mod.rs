//! The lifecycle of a client on this node: attaching, publishing and subscribing, and teardown.
//!
//! Start at [`Attachment`].

mod ack_timer;
mod admin_unsubscribe;
mod attach;
mod attachment;
mod attempt;
mod clients;
mod context;
mod delivery_check;
mod housekeeping;
mod interruptions;
mod memory_check;
mod permission;
mod review;
mod teardown;
mod tenancy;
mod token_keys;

pub use self::attach::Attached;
pub(crate) use self::attach::Claims;
pub use self::attachment::{Accepted, Admission, Attachment};
pub use self::attempt::Attempt;
pub(crate) use self::clients::Clients;
pub(crate) use self::context::ClientContext;
pub(crate) use self::housekeeping::run_housekeeping;
pub(crate) use self::interruptions::Interruptions;
pub(crate) use self::review::{review, review_decisions};
pub use self::teardown::Detach;
pub use self::token_keys::TokenKeys;
pub(crate) use self::token_keys::disconnect_all_withdrawn;
