//! One connector, named `spare`, which remembers what it was asked.

use std::fmt::Debug;
use std::future::ready;

use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use zwerm_admin::{ClusterConnectors, ControlError, ControlFuture};
use zwerm_api_types::*;

#[derive(Default)]
pub(crate) struct FakeConnectors {
    /// The arguments of the last call other than the name, in their `Debug` format.
    pub(crate) asked: Mutex<String>,
}

impl FakeConnectors {
    fn reply<T>(&self, name: &str, arguments: impl Debug, sample: Value) -> ControlFuture<'_, T>
    where
        T: DeserializeOwned + Send + 'static,
    {
        *self.asked.lock() = format!("{arguments:?}");
        let found = self.exists(name).then(|| serde_json::from_value(sample).unwrap());
        Box::pin(ready(found.ok_or_else(|| ControlError::NotFound("no such connector".into()))))
    }
}

fn node() -> Value {
    json!({ "id": NodeId(1), "name": "node-1" })
}

fn row() -> Value {
    let worker = json!({
        "connector": "spare", "index": 0, "client_id": "$connector/spare", "node": node(), "state": "retrying",
        "since_ms": 1, "remote": "db:5432", "lag_messages": 2, "queue_usage": 0.5, "delivered": 3, "filtered": 4,
        "received": 0, "skipped": { "too_large": 1 }, "events": {}, "recent_errors": [{ "at_ms": 1, "message": "m" }],
        "recent_skipped": [{ "at_ms": 1, "topic": "a", "reason": "too_large", "detail": "d" }],
        "unconfirmed": 0, "retained_conflicts": [],
    });
    json!({
        "name": "spare", "type": "postgres", "state": "retrying", "definition": { "name": "spare", "headers": { "a": "hunter2" } },
        "changed_ms": 1, "lag_messages": 2, "workers": [worker], "missing_files": [{ "node": node(), "problem": "p" }],
        "missing": [], "dead_letters": 0, "not_queued": 0,
    })
}

fn change(outcome: &str) -> Value {
    json!({ "name": "spare", "outcome": outcome, "warnings": [] })
}

impl ClusterConnectors for FakeConnectors {
    fn exists(&self, name: &str) -> bool {
        name == "spare"
    }

    fn is_stream(&self, name: &str) -> bool {
        name == "orders"
    }

    fn list(&self) -> ControlFuture<'_, Page<ConnectorRow>> {
        self.reply("spare", (), json!(Page::whole(vec![row()], Vec::new())))
    }

    fn show(&self, name: String) -> ControlFuture<'_, ConnectorRow> {
        self.reply(&name, (), row())
    }

    fn put(
        &self,
        name: String,
        definition: ConnectorDefinition,
        by: String,
    ) -> ControlFuture<'_, ConnectorChange> {
        self.reply(&name, (definition.0["name"].as_str(), by), change("updated"))
    }

    fn delete(&self, name: String, by: String) -> ControlFuture<'_, ConnectorChange> {
        self.reply(&name, by, change("deleted"))
    }

    fn set_paused(&self, name: String, is_paused: bool, _by: String) -> ControlFuture<'_, ConnectorChange> {
        self.reply(&name, is_paused, change("updated"))
    }

    fn dead_letters(&self, name: String, query: DeadLetterQuery) -> ControlFuture<'_, Page<QueuedMessage>> {
        let letter = json!({
            "position": 1, "persistent": true, "topic": "a", "qos": 1, "size": 2, "publisher": "valve",
            "dead_letter": { "id": "i", "at_ms": 1, "reason": "too_large", "detail": "d" },
        });
        self.reply(&name, query, json!(Page::whole(vec![letter], Vec::new())))
    }

    fn act_on_queue(&self, name: String, action: QueueAction) -> ControlFuture<'_, u64> {
        self.reply(&name, action, json!(1))
    }

    fn messages(&self, name: String, query: StreamQuery) -> ControlFuture<'_, Page<StreamMessage>> {
        let message = json!({
            "id": "i", "received_ms": 1, "topic": "a", "qos": 1, "retain": false, "size": 2, "publisher": "valve",
            "payload": { "text": "on", "truncated": false }, "properties": {},
        });
        self.reply(&name, query, json!(Page::whole(vec![message], Vec::new())))
    }

    fn replay(&self, name: String, request: ReplayRequest) -> ControlFuture<'_, ReplayStep> {
        self.reply(&name, request, json!(ReplayStep::default()))
    }

    fn test(&self, name: String, request: ConnectorTestRequest) -> ControlFuture<'_, ConnectorTest> {
        self.reply(&name, request, json!({ "node": node(), "steps": ["s"], "warnings": [], "error": "e" }))
    }
}
