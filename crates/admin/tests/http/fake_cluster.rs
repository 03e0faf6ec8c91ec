//! A view of the cluster that returns fixed samples, and remembers what it was asked.

use std::fmt::Debug;

use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use zwerm_admin::{ActionLog, ClusterView, ControlFuture, Credential, NodeOperation, SecretHash, Trace};
use zwerm_api_types::*;

/// The client whose disconnection never completes.
pub(crate) const STUCK: &str = "stuck";

pub(crate) struct FakeCluster {
    pub(crate) actions: ActionLog,
    /// The arguments of the last call, in their `Debug` format.
    pub(crate) asked: Mutex<String>,
}

impl FakeCluster {
    fn reply<T: DeserializeOwned>(&self, arguments: impl Debug, sample: Value) -> ControlFuture<'_, T> {
        *self.asked.lock() = format!("{arguments:?}");
        Box::pin(async { Ok(serde_json::from_value(sample).unwrap()) })
    }
}

fn missing() -> Value {
    json!([{ "name": "node-3", "node": NodeId(3), "reason": "down", "message": "node-3 is down." }])
}

fn page(item: &Value) -> Value {
    json!({ "items": [item], "next": "AWH_", "as_of": { "shard-0": 9 }, "missing": missing() })
}

fn with(mut object: Value, more: Value) -> Value {
    let Value::Object(more) = more else { panic!("not an object") };
    object.as_object_mut().unwrap().extend(more);
    object
}

fn client() -> Value {
    json!({
        "id": "pump", "protocol": "mqtt", "node": { "id": NodeId(1), "name": "node-1" }, "connected": true,
        "persistent": true, "queued_messages": 1, "queued_bytes": 9, "connection": Connection::default(),
    })
}

fn subscription() -> Value {
    json!({
        "client_id": "pump", "filter": "a/#", "qos": 1, "no_local": false, "retain_as_published": false,
        "persistent": true,
    })
}

fn message() -> Value {
    json!({ "topic": "a/b", "qos": 1, "size": 2, "publisher": "valve", "received_ms": 1 })
}

fn whole_message() -> Value {
    with(
        message(),
        json!({ "properties": {}, "properties_truncated": false, "payload": { "text": "on", "truncated": false } }),
    )
}

fn alarm() -> Value {
    json!({ "name": "node_down", "severity": "warning", "since_ms": 1, "message": "m", "remedy": "r", "docs": "d" })
}

