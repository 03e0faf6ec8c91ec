//! Publishes a node's status on `$SYS` topics.
//!
//! `$SYS/broker/...` goes only to local clients, so it always describes the node that a client is connected to.
//! `$SYS/brokers/<name>/...` goes to the clients of all nodes. All messages are QoS 0. A new subscription gets this
//! node's latest values as retained messages, from memory. Nothing is stored on disk. Start at [`SysPublisher::publish`].

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use zwerm_cluster::ack::Notifier;
use zwerm_wire::{QoS, TopicName};

use crate::broker::Broker;
use crate::client::ClientContext;
use crate::delivery::{AckCollector, LocalSessions, Picker, Resolver};
use crate::message::{Message, SYS};
use crate::publish::{Pipeline, Source};
use crate::subscribe::Retained;

/// The audience of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SysScope {
    /// Clients of this node.
    Node,
    /// Clients of all nodes.
    Cluster,
}

/// The publisher of this node's `$SYS` values.
#[derive(Debug)]
pub struct SysPublisher {
    local: Arc<LocalSessions>,
    /// Holds the values for new subscriptions.
    retained: Arc<Retained>,
    resolver: Resolver,
    picker: Picker,
    notifier: Notifier,
    pipeline: Pipeline<()>,
}

impl SysPublisher {
    /// Creates the publisher for this node.
    #[must_use]
    pub fn new(broker: &Broker) -> Self {
        let ClientContext { cluster, local, retained, .. } = &*broker.context;
        let local = Arc::clone(local);
        let retained = Arc::clone(retained);
        let notifier = Notifier::new();
        let resolver = local.resolver(None);
        let picker = local.picker();
        let pipeline = Pipeline::new(Arc::clone(&local), cluster.clone(), notifier.clone(), Source::Internal);
        Self { local, retained, resolver, picker, notifier, pipeline }
    }

    /// Replaces the current values, and publishes those that changed. New subscriptions get all of them.
    pub fn publish(&mut self, values: impl IntoIterator<Item = (TopicName, SysScope, String)>) {
        let before = self.retained.sys.all();
        let mut current = BTreeMap::new();
        let mut changed = Vec::new();
        for (topic, scope, value) in values {
            let previous =
                before.get(&topic).filter(|previous| previous.payload().as_ref() == value.as_bytes());
            let message = previous.cloned().unwrap_or_else(|| {
                let message = Arc::new(Message::plain(
                    SYS.into(),
                    topic.clone(),
                    QoS::AtMostOnce,
                    false,
                    Bytes::from(value),
                ));
                changed.push((scope, Arc::clone(&message)));
                message
            });
            current.insert(topic, message);
        }
        // The values are stored first. Otherwise a client that subscribes in between would keep an old one until it changes again.
        self.retained.sys.replace(current);
        for (scope, message) in changed {
            self.local.trace_own(&message, "by the node");
            match scope {
                SysScope::Node => self.deliver(&message),
                // The values wait while this node has no lease, which can take any time.
                SysScope::Cluster if self.pipeline.is_busy() => {}
                SysScope::Cluster => self.pipeline.admit_slowly(message, None, false),
            }
        }
        self.pipeline.advance();
    }

    fn deliver(&mut self, message: &Arc<Message>) {
        let local = &self.local;
        let targets = self.resolver.resolve(message, &local.subscriptions);
        let mut acks = AckCollector::new(&self.notifier);
        local.deliver(&targets.local, message, &mut acks);
        for group in &targets.groups {
            if let Some(index) = self.picker.pick_local(group, message, 0) {
                local.deliver_member(group, index, message, &mut || Some(acks.ack_guard()));
            }
        }
    }
}
