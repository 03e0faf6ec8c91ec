//! Writes a batch in rounds, and replaces the writer when that is needed and nothing is in flight.
//!
//! A round is finished before the next starts, so the records of each key stay in order. Start at [`KafkaSink::send`].

use std::sync::Arc;

use zwerm_connector::{BatchLimits, Context, Failure, Message, Rejection, SendError, Sink};

use crate::record::Outgoing;
use crate::settings::Settings;
use crate::writer::{Condition, Writer};

/// One worker's connection to a cluster.
pub(crate) struct KafkaSink<'a> {
    settings: &'a Settings,
    context: &'a Context,
    writer: Option<Writer<'a>>,
    wants_idempotence: bool,
    /// Whether a batch was stored since the last failure, or since the last idempotent writer.
    has_confirmed_permission: bool,
}

impl<'a> KafkaSink<'a> {
    pub(crate) fn new(settings: &'a Settings, context: &'a Context) -> Self {
        Self { settings, context, writer: None, wants_idempotence: true, has_confirmed_permission: false }
    }

    pub(crate) fn is_idempotent(&self) -> bool {
        self.writer.as_ref().is_some_and(Writer::is_idempotent)
    }

    async fn writer(&mut self) -> Result<&mut Writer<'a>, Failure> {
        if let Some(old) =
            self.writer.take_if(|writer| !writer.is_writing() && writer.condition != Condition::Usable)
        {
            self.wants_idempotence &= old.condition != Condition::IdempotenceRefused;
        }
        let writer = match self.writer.take() {
            Some(writer) => writer,
            None => Writer::connect(self.settings, self.context, self.wants_idempotence).await?,
        };
        Ok(self.writer.insert(writer))
    }

    /// Kafka denies a producer ID to a user who may not write to any topic, so the sink asks once more after a success.
    fn reconsider_idempotence(&mut self) {
        let Some(writer) = &mut self.writer else { return };
        if self.wants_idempotence && !writer.is_idempotent() && !self.has_confirmed_permission {
            writer.condition = Condition::Stale;
        }
        self.has_confirmed_permission = !writer.is_idempotent();
    }
}

impl Sink for KafkaSink<'_> {
    type Item = Arc<Outgoing>;

    fn limits(&self) -> BatchLimits {
        self.settings.limits
    }

    async fn connect(&mut self) -> Result<String, Failure> {
        if !self.writer.as_ref().is_some_and(Writer::is_writing) {
            *self = Self::new(self.settings, self.context);
        }
        self.writer().await?;
        Ok(format!("Kafka at {}", self.settings.brokers.join(", ")))
    }

    fn prepare(&mut self, message: &Message) -> Result<(Self::Item, usize), Rejection> {
        let outgoing = Outgoing::new(self.settings, message)?;
        let bytes = outgoing.bytes;
        Ok((Arc::new(outgoing), bytes))
    }

    async fn send(&mut self, batch: &[Self::Item]) -> Result<(), SendError> {
        // A round from an earlier call may have other records, so its rejections say nothing about this batch.
        if let Err(error) = self.writer().await?.finish_round().await
            && !error.is_rejection()
        {
            return Err(error);
        }
        loop {
            let pending: Vec<_> = batch.iter().filter(|outgoing| !outgoing.is_stored()).collect();
            if pending.is_empty() {
                break;
            }
            let writer = self.writer().await?;
            writer.start_round(&pending).await?;
            writer.finish_round().await?;
        }
        // After a success, the runtime repeats only a probe that has overtaken older messages, so that it arrives last.
        batch.iter().for_each(|outgoing| outgoing.set_stored(false));
        self.reconsider_idempotence();
        Ok(())
    }
}
