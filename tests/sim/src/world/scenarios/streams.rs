//! Scenarios about streams (P17).

use zwerm_access::{Change, Settings, WideSubscriptions};
use zwerm_oracle::{EventKind, StreamEvent};
use zwerm_wire::QoS;

use super::script::ClientIndex;
use crate::acl_mutator::{AclMutator, GUARDED_TOPIC};
use crate::client::{Plan, ReaderPlan, StreamReader};
use crate::net::HostId;
use crate::workload::StreamPlan;
use crate::world::World;

impl World {
    /// Creates a stream with three messages, and returns their publisher.
    fn fill_stream(&mut self, topic: &str) -> anyhow::Result<ClientIndex> {
        self.create_stream(&StreamPlan::complete())?;
        let publisher = self.connect("publisher", 1, Plan::clean())?;
        self.publish(publisher, topic, QoS::AtLeastOnce, 3)?;
        Ok(publisher)
    }

    /// Adds a reader at node 2, and returns its host.
    fn add_reader(&mut self) -> HostId {
        let stream = StreamPlan::complete().name;
        let plan = ReaderPlan {
            stream,
            start: None,
            qos: QoS::AtLeastOnce,
            online_ms: ReaderPlan::FOREVER_MS,
            offline_ms: 1..2,
        };
        let host = self.host_at(2);
        self.readers.push(StreamReader::new("reader", host, plan, self.rng.fork()));
        host
    }

    fn wait_stream_events(
        &mut self,
        count: usize,
        is_counted: fn(&StreamEvent) -> bool,
    ) -> anyhow::Result<()> {
        self.wait_until(&format!("the reader has had {count} such events"), |world| {
            world.count(|it| matches!(&it.kind, EventKind::Stream { event, .. } if is_counted(event)))
                >= count
        })
    }

    fn wait_read(&mut self, count: usize) -> anyhow::Result<()> {
        self.wait_stream_events(count, |event| matches!(event, StreamEvent::Read { .. }))
    }

    fn wait_subscribed_again(&mut self) -> anyhow::Result<()> {
        self.wait_stream_events(2, |event| matches!(event, StreamEvent::Subscribed { .. }))
    }

    pub(super) fn resumed_stream(&mut self) -> anyhow::Result<()> {
        let publisher = self.fill_stream("t/0")?;
        let host = self.add_reader();
        self.wait_read(3)?;
        self.pinned.insert(host, 3);
        self.readers[0].reconnect();
        self.wait_subscribed_again()?;
        self.publish(publisher, "t/0", QoS::AtLeastOnce, 3)
    }

    pub(super) fn denied_history(&mut self) -> anyhow::Result<()> {
        let publisher = self.fill_stream(GUARDED_TOPIC)?;
        self.publish(publisher, "f/1", QoS::AtLeastOnce, 1)?;
        let settings = Settings { wide_subscriptions: WideSubscriptions::Filter, ..Settings::default() };
        self.change_policy(vec![Change::Settings(settings)])?;
        self.acl_mutator = Some(AclMutator::new(self.rng.fork()).with_deny_percent(100));
        self.wait_until("the topic is denied", |world| {
            world.count(|event| matches!(event.kind, EventKind::Forbidden { .. })) > 0
        })?;
        // The oracle tolerates what may have been in flight.
        self.run_for(300)?;
        self.add_reader();
        self.wait_read(1)
    }

    pub(super) fn recreated_stream(&mut self) -> anyhow::Result<()> {
        let publisher = self.fill_stream("t/0")?;
        let host = self.add_reader();
        self.wait_read(3)?;
        // The reader is away until the new stream is longer than the old one was.
        self.cut(host, 2);
        self.delete_stream(StreamPlan::complete().name)?;
        self.create_stream(&StreamPlan::complete())?;
        self.publish(publisher, "t/0", QoS::AtLeastOnce, 5)?;
        self.heal(host, 2);
        self.wait_subscribed_again()
    }
}
