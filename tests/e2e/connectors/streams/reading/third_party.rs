//! Unchanged third-party clients read streams.

use anyhow::Result;
use zwerm_harness::{
    MosquittoSub, Program, Transport, clients_dir, mosquitto_pub, node_js, python, repository,
};

use super::add_stream;
use crate::security::backends::start;

#[tokio::test]
async fn mosquitto_paho_and_mqtt_js_read_a_stream() -> Result<()> {
    let cluster = start(1, "").await?;
    let node = cluster.mqtt(1);
    add_stream(&cluster, "orders shop/# --reader everyone").await?;
    for version in ["311", "5"] {
        let topic = format!("shop/{version}/order");
        mosquitto_pub(node, version, &topic, 1, &["stored".to_owned()], &[]).await?;
        let filter = format!("$SYS/stream/orders/-15m/shop/{version}/#");
        let mut reader = MosquittoSub::start(node, version, &filter, 1, &[]).await?;
        mosquitto_pub(node, version, &topic, 1, &["new".to_owned()], &[]).await?;
        for payload in ["stored", "new"] {
            assert_eq!(reader.next().await?, format!("$SYS/stream/orders/-15m/{topic} 0 1 {payload}"));
        }
        reader.kill().await?;
    }
    for (interpreter, script) in [(python()?, "paho_streams.py"), (node_js()?, "js/streams.mjs")] {
        Program::start(&interpreter, &clients_dir().join(script), &[node], &[])?.finish().await?;
    }
    cluster.finish().await
}

#[tokio::test]
async fn a_socket_io_client_is_rejected() -> Result<()> {
    let cluster = start(1, "").await?;
    add_stream(&cluster, "orders shop/# --reader everyone").await?;
    let script = repository().join("tests/external/socketio/streams.js");
    Program::start(&node_js()?, &script, &[cluster.node(1).address(Transport::Ws)], &[])?.finish().await?;
    cluster.finish().await
}
