//! What all commands share in dealing with the user's terminal: output, escaping, usage errors and signals.

mod count;
mod escape;
mod output;
mod signals;
mod size;
mod usage;

pub use count::count;
pub use escape::{escape_json, one_line};
pub use output::{OutputClosed, note, output_closed, print, print_json, print_part};
pub use signals::{Hangups, TerminationSignals, on_signal};
pub use size::size;
pub use usage::UsageError;
