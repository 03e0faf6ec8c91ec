//! How a connection ends in order: what the client sent before its last packet takes effect first, and is answered as long
//! as the client listens.
//!
//! DISCONNECT, the end of the stream, a link that breaks and a newer connection of the same client take nothing back.
//! Knows no packets. Start at `Driver::part`.

use std::io;

use tokio::time::Instant;
use tracing::debug;
use zwerm_broker::Attachment;
use zwerm_session::Input;

use crate::driver::{Answers, Driver, next_answer};
use crate::link::Link;
use crate::output::Output;

/// What will end the connection when its turn comes.
#[derive(Debug)]
pub(crate) struct Parting {
    end: Input,
    /// What had come before is read first; it may have a DISCONNECT, which is the end then.
    reads: bool,
    client: Listening,
    /// It ends then, whatever is left.
    until: Instant,
}

/// What a client that goes makes of its answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Listening {
    /// It is owed them.
    Waits,
    /// It gets those that are there.
    Goes,
    /// It hears nothing: the link is broken.
    Gone,
}

impl<L: Link> Driver<L> {
    /// The client said its last.
    pub(crate) fn part(&mut self, end: Input, now: Instant) {
        let until = now + self.shared.config.close_timeout;
        match &mut self.parting {
            _ if self.attachment.is_none() => self.feed(end, now),
            Some(parting) => (parting.end, parting.reads) = (end, false),
            None => self.begin_parting(Parting { end, reads: false, client: Listening::Waits, until }),
        }
    }

    fn begin_parting(&mut self, parting: Parting) {
        self.attachment.iter().for_each(Attachment::parts);
        self.parting = Some(Box::new(parting));
    }

    /// Nothing more can be read, and nobody hears what is written.
    pub(crate) fn cut_off(&mut self, error: &io::Error, now: Instant) {
        debug!(peer = %self.peer, %error, "connection lost");
        self.readable = false;
        self.part(Input::LinkClosed, now);
        if let Some(parting) = &mut self.parting {
            parting.client = Listening::Gone;
        }
    }

    /// Nobody hears what is written; what the client sent before still counts.
    pub(crate) fn broken(&mut self, error: &io::Error, now: Instant) {
        debug!(peer = %self.peer, %error, "connection lost");
        self.read_out(Input::LinkClosed, Listening::Gone, now);
    }

    /// A newer connection of this client waits for this one to end.
    pub(crate) fn make_way(&mut self, end: Input, now: Instant) {
        self.read_out(end, Listening::Goes, now);
    }

    /// Ends when what had come is read.
    fn read_out(&mut self, end: Input, client: Listening, now: Instant) {
        match &mut self.parting {
            _ if self.attachment.is_none() => self.feed(end, now),
            Some(parting) if parting.client == Listening::Gone => {}
            Some(parting) => parting.client = client,
            None => {
                let until = now + self.shared.config.close_timeout;
                self.begin_parting(Parting { end, reads: true, client, until });
                self.readable = true;
            }
        }
    }

    /// Packets of the client still count.
    pub(crate) fn hears(&self) -> bool {
        self.parting.as_ref().is_none_or(|parting| parting.reads)
    }

    /// The link takes what is written.
    pub(crate) fn speaks(&self) -> bool {
        self.parting.as_ref().is_none_or(|parting| parting.client != Listening::Gone)
    }

    /// When it ends at the latest.
    pub(crate) fn parts_at(&self) -> Option<Instant> {
        self.parting.as_ref().map(|parting| parting.until)
    }

    /// Nothing is waited for any more.
    pub(crate) fn is_parted(&self) -> bool {
        self.parting.as_ref().is_some_and(|parting| {
            let has_more = parting.reads && (self.backlog || self.readable);
            let waits = parting.client == Listening::Waits && self.owes_answers();
            !has_more && !waits
        })
    }

    fn owes_answers(&self) -> bool {
        self.busy || self.answers.is_some() || self.session.pending() > 0
    }

    /// Ends the connection when its turn has come.
    pub(crate) fn take_leave(&mut self, now: Instant) {
        if (self.is_parted() || self.parts_at().is_some_and(|until| until <= now))
            && let Some(parting) = self.parting.take()
        {
            if parting.client == Listening::Gone {
                self.output = Output::default();
            }
            self.feed(parting.end, now);
        }
    }
}

/// Waits until all that a client sent has taken effect.
pub(crate) async fn settled(attachment: &mut Attachment, answers: &mut Option<Box<Answers>>) {
    loop {
        attachment.abandon_space_wait();
        if attachment.is_settled() && answers.is_none() {
            return;
        }
        tokio::select! {
            () = attachment.wait() => {}
            _ = next_answer(answers), if answers.is_some() => {}
        }
    }
}
