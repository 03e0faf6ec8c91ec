//! One client's use of the authorization service: requests, retries, cached decisions and decided subscriptions.
//!
//! Only the client's own work waits for the service. Publishers check a subscriber against its ACL, in which each decision
//! about a subscription is a rule. A failure is never cached, and never passes to the roles.
//!
//! A doubtful denial removes nothing. For a delivery, it counts as a failure. An existing subscription stays allowed, so that it
//! keeps its messages and its place in a group, but its client is *held*: it takes no deliveries until the answer is certain.
//!
//! Start at [`ServiceClient::decide`] and [`ServiceClient::poll`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytestring::ByteString;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use zwerm_access::{Action, Effect, Mount, Rule};
use zwerm_wire::{QoS, TopicFilter};

use super::decision_cache::{Answer, CacheLimits, DecisionCache};
use super::external::{AuthorizationService, Decision, Operation, Question, Ruling, ServiceSettings};
use super::rules::Rules;

/// The reason that is recorded for a denial.
pub(crate) const SERVICE_DENIES: &str = "the authorization service denies it";
/// The pause after the first failed request. It doubles with each further one.
const FIRST_RETRY: Duration = Duration::from_millis(100);
/// The longest pause between two requests.
const MAX_RETRY: Duration = Duration::from_secs(2);
/// How long a result that is not cached remains valid for the message that waited for it.
const RESULT_LIFETIME: Duration = Duration::from_secs(5);
/// The most requests that one client has in flight for messages that are not next.
const MAX_AHEAD: usize = 32;

/// An ordered stream of a connection, whose first message can wait for a decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Waiter {
    Pipeline,
    /// A request whose topics must all be decided before it is executed.
    Request,
    Mailbox,
    /// The queue of a persistent session, or the streams that a clean one reads.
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

/// A question that is registered as in flight. A task must [`run`](ServiceClient::run) it, and then wake the client.
#[derive(Debug)]
pub(crate) struct ServiceRequest {
    operation: Operation,
    topic: Arc<str>,
    purpose: Purpose,
}

#[derive(Debug, Clone, Copy)]
enum Purpose {
    /// The first message of `waiter` needs the answer, so the request is retried until `deadline`.
    Next { waiter: Waiter, deadline: Instant },
    /// A later message will need the answer. The service is asked only once.
    Ahead,
}

/// A subscription, and the rule that applies the decision about it to deliveries.
#[derive(Debug)]
struct Subscription {
    qos: QoS,
    /// `None` if the client's own rules decided.
    decision: Option<Decision>,
    rule: Option<Arc<Rule>>,
    /// Whether it is allowed only because its denial is doubtful.
    is_doubted: bool,
}

#[derive(Debug, Default)]
struct State {
    cache: DecisionCache,
    /// At most one for each waiter.
    background: Vec<Background>,
    /// The questions in flight whose answers only go to the cache.
    ahead: Vec<(Operation, Arc<str>)>,
    /// Whether the last response was not worth caching.
    has_failed: bool,
    /// Whether the last response was a doubtful denial.
    is_in_doubt: bool,
    /// Set with a doubted subscription, and cleared by [`ServiceClient::release`].
    is_held: bool,
    subscriptions: BTreeMap<TopicFilter, Subscription>,
}

impl Background {
    fn awaits(&self, operation: Operation, topic: &str) -> bool {
        self.operation == operation && *self.topic == *topic && self.result.is_none()
    }
}

impl Subscription {
    fn needs_review(&self) -> bool {
        self.is_doubted || self.decision == Some(Decision::Deny)
    }
}

impl State {
    fn is_asking(&self, waiter: Waiter) -> bool {
        self.background.iter().any(|asked| asked.waiter == waiter && asked.result.is_none())
    }

    fn can_release(&self) -> bool {
        self.is_held && !self.subscriptions.values().any(|known| known.is_doubted)
    }

