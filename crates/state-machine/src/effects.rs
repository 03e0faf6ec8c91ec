//! The side effects of applied commands, which the caller carries out. Start at [`Effects`].

use smol_str::SmolStr;

use crate::records::Message;

/// The work that the commands since the last [`Shard::take_effects`](crate::Shard::take_effects) leave to every
/// replica. Message bodies are stored outside the state machine, keyed by number.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Effects {
    /// The messages to store, by ascending number. Those already released again are omitted.
    pub stored: Vec<(u64, Message)>,
    /// The numbers of messages to delete, ascending. They will never be referenced again. Some may never have appeared
    /// in `stored`.
    pub deleted: Vec<u64>,
    /// The client IDs that may have more to send or whose owner changed, sorted and without duplicates.
    pub touched: Vec<SmolStr>,
    /// The client IDs whose queue dropped a message because it was full. An ID may appear more than once.
    pub overflowed: Vec<SmolStr>,
    /// The number of persistent sessions that expired.
    pub expired: u64,
}
