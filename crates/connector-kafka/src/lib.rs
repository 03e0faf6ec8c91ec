//! The Kafka sink, which produces one record for each message.
//!
//! `settings` validates a definition, `record` turns a message into a record, and `sink` writes the records through a
//! `writer`, one `round` at a time. `client` runs the library krafka on a `thread`, and `relay` opens its connections.
//! `docs/internals/kafka-client.md` explains the choice of the library.

mod client;
mod errors;
mod partitioner;
mod record;
mod relay;
mod round;
mod settings;
mod sink;
#[cfg(test)]
mod tests;
mod thread;
mod topics;
mod writer;

use std::sync::Arc;

use futures::future::BoxFuture;
use zwerm_connector::{
    ConnectorType, Context, Endpoint, Failure, Link, Rejection, SecretFile, Sink as _, Test, TestReport,
    deliver,
};

use crate::settings::{Mechanism, Settings};
use crate::sink::KafkaSink;

/// The connector type `kafka`.
pub const TYPE: ConnectorType = ConnectorType {
    name: "kafka",
    parse: |common, settings| Ok(Arc::new(Settings::parse(common, settings)?)),
};

impl Endpoint for Settings {
    fn files(&self) -> Vec<SecretFile> {
        let tls = self.tls.iter().flat_map(|tls| tls.files());
        self.sasl.iter().map(|sasl| sasl.password_file.clone()).chain(tls).collect()
    }

    fn run<'a>(&'a self, context: &'a Context, link: Link) -> BoxFuture<'a, Failure> {
        Box::pin(deliver(KafkaSink::new(self, context), link))
    }

    fn test<'a>(&'a self, context: &'a Context, test: Test) -> BoxFuture<'a, Result<TestReport, Failure>> {
        Box::pin(async move { send_test_message(self, context, &test).await })
    }
}

async fn send_test_message(
    settings: &Settings,
    context: &Context,
    test: &Test,
) -> Result<TestReport, Failure> {
    let rejected = |rejection: Rejection| {
        Failure::configuration(format!(
            "the test message was rejected: {rejection}; give a typical message with --topic and --payload"
        ))
    };
    let mut report = TestReport::default();
    let mut sink = KafkaSink::new(settings, context);
    let security = if settings.tls.is_some() { "with" } else { "without" };
    report.steps.push(format!("Connected to {}, {security} TLS.", sink.connect().await?));
    let (outgoing, _) = sink.prepare(&test.message).map_err(rejected)?;
    let written = format!("Wrote the test message to the topic {}, with acks = all.", outgoing.topic());
    sink.send(&[outgoing]).await.map_err(|error| error.into_failure(rejected))?;
    report.steps.push(written);
    if !sink.is_idempotent() {
        let warning = "The cluster refuses an idempotent producer, so a retry can write a record twice. Before Kafka 2.8, \
                       the user needs the permission IdempotentWrite.";
        report.warnings.push(warning.to_owned());
    }
    if settings.tls.is_none() && settings.sasl.as_ref().is_some_and(|sasl| sasl.mechanism == Mechanism::Plain)
    {
        report.warnings.push("SASL PLAIN without TLS sends the password unencrypted.".to_owned());
    }
    Ok(report)
}
