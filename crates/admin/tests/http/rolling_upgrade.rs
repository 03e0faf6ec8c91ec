//! The field names that the nodes and the `zwerm ctl` of release 0.6.0 read and send.

use serde_json::{Value, json};
use zwerm_admin::NodeOperation;
use zwerm_api_types::DrainRequest;

use crate::server::start;

/// Removes the undocumented names from the response of a route, after checking that they repeat the documented ones.
pub(crate) fn remove_old_names(route: &str, body: &mut Value) {
    if !route.ends_with("/status") || body.get("error").is_some() {
        return;
    }
    let remove = |object: &mut Value, old_name: &str, name: &str| {
        assert_eq!(object.as_object_mut().unwrap().remove(old_name), Some(object[name].clone()), "{route}");
    };
    remove(&mut body["drain"], "for_good", "permanent");
    remove(&mut body["shards"], "standing_still", "unavailable");
    for group in body["groups"].as_array_mut().unwrap() {
        remove(group, "waiting", "offline");
    }
}

#[tokio::test]
async fn a_permanent_drain_of_the_previous_ctl_is_permanent() {
    let node = start().await;
    let drain = async |body| node.call("POST", "/api/v1/nodes/node-2/drain", &[], body).await;
    assert_eq!(drain(r#"{"for_good":true,"force":false}"#).await.status, 200);
    assert!(node.cluster.asked.lock().contains("permanent: true"));
    drain(r#"{"for_good":true,"permanent":false}"#).await.assert_error(400, "duplicate field");
    drain(r#"{"forever":true}"#).await.assert_error(400, "unknown field `forever`");
    node.stop().await;
}

#[tokio::test]
async fn a_permanent_drain_that_a_previous_node_forwards_is_permanent() {
    let node = start().await;
    let forwarded = json!({ "drain": { "for_good": true, "force": false } });
    let operation: NodeOperation = serde_json::from_value(forwarded).unwrap();
    assert_eq!(operation, NodeOperation::Drain(DrainRequest { permanent: true, force: false }));
    assert_eq!(operation.perform(node.view.as_ref()).await.unwrap()["for_good"], true);
    node.stop().await;
}
