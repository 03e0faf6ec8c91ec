//! The table of faults against `republish`. Its destination is the cluster itself, so its faults come from its templates.

use anyhow::Result;

use super::{Destination, FILTER, Fault, SIZE_LIMIT_BYTES, run};
use crate::connectors::harness::{ConnectorCluster, Observer, Relay};

struct Copies(Observer);

impl Destination for Copies {
    const REJECTION_REASON: &str = "missing_value";

    fn can_have(&self, fault: Fault) -> bool {
        matches!(fault, Fault::RejectsOne | Fault::LimitsSize)
    }

    fn settings(&self, fault: Option<Fault>) -> String {
        let templates = match fault {
            Some(Fault::RejectsOne) => "topic = 'copies/{payload/good}'",
            Some(Fault::LimitsSize) => "topic = 'copies'\npayload = '{payload}{payload}'",
            _ => "topic = 'copies'",
        };
        format!("type = 'republish'\nfrom = ['{FILTER}']\n{templates}")
    }

    fn relay(&self) -> Option<&Relay> {
        None
    }

    async fn set_fault(&mut self, _: Option<Fault>) -> Result<()> {
        Ok(())
    }

    async fn stored(&mut self) -> Result<Vec<String>> {
        self.0.payloads().await
    }
}

#[tokio::test]
async fn every_message_is_accounted_for_after_each_fault() -> Result<()> {
    let limit = format!("mqtt.max_packet_size={}", 2 * SIZE_LIMIT_BYTES);
    let cluster = ConnectorCluster::start_with(1, &["cluster.shards=2", &limit]).await?;
    run(&cluster, &mut Copies(Observer::start(cluster.mqtt()[0], "copies/#").await?)).await?;
    cluster.finish().await
}
