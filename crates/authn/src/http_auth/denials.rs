//! Tells a service that denies with an HTTP status from one that is broken.
//!
//! A wrong URL, an expired token and a proxy during a deployment also answer with 4xx. A single response cannot show the
//! difference, but a series of them for different clients, with nothing else in between, does. Start at [`Denials::record`].

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::warn;

/// From this many denials in a row, for this many clients, the service is presumed to be broken.
const MIN_DENIALS: u32 = 5;
const MIN_CLIENTS: usize = 3;
/// The series ends if no request is made for this long.
const LIFETIME: Duration = Duration::from_secs(60);

/// The denials by status since the last other response to one kind of request.
#[derive(Debug)]
pub(super) struct Denials {
    /// The configuration key of the request.
    key: &'static str,
    series: Mutex<Option<Series>>,
}

#[derive(Debug)]
struct Series {
    count: u32,
    /// The first few.
    clients: Vec<String>,
    status: u16,
    last_at: Instant,
    /// Whether messages may be waiting because one of the denials is doubtful.
    has_waiting: bool,
}

impl Series {
    fn is_outage(&self) -> bool {
        self.count >= MIN_DENIALS && self.clients.len() >= MIN_CLIENTS && self.last_at.elapsed() < LIFETIME
    }
}

impl Denials {
    pub(super) fn new(key: &'static str) -> Self {
        Self { key, series: Mutex::default() }
    }

    /// Records a response for a client, with its status if only that made it a denial. Returns whether it looks like an outage.
    pub(super) fn record(&self, client: &str, status: Option<u16>) -> bool {
        let mut guard = self.series.lock();
        let previous = guard.take().filter(|series| series.last_at.elapsed() < LIFETIME);
        let Some(status) = status else { return false };
        let was_outage = previous.as_ref().is_some_and(Series::is_outage);
        let (count, mut clients, has_waiting) =
            previous.map(|series| (series.count, series.clients, series.has_waiting)).unwrap_or_default();
        if clients.len() < MIN_CLIENTS && !clients.iter().any(|known| known == client) {
            clients.push(client.to_owned());
        }
        let is_outage = guard
            .insert(Series {
                count: count.saturating_add(1),
                clients,
                status,
                last_at: Instant::now(),
                has_waiting,
            })
            .is_outage();
        drop(guard);
        if let Some(problem) = self.problem().filter(|_| is_outage && !was_outage) {
            warn!("auth.http: {problem}");
        }
        is_outage
    }

    /// Makes the current series a problem however short it is, because messages may wait for it to end.
    pub(super) fn record_waiting(&self) {
        let is_new = self.series.lock().as_mut().is_some_and(|series| {
            let was_waiting = std::mem::replace(&mut series.has_waiting, true);
            !was_waiting && !series.is_outage()
        });
        if let Some(problem) = self.problem().filter(|_| is_new) {
            warn!("auth.http: {problem}");
        }
    }

    /// Describes the series if it looks like an outage, or if messages may wait for it to end.
    pub(super) fn problem(&self) -> Option<String> {
        let guard = self.series.lock();
        let series = guard.as_ref().filter(|series| series.last_at.elapsed() < LIFETIME)?;
        let (key, status) = (self.key, series.status);
        let symptom = match (series.is_outage(), series.has_waiting) {
            (true, _) => format!("all recent requests got status {status} without a decision"),
            (false, true) => format!(
                "a request got status {status} without a decision, and nothing has been allowed since"
            ),
            (false, false) => return None,
        };
        let effect = if series.has_waiting {
            "so new operations are denied and queued messages wait"
        } else {
            "which counts as a denial"
        };
        Some(format!("{key}: {symptom}, {effect}; check auth.http.{key} and auth.http.token_file"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_an_unbroken_series_for_several_clients_is_an_outage() {
        let denials = Denials::new("url");
        let deny = |clients: &str| clients.split(' ').map(|client| denials.record(client, Some(401))).last();
        assert_eq!(deny("a a a a b a"), Some(false));
        assert_eq!(deny("c"), Some(true));
        assert!(denials.problem().unwrap().contains("status 401"));
        assert!(!denials.record("d", None));
        assert_eq!((deny("a b c d"), denials.problem()), (Some(false), None));
        assert_eq!(deny("e"), Some(true));
        tokio::time::advance(LIFETIME).await;
        assert_eq!((denials.problem(), deny("f")), (None, Some(false)));
    }
}
