//! Decides which commands can wait for a commit cycle without slowing their clients down.
//!
//! A client that waits for each reply loses throughput with every delay, so its commands leave at once. Two kinds of
//! client lose none:
//!
//! * One that sends so rarely that a cycle is a small part of its pauses, as most devices do.
//! * One that sends on its own schedule. It shows this by sending again after a pause in which it got no reply. A client
//!   that is limited by a window sends in bursts that follow the replies instead. Prompt replies hide the difference, so a
//!   command waits now and then as a probe.
//!
//! Clients share a fixed number of slots by the hash of their ID. A wrong guess costs at most one interval of latency, or a
//! commit that could have been shared. Start at [`Sender::send`].

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use zwerm_routing::stable_id;

const SLOTS: usize = 4_096;
/// A client sends rarely if its commands are this many intervals apart on average. If it does wait for each reply, it
/// loses at most the inverse of this from its rate.
const RARE_INTERVALS: u32 = 10;
/// The number of commands that such a client may send at once. One message can need several.
const RARE_BURST: u32 = 6;
/// Commands that are closer together than this are one burst.
const MIN_PAUSE: Duration = Duration::from_millis(1);
/// The number of commands that can wait after a client has shown that it keeps its own schedule.
const SCHEDULE_CREDIT: u8 = 12;
/// The credit that a command uses up if it continues a burst.
const BURST_COST: u8 = 3;
/// The number of intervals between probes. A client that waits for each reply loses about the inverse of this from its rate.
const PROBE_INTERVALS: u32 = 64;
/// The number of subscribe commands and retained messages after a claim that are part of the join, and for how long.
const COMMANDS_PER_JOIN: u8 = 3;
const JOIN_TIME: Duration = Duration::from_secs(2);

/// The recent behavior of this node's clients.
#[derive(Debug)]
pub(crate) struct Senders(Box<[Mutex<Sender>]>);

/// The place of a client in [`Senders`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct Slot(usize);

impl Slot {
    pub(crate) fn of(client_id: &str) -> Self {
        Self((stable_id(client_id) % SLOTS as u64) as usize)
    }
}

impl Senders {
    pub(crate) fn new() -> Self {
        let sender = Sender::new(Instant::now());
        Self((0..SLOTS).map(|_| Mutex::new(sender)).collect())
    }

    pub(crate) fn lock(&self, slot: Slot) -> MutexGuard<'_, Sender> {
        self.0[slot.0].lock()
    }
}

/// The recent behavior of the clients in one slot.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sender {
    last_sent: Instant,
    /// When a client that sends rarely would have sent as much (the generic cell rate algorithm).
    rare_at: Instant,
    /// When a command could last wait.
    last_waited: Instant,
    /// Whether no reply has arrived since `last_sent`.
    is_unanswered: bool,
    credit: u8,
    join_commands: u8,
    join_until: Instant,
}

impl Sender {
    fn new(now: Instant) -> Self {
        Self {
            last_sent: now,
            rare_at: now,
            last_waited: now,
            is_unanswered: false,
            credit: 0,
            join_commands: 0,
            join_until: now,
        }
    }

    /// Returns whether a command would continue a burst.
    pub(crate) fn is_burst(&self, now: Instant) -> bool {
        now < self.last_sent + MIN_PAUSE
    }

    /// Records a command, and returns whether it can wait for a cycle with this interval.
    pub(crate) fn send(&mut self, now: Instant, interval: Duration) -> bool {
        let is_burst = self.is_burst(now);
        self.last_sent = now;
        self.credit = match (is_burst, std::mem::replace(&mut self.is_unanswered, true)) {
            (true, _) => self.credit.saturating_sub(BURST_COST),
            (false, true) => SCHEDULE_CREDIT,
            (false, false) => self.credit.saturating_sub(1),
        };
        let spacing = interval * RARE_INTERVALS;
        let rare_at = self.rare_at.max(now) + spacing;
        self.rare_at = rare_at.min(now + spacing * RARE_BURST);
        let is_probe = !is_burst && now >= self.last_waited + interval * PROBE_INTERVALS;
        let can_wait = rare_at == self.rare_at || self.credit > 0 || is_probe;
        if can_wait {
            self.last_waited = now;
        }
        can_wait
    }

    /// Records a reply. Call it before the client can react to it.
    pub(crate) fn answer(&mut self) {
        self.is_unanswered = false;
    }

    /// Records a claim.
    pub(crate) fn begin_join(&mut self, now: Instant) {
        let left = if now < self.join_until { self.join_commands } else { 0 };
        (self.join_commands, self.join_until) = (left.saturating_add(COMMANDS_PER_JOIN), now + JOIN_TIME);
    }

    /// Counts a command as part of a join, and returns false if the join is over.
    pub(crate) fn continue_join(&mut self, now: Instant) -> bool {
        let is_joining = self.join_commands > 0 && now < self.join_until;
        self.join_commands -= u8::from(is_joining);
        is_joining
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Repeats a script in which `s` sends, `a` answers, `.` takes 1 ms and `_` takes 50 ms. Returns how many commands
    /// could wait in the last of 20 rounds.
    fn waiting(prelude: &str, script: &str) -> usize {
        let mut now = Instant::now();
        let mut sender = Sender::new(now);
        let mut run = |script: &str| {
            let mut waiting = 0;
            for step in script.chars() {
                match step {
                    's' => waiting += usize::from(sender.send(now, Duration::from_millis(4))),
                    'a' => sender.answer(),
                    '.' => now += Duration::from_millis(1),
                    _ => now += Duration::from_millis(50),
                }
            }
            waiting
        };
        run(prelude);
        run(&script.repeat(19));
        run(script)
    }

    #[test]
    fn only_clients_that_do_not_wait_for_replies_can_wait() {
        for (client, script, expected) in [
            ("a device", "s.a_", 1),
            ("a device with several readings", "ssss.a____", 4),
            ("a back end with a schedule", "s..s..a", 2),
            ("one message in flight", "sa", 0),
            ("one message in flight over a network", "s....a.....", 0),
            ("a window of two", "ss....a.", 0),
            ("a window of ten", "ssssssssss....a", 0),
        ] {
            for prelude in ["", "s..s..s..a", "sssssssssssssssssa"] {
                assert_eq!(waiting(prelude, script), expected, "{client} after {prelude:?}");
            }
        }
    }

    #[test]
    fn a_client_that_gets_prompt_replies_is_probed_rarely() {
        // The script takes 1,024 ms.
        assert_eq!(waiting("", &"sa..".repeat(512)), 4);
    }

    #[test]
    fn a_join_ends_after_a_few_commands_or_seconds() {
        let now = Instant::now();
        let mut sender = Sender::new(now);
        assert!(!sender.continue_join(now));
        sender.begin_join(now);
        assert!(!sender.continue_join(now + JOIN_TIME));
        assert_eq!((0..100).filter(|_| sender.continue_join(now)).count(), usize::from(COMMANDS_PER_JOIN));
    }
}