    /// Passes the outcome of an early request to those that wait for it. After a failure, they ask for themselves.
    fn finish_ahead(&mut self, operation: Operation, topic: &str, answer: Option<Answer>) {
        self.ahead.retain(|(asked, about)| *asked != operation || **about != *topic);
        self.background.retain_mut(|asked| {
            let is_waiting = asked.awaits(operation, topic);
            if is_waiting {
                asked.result = Some((Instant::now(), answer));
            }
            !is_waiting || answer.is_some()
        });
    }

    fn is_asked_ahead(&self, operation: Operation, topic: &str) -> bool {
        self.ahead.iter().any(|(asked, about)| *asked == operation && **about == *topic)
    }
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
    ) -> Result<Ruling, String> {
        let (mount, client_id) = Mount::split_client_id(&self.client_id);
        let shared = topic.strip_prefix("$share/").filter(|_| matches!(operation, Operation::Subscribe(_)));
        let own = shared.and_then(|rest| rest.split_once('/')).map_or(topic, |(_, own)| own);
        let seen = mount.filter(|_| !include_mount_point).map_or(Some(own), |mount| mount.strip(own));
        let Some(seen) = seen else { return Ok(Decision::Deny.into()) };
        let topic = &[&topic[..topic.len() - own.len()], seen].concat();
        let mount_point = mount.map(Mount::as_str).unwrap_or_default();
        self.service.ask(Question { client_id, mount_point, operation, topic }).await
    }

    /// Returns the part of a subscription's filter about which the service is asked.
    pub(crate) fn subject_of<'a>(&self, filter: &'a TopicFilter) -> &'a str {
        if filter.is_shared() && self.settings.checks_deliveries {
            filter.as_str()
        } else {
            filter.parts().filter
        }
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
            let outcome = self.ask(rules.include_mount_point, operation, topic).await;
            let is_doubtful = outcome.as_ref().is_ok_and(|ruling| ruling.is_doubtful);
            let ruling = outcome.ok().filter(|_| !is_doubtful || operation != Operation::Receive);
            {
                let mut state = self.state.lock();
                state.has_failed = ruling.is_none_or(|ruling| ruling.max_age.is_zero());
                state.is_in_doubt = is_doubtful;
            }
            match ruling {
                // The cache was cleared meanwhile, so the response may predate the change.
                Some(_) if generation != rules.decision_generation() => {}
                Some(Ruling { decision, max_age, .. }) => {
                    let now = Instant::now();
                    let answer = Answer {
                        decision,
                        is_doubtful,
                        expires_at: now + cache_ttl.min(max_age),
                        generation,
                    };
                    if answer.expires_at > now {
                        let is_mounted = Mount::split_client_id(&self.client_id).0.is_some();
                        let limits = CacheLimits {
                            max_topics: cache_size,
                            budget: &rules.cache_budget,
                            is_mounted,
                            is_memory_low: rules.memory.is_low(),
                        };
                        self.state.lock().cache.insert(operation, topic, answer, limits, now);
                        self.record_loan(rules);
                    }
                    return Some(answer);
                }
                // The service's client logs the cause and raises the alarm.
                None => {
                    sleep_until(deadline.min(Instant::now() + pause)).await;
                    if Instant::now() >= deadline {
                        return None;
                    }
                    pause = MAX_RETRY.min(2 * pause);
                }
            }
        }
    }

    /// Like [`decide`](Self::decide), for a caller that cannot await. `since` is when the message began to wait.
    /// After [`Poll::Pending`], poll again when any request that was passed to `spawn` has ended.
    pub(crate) fn poll(
        &self,
        rules: &Rules,
        waiter: Waiter,
        (operation, topic): (Operation, &str),
        since: Instant,
        spawn: impl FnOnce(ServiceRequest),
    ) -> Poll<Option<Answer>> {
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
            let mut state = self.state.lock();
            if state.background.iter().any(|asked| asked.waiter == waiter) {
                return Poll::Pending;
            }
            state.background.push(Background { waiter, operation, topic: Arc::clone(&topic), result: None });
            if state.is_asked_ahead(operation, &topic) {
                return Poll::Pending;
            }
        }
        let purpose = Purpose::Next { waiter, deadline: since + self.settings.wait };
        spawn(ServiceRequest { operation, topic, purpose });
        Poll::Pending
    }

    /// Returns how many waiting messages to [ask about in advance](Self::ask_ahead). Their answers must stay in the cache until
    /// they are needed.
    pub(crate) fn lookahead(&self) -> usize {
        if self.settings.cache_ttl.is_zero() {
            0
        } else {
            MAX_AHEAD.min(self.settings.cache_size / MAX_AHEAD)
        }
    }

    /// Asks some questions once and concurrently, unless they are answered or asked.
    pub(crate) fn ask_ahead<'a>(
        &self,
        rules: &Rules,
        questions: impl Iterator<Item = (Operation, &'a str)>,
        spawn: impl Fn(ServiceRequest),
    ) {
        for (operation, topic) in
            questions.filter(|(operation, topic)| self.cached(rules, *operation, topic).is_none())
        {
            let mut state = self.state.lock();
            let is_next = state.background.iter().any(|asked| asked.awaits(operation, topic));
            // After a failure, only the next message is asked about until that succeeds.
            if state.ahead.len() >= MAX_AHEAD || state.has_failed {
                return;
            }
            if is_next || state.is_asked_ahead(operation, topic) {
                continue;
            }
            let topic = Arc::<str>::from(topic);
            state.ahead.push((operation, Arc::clone(&topic)));
            drop(state);
            spawn(ServiceRequest { operation, topic, purpose: Purpose::Ahead });
        }
    }

    /// Asks a question of [`poll`](Self::poll) or [`ask_ahead`](Self::ask_ahead), and records the outcome.
    pub(crate) async fn run(&self, rules: &Rules, request: ServiceRequest) {
        let ServiceRequest { operation, topic, purpose } = request;
        let deadline = match purpose {
            Purpose::Next { deadline, .. } => deadline,
            Purpose::Ahead => Instant::now(),
        };
        let answer = self.decide(rules, operation, &topic, deadline).await;
        let mut state = self.state.lock();
        match purpose {
            Purpose::Next { waiter, .. } => {
                if let Some(asked) = state.background.iter_mut().find(|asked| asked.waiter == waiter) {
                    asked.result = Some((Instant::now(), answer));
                }
            }
            Purpose::Ahead => state.finish_ahead(operation, &topic, answer),
        }
    }

    /// Returns the room that expired decisions have borrowed from the node.
    pub(crate) fn trim_cache(&self, rules: &Rules) {
        self.state.lock().cache.trim(usize::MAX, Instant::now());
        self.record_loan(rules);
    }

    /// Has the cache trimmed later if it uses borrowed room, because an idle client would never return that.
    fn record_loan(&self, rules: &Rules) {
        let is_borrowing = self.state.lock().cache.is_borrowing();
        if is_borrowing {
            rules.cache_borrowers.lock().insert(self.client_id.clone());
        }
    }

    /// Returns whether a request is in flight for a waiter.
    pub(crate) fn is_asking(&self, waiter: Waiter) -> bool {
        self.state.lock().is_asking(waiter)
    }

    /// Returns whether the mailbox waits for the service, which is not the client's fault. A doubtful denial is no excuse: it may
    /// be true and never be confirmed, and the client would then slow down its publishers forever.
    pub(crate) fn excuses_backlog(&self) -> bool {
        let state = self.state.lock();
        state.is_asking(Waiter::Mailbox) && !state.is_in_doubt
    }

    /// Returns the topic for which the mailbox has waited in vain, if the reason was a doubtful denial.
    pub(crate) fn doubted_delivery(&self) -> Option<Arc<str>> {
        let state = self.state.lock();
        let asked = state.background.iter().find(|asked| asked.waiter == Waiter::Mailbox)?;
        (state.is_in_doubt && matches!(asked.result, Some((_, None)))).then(|| Arc::clone(&asked.topic))
    }

    /// Returns whether deliveries wait for a service that gives no certain answers.
    pub(crate) fn blocks_deliveries(&self) -> bool {
        let state = self.state.lock();
        state.is_held
            || (state.has_failed
                && (state.is_asking(Waiter::Mailbox) || state.is_asking(Waiter::PersistentQueue)))
    }

    /// Returns whether the client must not take deliveries, because its ACL may allow a subscription that is in doubt.
    pub(crate) fn is_held(&self) -> bool {
        self.state.lock().is_held
    }

    /// Returns whether the client is held although no subscription is in doubt any more.
    pub(crate) fn can_release(&self) -> bool {
        self.state.lock().can_release()
    }

    /// Lets the client take deliveries again, unless a subscription is in doubt. Change the version of the rules first, so that the
    /// messages that have waited are checked against the certain answers.
    pub(crate) fn release(&self) {
        let mut state = self.state.lock();
        if state.can_release() {
            state.is_held = false;
        }
    }

    /// Records the decision about a subscription, and returns false if its filter is not valid in a rule. `None` stands for
    /// the client's own rules. If those stop matching, the subscription is denied, because the service never saw it.
    pub(crate) fn set_subscription(
        &self,
        filter: &TopicFilter,
        qos: QoS,
        decision: Option<Decision>,
    ) -> bool {
        self.record_subscription(filter, qos, decision, false)
    }

    /// Like [`set_subscription`](Self::set_subscription), for an existing one whose denial is doubtful. It holds the client.
    pub(crate) fn doubt_subscription(&self, filter: &TopicFilter, qos: QoS) -> bool {
        self.record_subscription(filter, qos, Some(Decision::Allow), true)
    }

    fn record_subscription(
        &self,
        filter: &TopicFilter,
        qos: QoS,
        decision: Option<Decision>,
        is_doubted: bool,
    ) -> bool {
        let effect = if decision == Some(Decision::Allow) { Effect::Allow } else { Effect::Deny };
        let literal = filter.parts().filter.replace('%', "%%");
        let mut rule = Rule::new(effect, Action::Subscribe, [literal.as_str()]);
        if self.settings.checks_deliveries {
            rule = rule.and_then(|rule| rule.shared_like(filter));
        }
        let Ok(rule) = rule else { return false };
        let rule = (decision != Some(Decision::Ignore)).then(|| Arc::new(rule));
        let mut state = self.state.lock();
        state.is_held |= is_doubted;
        state.subscriptions.insert(filter.detached(), Subscription { qos, decision, rule, is_doubted });
        true
    }

    /// Forgets a subscription that has ended. A denial or a doubt stays, because its messages may still be queued.
    pub(crate) fn remove_subscription(&self, filter: &TopicFilter) {
        let subscriptions = &mut self.state.lock().subscriptions;
        if subscriptions.get(filter).is_some_and(|known| !known.needs_review()) {
            subscriptions.remove(filter);
        }
    }

    /// Returns whether the service has denied an existing subscription.
    pub(crate) fn denies(&self, filter: &TopicFilter) -> bool {
        self.state
            .lock()
            .subscriptions
            .get(filter)
            .is_some_and(|known| known.decision == Some(Decision::Deny))
    }

    /// Returns the subscriptions that are denied, with or without doubt.
    pub(crate) fn denied_subscriptions(&self) -> Vec<(TopicFilter, QoS)> {
        let state = self.state.lock();
        let denied = state.subscriptions.iter().filter(|(_, known)| known.needs_review());
        denied.map(|(filter, known)| (filter.clone(), known.qos)).collect()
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
