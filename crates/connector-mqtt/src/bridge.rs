//! One run of a bridge: connecting, waiting and connecting again.
//!
//! The bridge reconnects by itself, because it must remember which messages were unacknowledged when connections failed.
//! Start at [`run`].

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use zwerm_connector::{Backoff, Context, Event, Failure, Link};

use crate::connection::Connection;
use crate::dialer::Dialer;
use crate::exchange::{Departure, Exchange, Queues};
use crate::inbox::Inbox;
use crate::outbox::Outbox;
use crate::reports::Reports;
use crate::retained::RetainedSync;
use crate::settings::Settings;
use crate::subscriptions::Subscriptions;
use crate::translate::Translator;
use crate::watchdog::Awaited;

/// A connection that lasts this long resets the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(30);
/// The least time between two connections. AWS allows each client ID one per second.
const MIN_CONNECT_INTERVAL: Duration = Duration::from_millis(1_100);
/// A lazy bridge also connects when this much is waiting, because the runtime limits the bytes that it offers.
const LAZY_BYTES: usize = 1 << 20;
/// After this many connections have ended with an UNSUBSCRIBE unanswered, the broker is presumed not to tolerate it.
const MAX_LOST_UNSUBSCRIBES: u32 = 4;

/// Runs a bridge until the link is closed or a rejected message stops it.
pub(crate) async fn run(settings: &Settings, context: &Context, link: Link) -> Failure {
    let Link { outbound, reporter, inbound, accepted, retained } = link;
    let translator = Translator::new(&context.cluster_id);
    let mut reports = Reports::new(reporter);
    let retained = RetainedSync::new(settings, context, retained, &mut reports);
    let queues = Queues {
        outbox: Outbox::new(&settings.routes, translator.clone(), outbound, retained),
        inbox: Inbox::new(&settings.routes, translator, inbound, accepted),
        reports,
    };
    let mut bridge = Bridge {
        settings,
        context,
        queues,
        backoff: Backoff::default(),
        has_failed: false,
        lost_unsubscribes: 0,
    };
    let Err(failure) = bridge.run().await;
    failure
}

struct Bridge<'a> {
    settings: &'a Settings,
    context: &'a Context,
    queues: Queues<'a>,
    backoff: Backoff,
    /// Whether the last connection, or the last attempt to connect, has failed.
    has_failed: bool,
    lost_unsubscribes: u32,
}

impl Bridge<'_> {
    async fn run(&mut self) -> Result<Infallible, Failure> {
        let mut dialer = Dialer::new(self.settings, self.context);
        self.wait_for_checkpoint().await?;
        self.wait_for_messages().await?;
        let mut connect_at = Instant::now();
        loop {
            self.while_disconnected(sleep_until(connect_at)).await?;
            let dialed = self.while_disconnected(dialer.dial()).await?;
            connect_at = Instant::now() + MIN_CONNECT_INTERVAL;
            let end = match dialed {
                Ok(connection) => self.exchange(connection).await?,
                Err(failure) => Err(failure),
            };
            match end {
                Ok(Departure::Reconnect) => {}
                Ok(Departure::Idle) => self.wait_for_messages().await?,
                Err(failure) => {
                    self.has_failed = true;
                    connect_at = connect_at.max(Instant::now() + self.backoff.next_delay(None));
                    self.queues.reports.push(Event::Retrying(failure));
                }
            }
        }
    }

    /// Uses a connection until it ends. The outer error means that the bridge must stop.
    async fn exchange(&mut self, mut connection: Connection) -> Result<Result<Departure, Failure>, Failure> {
        let address = connection.address;
        let started = Instant::now();
        self.has_failed = false;
        if connection.unanswered.is_some() {
            self.queues.reports.push(Event::Counted("protocol_downgraded"));
        }
        let reading = self.queues.outbox.retained.start_connection(&connection, &mut self.queues.reports);
        let crossings = self.while_disconnected(reading).await?;
        self.queues.outbox.set_crossings(crossings);
        let retained = &self.queues.outbox.retained;
        let removed = if self.lost_unsubscribes < MAX_LOST_UNSUBSCRIBES {
            retained.removed_filters(address)
        } else {
            Vec::new()
        };
        let mut subscriptions = Subscriptions::new(&self.settings.routes, &connection, removed, |filter| {
            retained.retain_handling(filter)
        });
        let exchange =
            Exchange::new(self.settings, self.context, &mut self.queues, &mut connection, &mut subscriptions);
        let end = exchange.run().await?;
        let Queues { outbox, inbox, reports } = &mut self.queues;
        if subscriptions.awaited() == Some(Awaited::Unsubscription) {
            self.lost_unsubscribes += 1;
            reports.push(Event::Counted("unsubscribe_failed"));
        } else if started.elapsed() >= STABLE_AFTER {
            // The link itself may have been at fault, so the next connection tries once more.
            self.lost_unsubscribes = self.lost_unsubscribes.min(MAX_LOST_UNSUBSCRIBES - 1);
        }
        inbox.end_connection();
        let has_delivered = outbox.end_connection(end.as_ref().err(), reports);
        if has_delivered || started.elapsed() >= STABLE_AFTER {
            self.backoff.reset();
        }
        if end.is_ok() {
            self.while_disconnected(connection.close()).await?;
        }
        let address = &self.settings.addresses[address];
        Ok(end.map_err(|loss| Failure { message: format!("{address}: {}", loss.failure), ..loss.failure }))
    }

    /// Waits for the first attempt to save the checkpoint, so that the next definition knows the filters that this one changes.
    async fn wait_for_checkpoint(&mut self) -> Result<(), Failure> {
        let Queues { outbox, reports, .. } = &mut self.queues;
        while outbox.retained.is_starting() {
            outbox.retained.wait(reports).await;
        }
        reports.send().await
    }

    /// If the bridge is lazy, waits until it has enough messages to connect.
    async fn wait_for_messages(&mut self) -> Result<(), Failure> {
        let Some(lazy) = self.settings.lazy else { return Ok(()) };
        let Queues { outbox, inbox, reports } = &mut self.queues;
        reports.push(Event::Idle);
        while outbox.len() < lazy.messages.into() && outbox.waiting_bytes() < LAZY_BYTES {
            reports.send().await?;
            tokio::select! {
                taken = outbox.take(reports) => taken?,
                forwarded = inbox.forward(false) => forwarded?,
            }
        }
        Ok(())
    }

    /// Waits for a future, and keeps serving the runtime meanwhile.
    async fn while_disconnected<T>(&mut self, future: impl Future<Output = T>) -> Result<T, Failure> {
        let Queues { outbox, inbox, reports } = &mut self.queues;
        let mut future = pin!(future);
        loop {
            if self.settings.drop_qos0_offline && self.has_failed {
                outbox.drop_qos0(reports);
            }
            reports.send().await?;
            tokio::select! {
                output = &mut future => return Ok(output),
                taken = outbox.take(reports) => taken?,
                forwarded = inbox.forward(false) => forwarded?,
            }
        }
    }
}
