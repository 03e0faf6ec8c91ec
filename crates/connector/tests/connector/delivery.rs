//! [`deliver`] with a scripted destination and a paused clock.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use proptest::prelude::*;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use zwerm_connector::{
    BatchLimits, Event, Failure, FailureKind, Link, Message, MessageId, Metadata, OnRejected, Rejection,
    Rejections, Reporter, RuntimeEnd, SendError, Sifting, Sink, deliver,
};

use crate::samples::metadata;

/// A destination that cannot prepare payloads with `!`, rejects batches with `?`, denies those with `#`, and has an
/// internal error at those with `%`.
struct Destination {
    limits: BatchLimits,
    connect_failures: VecDeque<Failure>,
    /// The outcome of each attempt to send, where `None` lets it proceed.
    send_failures: VecDeque<Option<Failure>>,
    /// The answer to every attempt until the given number of them has been made.
    outage: Option<(SendError, usize)>,
    /// Each message takes this long, and a batch times out after 2 s.
    time_per_message: Duration,
    start: Instant,
    /// The time in milliseconds and the payloads of each attempt.
    attempts: Vec<(u128, String)>,
    stored: Vec<String>,
    connections: usize,
    can_sift: bool,
}

impl Sink for &mut Destination {
    type Item = String;

    fn limits(&self) -> BatchLimits {
        self.limits
    }

    async fn connect(&mut self) -> Result<String, Failure> {
        self.connections += 1;
        self.connect_failures.pop_front().map_or_else(|| Ok("remote".to_owned()), Err)
    }

    fn prepare(&mut self, message: &Message) -> Result<(String, usize), Rejection> {
        let text = String::from_utf8(message.payload().to_vec()).unwrap();
        if text.contains('!') {
            Err(Rejection::new("unprepared", "no"))
        } else {
            Ok((text, message.payload().len()))
        }
    }

    async fn send(&mut self, batch: &[String]) -> Result<(), SendError> {
        assert!((1..=self.limits.messages).contains(&batch.len()));
        assert!(batch.len() == 1 || batch.concat().len() <= self.limits.bytes);
        self.attempts.push((self.start.elapsed().as_millis(), batch.join(" ")));
        self.send_failures.pop_front().flatten().map_or(Ok(()), Err)?;
        if let Some((error, _)) =
            self.outage.as_ref().filter(|(_, attempts)| self.attempts.len() <= *attempts)
        {
            return Err(error.clone());
        }
        if let Some(mark) = batch.concat().chars().find(|mark| "?#%".contains(*mark)) {
            return Err(error_for(mark));
        }
        let storing = timeout(Duration::from_secs(2), sleep(self.time_per_message * batch.len() as u32));
        storing.await.map_err(|_| SendError::TimedOut(Failure::temporary("slow")))?;
        self.stored.extend_from_slice(batch);
        Ok(())
    }

    async fn sift(&mut self, batch: &[String], sifting: Sifting) -> Option<Result<Rejections, SendError>> {
        self.can_sift.then(|| {
            self.attempts.push((self.start.elapsed().as_millis(), format!("sift {}", batch.join(" "))));
            let is_down = self.outage.as_ref().is_some_and(|(_, attempts)| self.attempts.len() <= *attempts);
            let is_bad = |item: &String| is_down || item.contains(['?', '#']);
            self.stored
                .extend(batch.iter().filter(|item| sifting == Sifting::Store && !is_bad(item)).cloned());
            let rejected = batch.iter().enumerate().filter(|(_, item)| is_bad(item));
            Ok(rejected.map(|(index, _)| (index, Rejection::new("rejected", "no"))).collect())
        })
    }
}

fn error_for(mark: char) -> SendError {
    match mark {
        '?' => SendError::Rejected(Rejection::new("rejected", "no")),
        '#' => SendError::Denied(Rejection::new("denied", "no")),
        _ => SendError::Internal(Failure::temporary("oops")),
    }
}

impl Destination {
    fn new(messages: usize, bytes: usize) -> Self {
        Self {
            limits: BatchLimits { messages, bytes, linger: Duration::from_millis(100) },
            connect_failures: VecDeque::new(),
            send_failures: VecDeque::new(),
            outage: None,
            time_per_message: Duration::ZERO,
            start: Instant::now(),
            attempts: Vec::new(),
            stored: Vec::new(),
            connections: 0,
            can_sift: false,
        }
    }

