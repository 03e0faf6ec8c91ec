//! The table of faults against a real broker, with a topic template.

use anyhow::Result;

use super::server::{Kafka, PASSWORD};
use crate::connectors::faults::{Destination, FILTER, Fault, SIZE_LIMIT_BYTES, run};
use crate::connectors::harness::{ConnectorCluster, Relay};

struct Topics {
    kafka: Kafka,
    /// The command that ends the current fault.
    repair: Option<String>,
}

impl Destination for Topics {
    const REJECTION_REASON: &str = "invalid_record";

    fn settings(&self, _: Option<Fault>) -> String {
        format!(
            "type = 'kafka'\nfrom = ['{FILTER}']\nbrokers = ['{}']\ntopic = 'faults.{{topic[2]}}'\ntls = false\n\
             sasl = 'plain'\nuser = 'zwerm'\npassword_file = 'password'",
            self.kafka.relay.address()
        )
    }

    fn relay(&self) -> Option<&Relay> {
        Some(&self.kafka.relay)
    }

    async fn set_fault(&mut self, fault: Option<Fault>) -> Result<()> {
        if let Some(repair) = self.repair.take() {
            self.kafka.command(&repair).await?;
        }
        let limit = |setting: &str, value: usize| {
            [value, 1_000_000].map(|value| format!("configure {setting} {value}"))
        };
        let [breakage, repair] = match fault {
            Some(Fault::DeniesAll) => ["revoke write faults.", "allow write faults."].map(str::to_owned),
            // Every record is older than this when it arrives.
            Some(Fault::RejectsAll) => limit("faults.good message.timestamp.before.max.ms", 0),
            Some(Fault::RejectsOne) => limit("faults.poison message.timestamp.before.max.ms", 0),
            Some(Fault::LimitsSize) => limit("faults.good max.message.bytes", SIZE_LIMIT_BYTES),
            _ => return Ok(()),
        };
        self.repair = Some(repair);
        self.kafka.command(&breakage).await
    }

    async fn stored(&mut self) -> Result<Vec<String>> {
        Ok(self.kafka.records("faults.").await?.into_iter().map(|record| record.value).collect())
    }
}

#[tokio::test]
#[ignore = "needs another broker: ./tests/run --peers"]
async fn every_message_is_accounted_for_after_each_fault() -> Result<()> {
    let (kafka, cluster) = tokio::try_join!(Kafka::start(1), ConnectorCluster::start_small())?;
    cluster.write_secret("password", PASSWORD)?;
    for command in [
        "create faults.good 1 1",
        "create faults.poison 1 1",
        "allow describe faults.",
        "allow write faults.",
    ] {
        kafka.command(command).await?;
    }
    run(&cluster, &mut Topics { kafka, repair: None }).await?;
    cluster.finish().await
}
