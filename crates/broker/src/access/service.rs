//! One client's use of the authorization service: requests, retries, cached decisions and decided subscriptions.
//!
//! Only the client's own work waits for the service. Publishers check a subscriber against its ACL, in which each decision
//! about a subscription is a rule. A failure is never cached, and never passes to the roles. Start at
//! [`ServiceClient::decide`] and [`ServiceClient::poll`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytestring::ByteString;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use zwerm_access::{Action, Effect, Mount, Rule};
use zwerm_wire::{QoS, TopicFilter};

use super::decision_cache::DecisionCache;
use super::external::{AuthorizationService, Decision, Operation, Question, ServiceSettings};
use super::rules::Rules;
use crate::client::ClientContext;
use crate::delivery::Mailbox;

/// The reason that is recorded for a denial.
pub(crate) const SERVICE_DENIES: &str = "the authorization service denies it";
/// The pause after the first failed request. It doubles with each further one.
const FIRST_RETRY: Duration = Duration::from_millis(100);
/// The longest pause between two requests.
const MAX_RETRY: Duration = Duration::from_secs(2);
/// How long a result that is not cached remains valid for the message that waited for it.
const RESULT_LIFETIME: Duration = Duration::from_secs(5);

/// A decision and its validity.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Answer {
    pub(crate) decision: Decision,
    pub(crate) expires_at: Instant,
    /// The value of [`Rules::decision_generation`] before the request was sent.
    pub(super) generation: u64,
}

/// An ordered stream of a connection, whose first message can wait for a decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Waiter {
    Pipeline,
    /// A request whose topics must all be decided before it is executed.
    Request,
    Mailbox,
    PersistentQueue,
}

/// A question that a background task asks for a [`Waiter`].
#[derive(Debug)]
struct Background {
    waiter: Waiter,
    operation: Operation,
    topic: Arc<str>,
    /// When the task ended, and its answer if it got one.
    result: Option<(Instant, Option<Answer>)>,
}

/// A subscription, and the rule that applies the decision about it to deliveries.
#[derive(Debug)]
struct Subscription {
    qos: QoS,
    /// `None` if the client's own rules decided.
    decision: Option<Decision>,
    rule: Option<Arc<Rule>>,
}

#[derive(Debug, Default)]
struct State {
    cache: DecisionCache,
    /// At most one for each waiter.
    background: Vec<Background>,
    subscriptions: BTreeMap<TopicFilter, Subscription>,
}

/// The authorization service of one client. All its methods take full topics.
#[derive(Debug)]
pub(crate) struct ServiceClient {
    service: Arc<dyn AuthorizationService>,
    pub(crate) settings: ServiceSettings,
    client_id: ByteString,
    state: Mutex<State>,
}

impl ServiceClient {
    pub(super) fn new(service: Arc<dyn AuthorizationService>, client_id: ByteString) -> Self {
        Self { settings: service.settings(), service, client_id, state: Mutex::default() }
    }

    /// Asks once, and bypasses the cache.
    pub(super) async fn ask(
        &self,
        include_mount_point: bool,
        operation: Operation,
        topic: &str,
    ) -> Result<Decision, String> {
        let (mount, client_id) = Mount::split_client_id(&self.client_id);
        let seen = mount.filter(|_| !include_mount_point).map_or(Some(topic), |mount| mount.strip(topic));
        let Some(topic) = seen else { return Ok(Decision::Deny) };
        let mount_point = mount.map(Mount::as_str).unwrap_or_default();
        self.service.ask(Question { client_id, mount_point, operation, topic }).await
    }

    pub(crate) fn cached(&self, rules: &Rules, operation: Operation, topic: &str) -> Option<Answer> {
        let cached = self.state.lock().cache.get(operation, topic, Instant::now());
        cached.filter(|answer| answer.generation == rules.decision_generation())
    }

    /// Returns the cached answer, or asks at least once and until `deadline`. Returns `None` if there is no decision by then.
    pub(crate) async fn decide(
        &self,
        rules: &Rules,
        operation: Operation,
        topic: &str,
        deadline: Instant,
    ) -> Option<Answer> {
        if let Some(answer) = self.cached(rules, operation, topic) {
            return Some(answer);
        }
        let ServiceSettings { cache_ttl, cache_size, .. } = self.settings;
        let mut pause = FIRST_RETRY;
        loop {
            let generation = rules.decision_generation();
            match self.ask(rules.include_mount_point, operation, topic).await {
                // The cache was cleared meanwhile, so the response may predate the change.
                Ok(_) if generation != rules.decision_generation() => {}
                Ok(decision) => {
                    let answer = Answer { decision, expires_at: Instant::now() + cache_ttl, generation };
                    if !cache_ttl.is_zero() {
                        self.state.lock().cache.insert(operation, topic, answer, cache_size);
                    }
                    return Some(answer);
                }
                // The service's client logs the cause and raises the alarm.
                Err(_) => {
                    sleep_until(deadline.min(Instant::now() + pause)).await;
                    if Instant::now() >= deadline {
                        return None;
                    }
                    pause = MAX_RETRY.min(2 * pause);
                }
            }
        }
    }