    /// Delivers payloads that arrive at the given milliseconds, and closes the link an hour later. IDs count from 0.
    async fn run(&mut self, on_rejected: OnRejected, payloads: &[(u64, &str)]) -> (Vec<Event>, Failure) {
        let (link, RuntimeEnd { outbound, mut events, .. }) = Link::new(on_rejected);
        let start = self.start;
        let feed = async move {
            for (id, (at_ms, payload)) in (0..).zip(payloads) {
                sleep_until(start + Duration::from_millis(*at_ms)).await;
                let message =
                    Message::new(Metadata { id: MessageId(id), ..metadata() }, payload.to_string().into());
                let _ = outbound.send(Arc::new(message)).await;
            }
            sleep(Duration::from_secs(3_600)).await;
        };
        let events = stream::poll_fn(|context| events.poll_recv(context)).collect();
        let (failure, (), events) = tokio::join!(deliver(self, link), feed, events);
        (events, failure)
    }

    fn attempts(&self) -> Vec<(u128, &str)> {
        self.attempts.iter().map(|(at_ms, batch)| (*at_ms, batch.as_str())).collect()
    }
}

fn at_once(payloads: &str) -> Vec<(u64, &str)> {
    payloads.split(' ').map(|payload| (0, payload)).collect()
}

fn connected() -> Event {
    Event::Connected("remote".to_owned())
}

fn delivered(ids: &[u128]) -> Event {
    Event::Delivered(ids.iter().copied().map(MessageId).collect())
}

#[tokio::test(start_paused = true)]
async fn a_full_batch_is_sent_at_once_and_the_rest_after_the_linger_time() {
    let mut destination = Destination::new(2, 100);
    let (events, failure) = destination.run(OnRejected::Skip, &at_once("a b c d e")).await;
    assert_eq!(destination.attempts(), [(0, "a b"), (0, "c d"), (100, "e")]);
    assert_eq!(events, [connected(), delivered(&[0, 1]), delivered(&[2, 3]), delivered(&[4])]);
    assert_eq!(failure, Reporter::closed());
}

#[tokio::test(start_paused = true)]
async fn a_batch_stays_within_its_size_and_a_larger_message_goes_alone() {
    let mut destination = Destination::new(100, 4);
    destination.run(OnRejected::Skip, &at_once("aa b cc dddddd ee ff")).await;
    assert_eq!(destination.attempts(), [(0, "aa b"), (0, "cc"), (0, "dddddd"), (0, "ee ff")]);
}

#[tokio::test(start_paused = true)]
async fn the_linger_time_counts_from_the_oldest_message() {
    let mut destination = Destination::new(100, 100);
    destination.run(OnRejected::Skip, &[(10, "a"), (60, "!"), (90, "b"), (120, "c")]).await;
    assert_eq!(destination.attempts(), [(110, "a b"), (220, "c")]);
}

#[tokio::test(start_paused = true)]
async fn a_rejected_batch_is_halved_and_the_rejection_is_checked_with_the_next_message() {
    let mut destination = Destination::new(4, 100);
    let (events, _) = destination.run(OnRejected::Skip, &at_once("a ? c d")).await;
    assert_eq!(destination.attempts(), at_once_attempts(&["a ? c d", "a ?", "a", "? c", "?", "c", "?", "d"]));
    let skipped = Event::Skipped(MessageId(1), Rejection::new("rejected", "no"));
    assert_eq!(events, [connected(), delivered(&[0]), skipped, delivered(&[2]), delivered(&[3])]);
}

#[tokio::test(start_paused = true)]
async fn sifting_takes_one_request_for_each_batch_and_blames_only_what_a_stored_message_follows() {
    let mut destination = Destination { can_sift: true, ..Destination::new(4, 100) };
    let (events, _) = destination.run(OnRejected::Skip, &at_once("a ? c ? e f g h i j k l m n o")).await;
    let expected = ["a ? c ?", "sift a ? c ?", "sift ? e f g", "sift h i j k", "l m n o"];
    assert_eq!((destination.attempts(), rejected(&events)), (at_once_attempts(&expected), vec![1, 3]));
}

#[tokio::test(start_paused = true)]
async fn a_long_run_of_bad_messages_takes_a_few_requests_for_each_batch() {
    let mut destination = Destination { can_sift: true, ..Destination::new(100, 1_000) };
    let payloads = format!("{}a ? b", "? ".repeat(1_050));
    let (events, _) = destination.run(OnRejected::Skip, &at_once(&payloads)).await;
    assert_eq!((rejected(&events).len(), destination.stored.join(" ")), (1_051, "a b".to_owned()));
    assert!(destination.attempts.len() <= 30, "{} requests", destination.attempts.len());
}

fn at_once_attempts<'a>(batches: &[&'a str]) -> Vec<(u128, &'a str)> {
    batches.iter().map(|batch| (0, *batch)).collect()
}

