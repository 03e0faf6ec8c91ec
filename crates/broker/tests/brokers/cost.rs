//! The costs of connections and of ACL rules.
//!
//! `cost_of_rules` measures the instructions that ACL rules add to a PUBLISH to a local subscriber. `RULES` sets the
//! number of rules.
//!
//! ```text
//! RULES=20 valgrind --tool=callgrind --instr-atstart=no --toggle-collect='*publish_many*' \
//!     target/system/build/zwerm-broker/.../out/brokers-... cost_of_rules --ignored
//! ```

use std::time::Duration;

use tokio::time::Instant;
use zwerm_broker::{Config, Detach, Identity};
use zwerm_cluster::LeaseConfig;
use zwerm_wire::QoS;

use crate::acl::WithPolicy as _;
use crate::client::{Brokers, Client, WithBrokers as _, connect, publish, sub_filter};

const MESSAGES: usize = 50_000;

#[inline(never)]
fn publish_many(publisher: &mut Client, subscriber: &mut Client) {
    let message = publish("plant/7/pump", "12.5", QoS::AtMostOnce, 0);
    for batch in 0..MESSAGES / 50 {
        for _ in 0..50 {
            let _taken = publisher.attachment.publish(message.clone(), Instant::now());
        }
        let _taken = publisher.attachment.poll_admission();
        subscriber.attachment.take(usize::MAX, &mut subscriber.taken);
        assert_eq!(subscriber.taken.len(), 50, "{batch}");
        subscriber.taken.clear();
    }
}

/// Every connection allocates these futures and moves them several times, so their rare steps must stay boxed.
#[tokio::test]
async fn the_futures_of_attaching_and_detaching_are_small() {
    let mut world = Brokers::new(1);
    world.start(1, Config::default()).await;
    world.ready().await;
    let connect = connect("client");
    let attaching = world.app(1).attach(&connect, Identity::default());
    let attach_bytes = size_of_val(&attaching);
    let detaching = attaching.await.unwrap().attachment.detach(Detach::default());
    let detach_bytes = size_of_val(&detaching);
    detaching.await;
    assert!(attach_bytes <= 2_048 && detach_bytes <= 3_584, "{attach_bytes} and {detach_bytes} bytes");
    world.shutdown().await;
}

// Valgrind counts the instructions. Without it this test measures nothing, so it is ignored by default.
#[tokio::test]
#[ignore = "benchmark: run it under callgrind"]
async fn cost_of_rules() {
    let mut world = Brokers::new(1);
    let second = Duration::from_secs(1);
    world.lease =
        LeaseConfig { interval: second, ttl: 60 * second, margin: second, ..LeaseConfig::default() };
    world.start(1, Config::default()).await;
    world.ready().await;
    zwerm_fixture::until("the node can route", || world.cluster(1).lease.routing().is_some()).await;
    let rules: usize = std::env::var("RULES").map_or(0, |rules| rules.parse().unwrap());
    if rules > 0 {
        let denials = (1..rules).map(|rule| format!("{{ deny = \"all\", topic = \"safe/{rule}/#\" }}"));
        let rules: Vec<String> =
            denials.chain(["{ allow = \"all\", topic = \"plant/#\" }".to_owned()]).collect();
        world.set_policy(&format!("[role.everyone]\nrules = [{}]", rules.join(", "))).await;
    }
    let mut publisher = world.client(1, "publisher").await;
    let mut subscriber = world.client(1, "subscriber").await;
    subscriber.subscribe(vec![sub_filter("plant/#", QoS::AtMostOnce)], 0).await;
    // Start instrumentation only now, because the setup would take too long under callgrind.
    let process = std::process::id().to_string();
    let _ignored = std::process::Command::new("callgrind_control").args(["--instr=on", &process]).output();
    publish_many(&mut publisher, &mut subscriber);
    world.shutdown().await;
}