impl ClusterView for FakeCluster {
    fn cluster(&self) -> ControlFuture<'_, ClusterReport> {
        let known = crate::fake_node::status();
        let node =
            with(json!(known.nodes[0]), json!({ "status": Status { known, rates: Rates::default() } }));
        let replicas = json!([{ "node": NodeId(1), "voter": true }]);
        let report = json!({
            "served_by": "node-1", "now_ms": 1, "health": "warning", "summary": "s", "levels": Levels::default(),
            "replicas": 3, "quorum": Shards::default(), "totals": ClusterTotals::default(), "rates": Rates::default(),
            "nodes": [node], "shards": [{ "group": "control", "replicas": replicas, "moving": false }],
            "alarms": [alarm()], "missing": missing(),
        });
        self.reply((), report)
    }

    fn history(&self, query: HistoryQuery) -> ControlFuture<'_, History> {
        let sample = json!({
            "at_ms": 5, "connected": 1, "messages_in_per_s": 0.5, "messages_out_per_s": 1,
            "drops_per_s": { "expired": 0.2 }, "queued_messages": 0,
        });
        let nodes = json!([{ "node": "node-1", "samples": [sample] }]);
        self.reply(query, json!({ "interval_s": 5, "nodes": nodes, "missing": [] }))
    }

    fn alarms(&self) -> ControlFuture<'_, Page<Alarm>> {
        self.reply((), page(&alarm()))
    }

    fn clients(&self, query: ClientsQuery) -> ControlFuture<'_, Page<ClientRow>> {
        self.reply(query, page(&client()))
    }

    fn client(&self, id: String) -> ControlFuture<'_, ClientDetail> {
        self.reply(
            (id,),
            with(client(), json!({ "shard": 0, "subscriptions": [subscription()], "missing": [] })),
        )
    }

    fn disconnect(&self, id: String) -> ControlFuture<'_, Disconnected> {
        let reply = self.reply((&id,), json!({ "client_id": id, "was_connected": true }));
        if id == STUCK { Box::pin(std::future::pending()) } else { reply }
    }

    fn queue(&self, id: String, query: QueueQuery) -> ControlFuture<'_, Page<QueuedMessage>> {
        self.reply((id, query), page(&with(message(), json!({ "position": 1, "persistent": true }))))
    }

    fn events(&self, id: String) -> ControlFuture<'_, Page<ClientEvent>> {
        self.reply((id,), page(&json!({ "at_ms": 1, "node": "node-1", "kind": "taken_over", "cause": "other", "detail": "d" })))
    }

    fn why(&self, id: String, query: WhyQuery) -> ControlFuture<'_, Explanation> {
        let explanation = json!({
            "client_id": id, "topic": query.topic, "result": "failed", "cause": "no_session", "answer": "a",
            "checks": [{ "name": "session", "result": "failed", "message": "m" }], "missing": [],
        });
        self.reply((id, query), explanation)
    }

    fn subscriptions(&self, query: SubscriptionsQuery) -> ControlFuture<'_, Page<Subscription>> {
        self.reply(query, page(&subscription()))
    }

    fn retained(&self, query: RetainedQuery) -> ControlFuture<'_, Page<RetainedRow>> {
        self.reply(query, page(&message()))
    }

    fn retained_tree(&self, query: RetainedTreeQuery) -> ControlFuture<'_, Page<TopicLevel>> {
        let level = json!({ "name": "b", "topic": "a/b", "message": message(), "descendants": 0, "descendants_exact": true });
        self.reply(query, page(&level))
    }

    fn retained_message(&self, query: RetainedMessageQuery) -> ControlFuture<'_, RetainedMessage> {
        self.reply(query.topic, whole_message())
    }

    fn retained_messages(&self, query: RetainedQuery) -> ControlFuture<'_, Page<RetainedMessage>> {
        self.reply(query, page(&whole_message()))
    }

    fn delayed(&self, query: DelayedQuery) -> ControlFuture<'_, Page<DelayedMessage>> {
        self.reply(
            query,
            page(&with(whole_message(), json!({ "id": "5-0-1", "due_ms": 5, "retain": false }))),
        )
    }

    fn cancel_delayed(&self, ids: Vec<String>) -> ControlFuture<'_, u64> {
        self.reply(&ids, json!(ids.len()))
    }

    fn remove_subscription(&self, id: String, filter: String) -> ControlFuture<'_, RemovedSubscription> {
        self.reply((&id, &filter), json!({ "client_id": id, "filter": filter }))
    }

    fn log_levels(&self, change: Option<LogLevelChange>) -> ControlFuture<'_, Page<NodeLogLevel>> {
        self.reply(change, page(&json!({ "node": "node-1", "level": "info" })))
    }

    fn delete_retained(&self, topic: String, by: String) -> ControlFuture<'_, DeletedRetained> {
        self.reply((&topic, by), json!({ "topic": topic }))
    }

    fn publish(&self, messages: Vec<NewMessage>, by: String) -> ControlFuture<'_, Published> {
        let result = json!({ "accepted": true, "reason_code": 0, "reason": "success" });
        self.reply(by, json!({ "results": vec![result; messages.len()] }))
    }

    fn top(&self, query: TopQuery) -> ControlFuture<'_, Top> {
        let slow =
            json!([{ "client_id": "pump", "queued_messages": 1, "queued_bytes": 9, "cause": "offline" }]);
        self.reply(&query, json!({ "by": query.by, "busiest": [], "slow": slow, "missing": [] }))
    }

    /// The trace ends at once if it has a time limit, and otherwise never.
    fn trace(&self, query: TraceQuery) -> ControlFuture<'_, Trace> {
        let items = json!([
            { "type": "started", "nodes": ["node-1"], "missing": [], "ends_ms": 1 },
            { "type": "record", "at_us": 1, "node": "node-1", "step": "connected", "client": "two\nlines" },
            with(missing()[0].clone(), json!({ "type": "lost" })),
        ]);
        let items = stream::iter(serde_json::from_value::<Vec<TraceItem>>(items).unwrap());
        let end = if query.seconds.is_some() {
            stream::iter([TraceItem::Ended]).boxed()
        } else {
            stream::pending().boxed()
        };
        Box::pin(async { Ok(items.chain(end).boxed()) })
    }

    fn node_status(&self, node: String) -> ControlFuture<'_, Status> {
        self.reply(node, json!(Status { known: crate::fake_node::status(), rates: Rates::default() }))
    }

    fn operate(&self, node: String, operation: NodeOperation) -> ControlFuture<'_, Value> {
        let response = match operation {
            NodeOperation::Drain(_) | NodeOperation::Undrain => json!(Drain::default()),
            NodeOperation::Verify => json!({ "node": NodeId(2), "pass": 1 }),
            NodeOperation::Leave => json!({ "node": NodeId(2) }),
        };
        self.reply((node, operation), response)
    }

    fn take_login_code(&self, issuer: NodeId, hash: SecretHash) -> ControlFuture<'_, Option<Credential>> {
        self.reply((issuer, hash), Value::Null)
    }

    fn past_alarms(&self) -> ControlFuture<'_, Page<PastAlarm>> {
        self.reply((), page(&with(alarm(), json!({ "ended_ms": 2 }))))
    }

    fn clear_access_caches(&self) -> ControlFuture<'_, ClearedCaches> {
        self.reply(
            (),
            json!({"cleared": ["node-1"], "failed": [{"node": "node-2", "error": "e"}], "missing": []}),
        )
    }

    fn denials(&self) -> ControlFuture<'_, Page<NodeDenial>> {
        let denial = json!({
            "node": "node-2", "at_ms": 1, "times": 1, "what": "publish", "client_id": "pump", "topic": "a", "reason": "r",
        });
        self.reply((), page(&denial))
    }

    fn purge_queue(&self, id: String, is_confirmed: bool) -> ControlFuture<'_, u64> {
        self.reply((id, is_confirmed), json!(1))
    }

    fn actions(&self) -> ControlFuture<'_, Page<Action>> {
        Box::pin(async { Ok(Page::whole(self.actions.recent(), Vec::new())) })
    }
}
