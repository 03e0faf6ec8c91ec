//! Reading streams over MQTT (P17): a clean session subscribes to `$SYS/stream/NAME/START/FILTER`.
//!
//! Each such subscription has a task, its [`Reader`], which scans the stream and passes the matching messages to the
//! connection's [`Inbox`]. They bypass the mailbox, where they would delay publishers, and are authorized when the
//! connection takes them (P11). `subscribe/streams.rs` opens the subscriptions.

mod filter;
mod inbox;
mod permission;
mod progress;
mod reader;
mod readers;
mod rejection;

pub use self::filter::{STREAM_PREFIX, StreamFilter, is_stream_filter};
pub(crate) use self::filter::{mount_filter, parse_subscription};
pub(crate) use self::inbox::Inbox;
pub(crate) use self::permission::{check_role, check_roles, record_rejection};
pub use self::progress::Lag;
pub(crate) use self::reader::Reader;
pub use self::reader::{ID_PROPERTY, TIME_PROPERTY};
pub use self::readers::LiveReader;
pub(crate) use self::readers::{Reading, StreamReaders};
pub(crate) use self::rejection::{MAX_READERS_PER_CONNECTION, Rejection};
