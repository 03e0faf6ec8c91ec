//! Delivery to this node's clients: subscription matching and each client's queue.
//!
//! Start at [`LocalSessions`].

mod acceptance;
mod activity;
mod batch;
mod cache_admission;
mod change_stamps;
mod control_topics;
mod group;
mod implied;
mod local;
mod local_target;
mod mailbox;
mod monitor;
mod outbox_arrivals;
mod path;
mod qos0_topics;
mod redispatch;
mod shared;
mod subscriptions;
mod targets;

pub(crate) use self::acceptance::AckCollector;
pub use self::activity::{
    ClientProtocol, ConnectionInfo, DropReason, Drops, FilterNote, FilterOutcome, MessageRates, Transport,
    Turn,
};
pub(crate) use self::batch::LocalBatch;
pub use self::control_topics::ControlTopic;
pub(crate) use self::group::{Group, Location};
pub(crate) use self::implied::is_implied;
pub(crate) use self::local::LocalSessions;
pub(crate) use self::mailbox::ReplayId;
pub use self::mailbox::{Delivery, is_planned_stop};
pub(crate) use self::mailbox::{Mailbox, ReassignRequest, Waiting};
pub use self::monitor::ConnectionMonitor;
pub(crate) use self::path::{DeliveryPath, Scope};
pub(crate) use self::redispatch::Redispatch;
pub(crate) use self::shared::Picker;
pub(crate) use self::subscriptions::{SessionKey, Subscriber, Subscriptions};
pub(crate) use self::targets::{Receivers, Resolver, Targets, wants};
