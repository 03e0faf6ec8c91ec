//! Publishes messages for an administrator, without a connection or a session. Start at [`Broker::publish_as_admin`].

use std::sync::Arc;

use bytestring::ByteString;
use tokio::time::Instant;
use zwerm_cluster::ack::Notifier;
use zwerm_wire::{Publish, ReasonCode};

use crate::broker::Broker;
use crate::client::ClientContext;
use crate::message::{Message, reserved};
use crate::publish::{Pipeline, Source};
use crate::trace::Step;

impl Broker {
    /// Publishes validated messages in order, and returns the reason code that a client would get for each. The ACL
    /// does not apply, but reserved topics do. `publisher` takes the place of the client ID.
    ///
    /// Like a client, it waits for slow subscribers and for this node's lease, so the caller needs a timeout.
    ///
    /// # Cancel safety
    /// If it is cancelled, any prefix of the messages may have been published.
    pub async fn publish_as_admin(&self, publisher: &str, messages: Vec<Publish>) -> Vec<ReasonCode> {
        let ClientContext { cluster, local, .. } = &*self.context;
        let notifier = Notifier::new();
        let mut resumed = cluster.lease.resumed();
        let source = Source::Api { incarnation: cluster.own.incarnation() };
        let mut pipeline = Pipeline::new(Arc::clone(local), cluster.clone(), notifier.clone(), source);
        let publisher = ByteString::from(publisher);
        let count = messages.len();
        let now = Instant::now();
        for publish in messages {
            local.counters.published.add(1);
            match Message::from_publish(publish, publisher.clone(), now) {
                Some(message) if reserved(&publisher, message.topic()).is_none() => {
                    local.trace(Step::Published, &message, "through the HTTP API");
                    pipeline.admit_slowly(message, Some(()), false);
                }
                _ => {
                    local.counters.rejected.add(1);
                    pipeline.reject(ReasonCode::NotAuthorized, Some(()));
                }
            }
        }
        let mut reasons = Vec::with_capacity(count);
        loop {
            pipeline.take_accepted(|(), reason| reasons.push(reason));
            if reasons.len() == count {
                return reasons;
            }
            tokio::select! {
                () = notifier.wait() => {}
                () = pipeline.wait_capacity() => {}
                Ok(()) = resumed.changed() => {}
            }
        }
    }
}
