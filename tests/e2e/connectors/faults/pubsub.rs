//! The table of faults against the strict stand-in for Pub/Sub, with one ordering key for each topic.

use std::net::Ipv4Addr;

use anyhow::{Result, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use zwerm_harness::Certificates;

use super::{Destination, FILTER, Fault, POISON_TOPIC, SIZE_LIMIT_BYTES, run};
use crate::connectors::harness::{ConnectorCluster, Relay};
use crate::connectors::strict::pubsub::PubSub;

struct Topic {
    server: PubSub,
    relay: Relay,
}

impl Destination for Topic {
    const REJECTION_REASON: &str = "rejected";
    /// Pub/Sub has no status of its own for a message that is too large.
    const SIZE_REASON: &str = "rejected";

    fn settings(&self, fault: Option<Fault>) -> String {
        let timeout = if fault == Some(Fault::Hangs) { "timeout_s = 2" } else { "" };
        format!(
            "type = 'webhook'\nprofile = 'google-pubsub'\nfrom = ['{FILTER}']\nproject = 'my-project'\n\
             topic = 'telemetry'\nordering_key = '{{topic}}'\ncredentials_file = 'account.json'\nca = 'ca.pem'\n\
             endpoint = 'https://localhost:{}'\n{timeout}",
            self.relay.address().port()
        )
    }

    fn relay(&self) -> Option<&Relay> {
        Some(&self.relay)
    }

    async fn set_fault(&mut self, fault: Option<Fault>) -> Result<()> {
        self.server.state().refuse = match fault {
            Some(Fault::DeniesAll) => |_| Some(403),
            Some(Fault::RejectsAll) => |_| Some(400),
            Some(Fault::RejectsOne) => |message| (message.ordering_key == POISON_TOPIC).then_some(400),
            Some(Fault::LimitsSize) => |message| (message.data.len() > SIZE_LIMIT_BYTES).then_some(400),
            _ => |_| None,
        };
        Ok(())
    }

    async fn stored(&mut self) -> Result<Vec<String>> {
        let state = self.server.state();
        ensure!(state.violations.is_empty(), "{:?}", state.violations);
        state
            .received
            .iter()
            .map(|message| Ok(String::from_utf8(BASE64_STANDARD.decode(&message.data)?)?))
            .collect()
    }
}

#[tokio::test]
async fn every_message_is_accounted_for_after_each_fault() -> Result<()> {
    let cluster = ConnectorCluster::start_small().await?;
    let server = PubSub::start(Some(Certificates::generate(cluster.secrets_dir())?.rustls_server()?)).await?;
    cluster.write_secret("account.json", server.key_file().to_string())?;
    let relay = Relay::start((Ipv4Addr::LOCALHOST, server.port()).into()).await?;
    run(&cluster, &mut Topic { server, relay }).await?;
    cluster.finish().await
}
