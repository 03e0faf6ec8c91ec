//! Creates and deletes the streams of a run, through the connector runtime of the first node.

use anyhow::{Context as _, bail, ensure};
use serde_json::{Map, Value, json};
use tokio::sync::oneshot::error::TryRecvError;
use zwerm_oracle::{EventKind, StreamEvent};

use super::World;
use crate::workload::StreamPlan;

impl World {
    /// Creates a stream that every client may read, and waits until it is in effect.
    pub(super) fn create_stream(&mut self, plan: &StreamPlan) -> anyhow::Result<()> {
        let mut definition = plan.limits.as_object().cloned().unwrap_or_default();
        let settings =
            [("type", json!("stream")), ("from", json!(plan.filters)), ("readers", json!(["everyone"]))];
        definition.extend(settings.map(|(key, value)| (key.to_owned(), value)));
        self.change_stream(plan.name, Some(definition))?;
        let filters = plan.filters.iter().map(|filter| (*filter).into()).collect();
        self.record_stream_event(plan.name, StreamEvent::Created { filters, keeps: plan.keeps });
        Ok(())
    }

    pub(super) fn delete_stream(&mut self, name: &'static str) -> anyhow::Result<()> {
        self.record_stream_event(name, StreamEvent::Deleting);
        self.change_stream(name, None)
    }

    fn record_stream_event(&mut self, name: &str, event: StreamEvent) {
        self.recorder.push(
            self.now_ms,
            &"streams".into(),
            0,
            EventKind::Stream { stream: name.into(), event },
        );
    }

    /// No client runs meanwhile.
    fn change_stream(
        &mut self,
        name: &'static str,
        definition: Option<Map<String, Value>>,
    ) -> anyhow::Result<()> {
        let mut response =
            self.nodes[0].change_connector(name, definition).context("no node runs connectors")?;
        loop {
            match response.try_recv() {
                Ok(result) => {
                    let warnings = result.with_context(|| format!("failed to change the stream {name}"))?;
                    ensure!(warnings.is_empty(), "the stream {name} has warnings: {warnings:?}");
                    return Ok(());
                }
                Err(TryRecvError::Empty) => self.step(false)?,
                Err(TryRecvError::Closed) => bail!("the node stopped while it changed the stream {name}"),
            }
        }
    }
}
