//! The check of each delivery, which services for mosquitto-go-auth expect as `acc` 1.

use anyhow::Result;

use super::service::{Answer, Service};
use crate::security::backends::{Device, OK, UNDECIDED, check_socketio, login, start};

#[tokio::test]
async fn undecided_deliveries_stay_queued_and_denied_ones_are_dropped() -> Result<()> {
    let service = Service::start("status").await?;
    let settings = "url = 'URL/auth'\nsuperuser_url = 'URL/superuser'\nacl_url = 'URL/acl'\nacl_wait = 2";
    let cluster = start(1, &service.config(settings)).await?;
    let node = cluster.mqtt(1);
    check_socketio(&cluster, &[]).await?;
    service.answer("superuser root", Answer::Allow);
    let mut root = Device::connect(node, &login("root")).await?;
    let mut probe = Device::connect(node, &login("probe")).await?;
    assert_eq!(
        [root.publish_retained("kept/secret").await?, root.publish_retained("kept/z").await?],
        [OK; 2]
    );
    assert_eq!(probe.subscribe("kept/#").await?, OK);
    assert_eq!(probe.receive().await?, "kept/z");

    let mut readers = Vec::new();
    for (connect, filter) in [
        (login("clean"), "news/#"),
        (login("persistent").durable(), "news/#"),
        (login("member"), "$share/a/news/#"),
        (login("worker").durable(), "$share/b/news/#"),
    ] {
        let mut reader = Device::connect(node, &connect).await?;
        assert_eq!(reader.subscribe(filter).await?, OK);
        readers.push(reader);
    }
    service.answer("news/1", Answer::Raw(503, ""));
    for topic in ["news/1", "news/secret", "news/2"] {
        assert_eq!(root.publish(topic).await?, OK);
    }
    // After this, the deliveries have waited for longer than `acl_wait`.
    assert_eq!(probe.publish("news/1").await?, UNDECIDED);
    for reader in &mut readers {
        reader.connection.ping().await?;
    }
    service.answer("news/1", Answer::Allow);
    for (index, reader) in readers.iter_mut().enumerate() {
        assert_eq!(
            [reader.receive().await?, reader.receive().await?],
            ["news/1", "news/2"],
            "reader {index}"
        );
    }
    cluster.finish().await
}