    /// Like [`decide`](Self::decide), for a caller that cannot await. After [`Poll::Pending`], `mailbox` is notified when
    /// it should poll again. `since` is when the message began to wait.
    pub(crate) fn poll(
        &self,
        context: &ClientContext,
        mailbox: &Arc<Mailbox>,
        waiter: Waiter,
        (operation, topic): (Operation, &str),
        since: Instant,
    ) -> Poll<Option<Answer>> {
        let rules = &context.local.rules;
        let is_finished = |asked: &mut Background| asked.waiter == waiter && asked.result.is_some();
        let finished = self.state.lock().background.extract_if(.., is_finished).next();
        let result = finished.filter(|asked| asked.operation == operation && *asked.topic == *topic);
        if let Some((at, answer)) = result.and_then(|asked| asked.result)
            && at.elapsed() < RESULT_LIFETIME
            && answer.is_none_or(|answer| answer.generation == rules.decision_generation())
        {
            return Poll::Ready(answer);
        }
        if let Some(answer) = self.cached(rules, operation, topic) {
            return Poll::Ready(Some(answer));
        }
        let topic = Arc::<str>::from(topic);
        {
            let background = &mut self.state.lock().background;
            if background.iter().any(|asked| asked.waiter == waiter) {
                return Poll::Pending;
            }
            background.push(Background { waiter, operation, topic: Arc::clone(&topic), result: None });
        }
        let rules = Arc::clone(rules);
        let mailbox = Arc::clone(mailbox);
        context.tasks.spawn("authorization request", async move {
            let Some(service) = mailbox.permissions().service() else { return };
            let answer = service.decide(&rules, operation, &topic, since + service.settings.wait).await;
            if let Some(asked) =
                service.state.lock().background.iter_mut().find(|asked| asked.waiter == waiter)
            {
                asked.result = Some((Instant::now(), answer));
            }
            mailbox.notifier().notify();
        });
        Poll::Pending
    }

    /// Returns whether a request is in flight for a waiter.
    pub(crate) fn is_asking(&self, waiter: Waiter) -> bool {
        self.state.lock().background.iter().any(|asked| asked.waiter == waiter && asked.result.is_none())
    }

    /// Records the decision about a subscription, and returns false if its filter is not valid in a rule. `None` stands for
    /// the client's own rules. If those stop matching, the subscription is denied, because the service never saw it.
    pub(crate) fn set_subscription(
        &self,
        filter: &TopicFilter,
        qos: QoS,
        decision: Option<Decision>,
    ) -> bool {
        let effect = if decision == Some(Decision::Allow) { Effect::Allow } else { Effect::Deny };
        let literal = filter.parts().filter.replace('%', "%%");
        let Ok(rule) = Rule::new(effect, Action::Subscribe, [literal.as_str()]) else { return false };
        let rule = (decision != Some(Decision::Ignore)).then(|| Arc::new(rule));
        self.state.lock().subscriptions.insert(filter.detached(), Subscription { qos, decision, rule });
        true
    }

    /// Forgets a subscription that has ended. A denial stays, because its messages may still be queued.
    pub(crate) fn remove_subscription(&self, filter: &TopicFilter) {
        let subscriptions = &mut self.state.lock().subscriptions;
        if subscriptions.get(filter).is_some_and(|known| known.decision != Some(Decision::Deny)) {
            subscriptions.remove(filter);
        }
    }

    pub(crate) fn subscriptions(&self) -> Vec<(TopicFilter, QoS)> {
        self.state.lock().subscriptions.iter().map(|(filter, known)| (filter.clone(), known.qos)).collect()
    }

    /// Returns the rules for deliveries. Those that allow come first, because one allowed subscription is enough.
    pub(super) fn subscription_rules(&self) -> Vec<Arc<Rule>> {
        let state = self.state.lock();
        let with = |allows| {
            state
                .subscriptions
                .values()
                .filter(move |known| (known.decision == Some(Decision::Allow)) == allows)
        };
        with(true).chain(with(false)).filter_map(|known| known.rule.clone()).collect()
    }
}