#[tokio::test(start_paused = true)]
async fn a_retry_keeps_its_batch_and_recovery_is_reported_only_after_it_succeeds() {
    let busy = Failure { retry_after: Some(Duration::from_secs(30)), ..Failure::temporary("busy") };
    let down = Failure { retry_after: Some(Duration::from_secs(5)), ..Failure::configuration("down") };
    let mut destination = Destination::new(10, 100);
    destination.send_failures = [Some(busy.clone()), Some(down.clone())].into();
    let (events, _) = destination.run(OnRejected::Skip, &[(0, "a"), (0, "b"), (500, "c")]).await;
    assert_eq!(destination.attempts(), [(100, "a b"), (30_100, "a b"), (35_100, "a b"), (35_200, "c")]);
    let retries = [Event::Retrying(busy), Event::Retrying(down)];
    assert_eq!(
        events,
        [&[connected()], &retries[..], &[connected(), delivered(&[0, 1]), delivered(&[2])]].concat()
    );
    assert_eq!(destination.connections, 3);
}

#[tokio::test(start_paused = true)]
async fn delays_grow_while_connecting_fails_and_start_again_after_a_success() {
    let mut destination = Destination::new(1, 100);
    destination.connect_failures = vec![Failure::temporary("refused"); 4].into();
    destination.send_failures = [Some(Failure::temporary("lost"))].into();
    destination.run(OnRejected::Skip, &at_once("a")).await;
    let [(first, "a"), (second, "a")] = destination.attempts()[..] else {
        panic!("{:?}", destination.attempts)
    };
    assert!(
        (11_250..=15_010).contains(&first) && (750..=1_001).contains(&(second - first)),
        "{first} {second}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_deliberate_reconnect_is_immediate_unless_it_repeats() {
    let renew = Failure::new(FailureKind::Reconnect, "renewing");
    let mut destination = Destination::new(1, 100);
    destination.send_failures = [Some(renew.clone()), None, Some(renew.clone()), Some(renew.clone())].into();
    let (events, _) = destination.run(OnRejected::Skip, &at_once("a b")).await;
    assert_eq!(destination.attempts()[..4], at_once_attempts(&["a", "a", "b", "b"]));
    assert!(destination.attempts[4].0 >= 750);
    assert_eq!(events.iter().filter(|event| **event == Event::Retrying(renew.clone())).count(), 1);
}

#[tokio::test(start_paused = true)]
async fn stop_delivers_the_earlier_messages_and_no_later_one() {
    for payloads in ["a b ? c", "a b ! c"] {
        let mut destination = Destination::new(4, 100);
        let (events, failure) = destination.run(OnRejected::Stop, &at_once(payloads)).await;
        assert_eq!(events, [connected(), delivered(&[0, 1])]);
        assert_eq!(destination.stored, ["a", "b"]);
        assert_eq!(failure.kind, FailureKind::Stop);
        assert!(failure.message.contains("plant/press 4/temp"), "{failure}");
    }
}

#[tokio::test(start_paused = true)]
async fn retrying_ends_when_the_sink_stops_or_the_link_closes() {
    let stop = Failure::new(FailureKind::Stop, "stop");
    let mut destination = Destination::new(1, 100);
    destination.send_failures = [Some(stop.clone())].into();
    assert_eq!(destination.run(OnRejected::Skip, &at_once("a")).await.1, stop);

    destination.connect_failures = vec![Failure::temporary("refused"); 2].into();
    let (link, _) = Link::new(OnRejected::Skip);
    assert_eq!(deliver(&mut destination, link).await, Reporter::closed());
    assert_eq!(destination.connect_failures.len(), 1);
}

/// Returns the IDs of the messages that were skipped or became dead letters.
fn rejected(events: &[Event]) -> Vec<u128> {
    let id = |event: &Event| match event {
        Event::Skipped(id, _) | Event::DeadLetter(id, _) => Some(id.0),
        _ => None,
    };
    events.iter().filter_map(id).collect()
}

fn numbers(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

#[tokio::test(start_paused = true)]
async fn a_destination_that_rejects_everything_loses_nothing_whenever_it_recovers() {
    let payloads = numbers(30);
    for (mark, attempts) in "?#%".chars().flat_map(|mark| (1..60).map(move |attempts| (mark, attempts))) {
        for (on_rejected, can_sift) in [OnRejected::DeadLetter, OnRejected::Skip]
            .into_iter()
            .flat_map(|action| [(action, false), (action, true)])
        {
            let mut destination = Destination { can_sift, ..Destination::new(8, 100) };
            destination.outage = Some((error_for(mark), attempts));
            let (events, _) = destination.run(on_rejected, &at_once(&payloads.join(" "))).await;
            assert!(rejected(&events).is_empty(), "{mark} for {attempts} attempts");
            // At most one probe has arrived early.
            assert!(
                destination.stored.ends_with(&payloads) && destination.stored.len() <= 31,
                "{mark} {attempts}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_later_success_only_a_few_messages_are_blamed_for_their_contents() {
    for (payload, blamed) in [("?", 9), ("#", 0), ("%", 0)] {
        let slow: Vec<_> = (0..20).map(|number| (number * 60_000, payload)).collect();
        let (events, _) = Destination::new(8, 100).run(OnRejected::DeadLetter, &slow).await;
        assert_eq!(rejected(&events).len(), blamed, "{payload}");
        assert!(matches!(events.last(), Some(Event::Retrying(_))), "{payload}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_series_of_bad_messages_does_not_block_the_rest() {
    for (mark, count) in [("? ", 3_000), ("# ", 3_000), ("% ", 3)] {
        let mut destination = Destination::new(100, 1_000);
        let (events, _) =
            destination.run(OnRejected::DeadLetter, &at_once(&(mark.repeat(count) + "a b"))).await;
        assert_eq!(
            (rejected(&events).len(), destination.stored.concat()),
            (count, "ab".to_owned()),
            "{mark}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_times_out_shrinks_and_stays_small() {
    let mut destination = Destination::new(100, 1_000);
    destination.time_per_message = Duration::from_millis(30);
    destination.run(OnRejected::DeadLetter, &at_once(&numbers(200).join(" "))).await;
    let sizes: Vec<_> = destination.attempts.iter().map(|(_, batch)| batch.split(' ').count()).collect();
    assert_eq!((sizes, destination.stored), (vec![100, 100, 50, 50, 50, 50], numbers(200)));
}

#[tokio::test(start_paused = true)]
async fn a_bad_message_does_not_keep_the_victims_of_an_outage_waiting() {
    let mut destination = Destination::new(8, 100);
    destination.outage = Some((error_for('#'), 50));
    let (events, _) = destination.run(OnRejected::DeadLetter, &at_once("# a b c")).await;
    assert!(
        rejected(&events) == [0] && destination.stored.concat().ends_with("abc"),
        "{:?}",
        destination.stored
    );
}

#[tokio::test(start_paused = true)]
async fn batches_grow_again_after_timeouts_that_came_at_once() {
    let mut destination = Destination::new(2, 100);
    destination.outage = Some((SendError::TimedOut(Failure::temporary("gateway timeout")), 2));
    destination
        .run(OnRejected::DeadLetter, &[(0, "a"), (0, "b"), (90_000, "c"), (90_000, "d"), (90_000, "e")])
        .await;
    assert_eq!(destination.attempts().last(), Some(&(90_000, "d e")));
}

proptest! {
    #[test]
    fn every_message_has_one_outcome_and_valid_ones_are_stored_once_in_order(
        inputs in prop::collection::vec((0..3_000_u64, "[a-z]{1,6}[!?#]?|[a-z]{1,6}"), 0..40),
        failures in prop::collection::vec(prop::bool::weighted(0.3), 0..20),
        (messages, bytes) in (1..10_usize, 1..30_usize),
        can_sift: bool,
    ) {
        let mut payloads: Vec<_> = inputs.iter().map(|(at_ms, payload)| (*at_ms, payload.as_str())).collect();
        payloads.sort_by_key(|(at_ms, _)| *at_ms);
        // A long series of rejections is held until a message is accepted.
        payloads.push((3_000, "last"));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let (stored, events) = runtime.block_on(async {
            let mut destination = Destination { can_sift, ..Destination::new(messages, bytes) };
            destination.send_failures = failures.iter().map(|fails| fails.then(|| Failure::temporary("lost"))).collect();
            let (events, _) = destination.run(OnRejected::Skip, &payloads).await;
            (destination.stored, events)
        });
        let is_valid = |payload: &str| !payload.contains(['!', '?', '#']);
        let valid: Vec<_> = payloads.iter().map(|(_, payload)| *payload).filter(|payload| is_valid(payload)).collect();
        prop_assert_eq!(stored, valid);
        let outcomes = events.into_iter().flat_map(|event| match event {
            Event::Delivered(ids) => ids.into_iter().map(|id| (id.0, true)).collect(),
            Event::Skipped(id, _) => vec![(id.0, false)],
            _ => Vec::new(),
        });
        let mut outcomes: Vec<_> = outcomes.collect();
        outcomes.sort_unstable();
        prop_assert_eq!(outcomes, (0..).zip(payloads.iter().map(|(_, payload)| is_valid(payload))).collect::<Vec<_>>());
    }
}
