//! The queues of persistent sessions: message storage, and reading from a local or remote replica, by the
//! session's owner or by the readers of a stream.
//!
//! A queue refers to messages by number. The state machine holds the numbers, and [`MessageStore`] holds the bytes. Any
//! replica can serve reads, because everything it has applied is committed. Start at [`Queues::open`].

mod history;
mod local;
mod message;
mod reader;
mod remote;
mod serve;
mod store;
mod wakeups;

pub use local::Fence;
pub use message::QueuedMessage;
pub use reader::{QueueReader, Queues};
pub use remote::RemoteQueues;
pub use serve::QueueServer;
pub use store::MessageStore;
pub(crate) use store::{MESSAGE_OVERHEAD, cost};
pub(crate) use wakeups::QueueWakeups;
