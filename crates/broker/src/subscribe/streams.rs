//! Authorizes and opens the subscriptions that read streams.
//!
//! The filter within such a subscription passes the checks of an ordinary one, so a stream reveals nothing that the client
//! could not receive live. The whole text enters the subscription table, where it matches nothing, so that it is listed,
//! counted and removed like any other. Start at [`Subscribing::open_reader`].

use std::num::NonZeroU32;
use std::sync::Arc;

use tokio::time::Instant;
use zwerm_state_machine::StreamStart;
use zwerm_wire::{QoS, ReasonCode, SubscribeFilter, SubscribeOptions, TopicFilter};

use super::subscribing::Subscribing;
use crate::delivery::DeliveryPath;
use crate::stream::{
    Reader, Reading, Rejection, check_role, is_stream_filter, parse_subscription, record_rejection,
};

impl Subscribing {
    /// Adds a subscription to a stream, and returns its reader, which has yet to run. The filter includes any mount point.
    /// `since` is when the packet arrived.
    pub(crate) async fn open_reader(
        &self,
        entry: &SubscribeFilter,
        identifier: Option<NonZeroU32>,
        since: Instant,
    ) -> Result<Reader, Rejection> {
        let (request, filter) = parse_subscription(&entry.filter)?;
        if self.is_durable {
            return Err(Rejection::Persistent);
        }
        let start = StreamStart::parse(request.start, self.cluster.now_ms())?;
        check_role(&self.cluster, &self.mailbox, request.stream)?;
        let cursor = self.cluster.data.open_stream(request.stream).await?;
        cursor.check(start)?;
        let options = SubscribeOptions { qos: entry.options.qos.min(QoS::AtLeastOnce), ..entry.options };
        let inner = [SubscribeFilter { filter: filter.clone(), options }];
        let decision = self.ask_service(&inner, since).await.pop().flatten();
        let subscription = SubscribeFilter { filter: entry.filter.detached(), options };
        let client_id = self.mailbox.client_id().clone();
        let reading =
            Reading::new(self.key, client_id, subscription, request, filter.clone(), identifier, &cursor);
        let added = self.add_reading(reading, decision);
        self.forget_decisions(&[filter]);
        Ok(Reader::new(&self.cluster, &self.local, &self.mailbox, added?, cursor, start))
    }

    /// Applies the ACL and the limits. `decision` is the authorization service's rejection, if any.
    fn add_reading(&self, reading: Reading, decision: Option<ReasonCode>) -> Result<Arc<Reading>, Rejection> {
        let Reading { options, identifier, .. } = reading;
        match decision {
            None if self.may_subscribe(&reading.filter, options.qos) => {}
            None | Some(ReasonCode::NotAuthorized) => return Err(Rejection::Denied),
            Some(_) => return Err(Rejection::Undecided),
        }
        let mut over_limit = [None];
        self.apply_limit(
            &[SubscribeFilter { filter: reading.subscription.clone(), options }],
            &mut over_limit,
        );
        if over_limit != [None] {
            return Err(Rejection::RoleLimit);
        }
        let reading = self.local.stream_readers.add(reading)?;
        self.local.subscriptions.add(
            &reading.subscription,
            Arc::new(self.subscriber(options, identifier, DeliveryPath::default())),
        );
        Ok(reading)
    }

    /// Records a rejection for `zwerm ctl refusals` and `zwerm ctl why`. The ACL records its own.
    pub(crate) fn record_stream_rejection(&self, subscription: &TopicFilter, rejection: Rejection) {
        if rejection != Rejection::Denied {
            record_rejection(&self.cluster, &self.local, &self.mailbox, subscription, rejection);
        }
    }

    /// Stops the readers of those subscriptions that have one.
    pub(super) fn stop_readers(&self, subscriptions: &[TopicFilter]) {
        for subscription in subscriptions.iter().filter(|filter| is_stream_filter(filter)) {
            if let Some(reading) = self.local.stream_readers.stop(self.key, subscription) {
                self.forget_decisions(std::slice::from_ref(&reading.filter));
            }
        }
    }
}
