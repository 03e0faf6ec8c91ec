//! A compact builder for histories.

use std::time::Duration;

use zwerm_oracle::{
    CheckOptions, Ending, EventKind, Filter, Granted, Guarantee, History, RetainedRead, Stage, ViolationKind,
    Will, check,
};

/// A history under construction. Each event is ten milliseconds after the previous one.
#[derive(Clone, Default)]
pub struct Script {
    pub history: History,
    pub now: Duration,
}

impl Script {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn event(mut self, client: &str, connection: u32, kind: EventKind) -> Self {
        self.now += Duration::from_millis(10);
        self.history.push(self.now, client, connection, kind);
        self
    }

    pub fn wait(mut self, seconds: u64) -> Self {
        self.now += Duration::from_secs(seconds);
        self
    }

    pub fn connect(self, client: &str, connection: u32, clean: bool, expiry: u32) -> Self {
        self.event(client, connection, EventKind::Connect { clean, expiry, will: None })
    }

    pub fn connack(self, client: &str, connection: u32, present: bool) -> Self {
        self.event(client, connection, EventKind::ConnAck { present, expiry: None })
    }

    /// Connects a client with a clean session.
    pub fn transient(self, client: &str, connection: u32) -> Self {
        self.connect(client, connection, true, 0).connack(client, connection, false)
    }

    /// Connects a client with a persistent session.
    pub fn durable(self, client: &str, connection: u32, present: bool) -> Self {
        self.connect(client, connection, false, u32::MAX).connack(client, connection, present)
    }

    pub fn with_will(self, client: &str, connection: u32, message: u64, delay: u32, expiry: u32) -> Self {
        let will = Will { message, topic: "w".into(), qos: 1, retain: false, delay };
        self.event(client, connection, EventKind::Connect { clean: false, expiry, will: Some(will) })
    }

    pub fn subscribe(self, client: &str, connection: u32, filter: &str) -> Self {
        let filter =
            Filter { filter: filter.into(), qos: 2, no_local: false, retained: RetainedRead::Always };
        self.event(client, connection, EventKind::Subscribe { packet_id: 1, filters: vec![filter] })
    }

    pub fn subscribed(self, client: &str, connection: u32, filter: &str) -> Self {
        let granted = vec![Granted::QoS(2)];
        self.subscribe(client, connection, filter).event(
            client,
            connection,
            EventKind::SubAck { packet_id: 1, granted },
        )
    }

    pub fn unsubscribe(self, client: &str, connection: u32, filter: &str) -> Self {
        self.event(client, connection, EventKind::Unsubscribe { filters: vec![filter.into()] })
    }

    /// Adds a PUBLISH whose packet ID is the message number.
    pub fn publish(self, client: &str, connection: u32, message: u64, topic: &str, qos: u8) -> Self {
        self.publish_with(client, connection, message, topic, qos, false, false)
    }

    pub fn publish_with(
        self,
        client: &str,
        connection: u32,
        message: u64,
        topic: &str,
        qos: u8,
        retain: bool,
        empty: bool,
    ) -> Self {
        let kind = EventKind::Publish {
            message,
            packet_id: (qos > 0).then_some(message as u16),
            topic: topic.into(),
            qos,
            retain,
            empty,
            expires: false,
        };
        self.event(client, connection, kind)
    }

    pub fn acked(self, client: &str, connection: u32, packet_id: u16, stage: Stage) -> Self {
        self.event(client, connection, EventKind::Acknowledged { packet_id, stage, success: true })
    }

    /// Adds a QoS 1 PUBLISH and its PUBACK.
    pub fn published_qos_1(self, client: &str, message: u64, topic: &str) -> Self {
        self.publish(client, 1, message, topic, 1).acked(client, 1, message as u16, Stage::PubAck)
    }

    /// Adds a QoS 2 PUBLISH with its PUBREC and PUBCOMP.
    pub fn published_qos_2(self, client: &str, message: u64, topic: &str) -> Self {
        let id = message as u16;
        self.publish(client, 1, message, topic, 2).acked(client, 1, id, Stage::PubRec).acked(
            client,
            1,
            id,
            Stage::PubComp,
        )
    }

    /// Adds a retained QoS 1 PUBLISH and its PUBACK.
    pub fn published_retained(self, client: &str, message: u64, topic: &str) -> Self {
        self.publish_with(client, 1, message, topic, 1, true, false).acked(
            client,
            1,
            message as u16,
            Stage::PubAck,
        )
    }

    pub fn received(self, client: &str, connection: u32, message: u64, topic: &str) -> Self {
        self.received_with(client, connection, message, topic, 1, false)
    }

    /// Adds a delivery whose packet ID is the message number.
    pub fn received_with(
        self,
        client: &str,
        connection: u32,
        message: u64,
        topic: &str,
        qos: u8,
        retain: bool,
    ) -> Self {
        let packet_id = (qos > 0).then_some(message as u16);
        let topic = topic.into();
        self.event(
            client,
            connection,
            EventKind::Delivered { message, topic, qos, retain, dup: false, packet_id },
        )
    }

    pub fn released(self, client: &str, connection: u32, packet_id: u16) -> Self {
        self.event(client, connection, EventKind::Released { packet_id })
    }

    pub fn lost(self, client: &str, connection: u32) -> Self {
        self.event(client, connection, EventKind::End(Ending::Lost))
    }

    pub fn disconnected(self, client: &str, connection: u32) -> Self {
        self.event(client, connection, EventKind::End(Ending::Disconnected { confirmed: true, expiry: None }))
    }

    pub fn drained(self, client: &str, connection: u32) -> Self {
        self.event(client, connection, EventKind::Drained)
    }

    pub fn violations(&self) -> Vec<(Guarantee, ViolationKind, Option<u64>)> {
        self.violations_with(&CheckOptions::default())
    }

    pub fn violations_with(&self, options: &CheckOptions) -> Vec<(Guarantee, ViolationKind, Option<u64>)> {
        let report = check(&self.history, options);
        report
            .violations
            .iter()
            .map(|violation| (violation.guarantee, violation.kind, violation.message))
            .collect()
    }

    /// Asserts that the oracle reports no violation.
    pub fn passes(self) {
        let report = check(&self.history, &CheckOptions::default());
        let rendered: Vec<String> =
            report.violations.iter().map(|violation| violation.render(&self.history, 9)).collect();
        assert!(rendered.is_empty(), "{}", rendered.join("\n"));
    }

    /// Asserts that the oracle reports exactly this violation.
    pub fn fails(self, guarantee: Guarantee, kind: ViolationKind, message: impl Into<Option<u64>>) {
        assert_eq!(self.violations(), [(guarantee, kind, message.into())]);
    }
}
