//! The table of faults against a bridge to a real mosquitto.

use std::fs;
use std::path::Path;

use anyhow::Result;
use tempfile::TempDir;
use zwerm_harness::{DEADLINE, Signal, until};

use super::{Destination, FILTER, Fault, GOOD_TOPIC, SIZE_LIMIT_BYTES, run};
use crate::connectors::brokers::remote::Remote;
use crate::connectors::brokers::systems::mosquitto;
use crate::connectors::harness::{ConnectorCluster, Observer, Relay};

struct Mosquitto {
    remote: Remote,
    relay: Relay,
    observer: Observer,
    /// The directory of the files that depend on the fault.
    included: TempDir,
}

fn write_configuration(directory: &Path, fault: Option<Fault>) -> Result<()> {
    let writable = match fault {
        Some(Fault::DeniesAll) => "other",
        Some(Fault::RejectsOne) => GOOD_TOPIC,
        _ => FILTER,
    };
    let acl = directory.join("acl");
    fs::write(&acl, format!("topic read #\ntopic write {}\ntopic write {writable}\n", Observer::FENCE))?;
    let size_limit = if fault == Some(Fault::LimitsSize) { SIZE_LIMIT_BYTES } else { 0 };
    // With an unlimited queue, Debian's mosquitto closes the connection after each refusal.
    let settings =
        format!("acl_file {}\nmessage_size_limit {size_limit}\nmax_queued_messages 10000\n", acl.display());
    Ok(fs::write(directory.join("fault.conf"), settings)?)
}

impl Destination for Mosquitto {
    const REJECTION_REASON: &str = "not_authorized";

    /// Mosquitto does not look at the contents of a message.
    fn can_have(&self, fault: Fault) -> bool {
        fault != Fault::RejectsAll
    }

    fn settings(&self, fault: Option<Fault>) -> String {
        let timeout = if fault == Some(Fault::Hangs) { "ack_timeout_s = 2\nkeep_alive_s = 5" } else { "" };
        let address = self.relay.address();
        format!("type = 'mqtt'\naddress = 'mqtt://{address}'\nout = [{{ filter = '{FILTER}' }}]\n{timeout}")
    }

    fn relay(&self) -> Option<&Relay> {
        Some(&self.relay)
    }

    async fn set_fault(&mut self, fault: Option<Fault>) -> Result<()> {
        write_configuration(self.included.path(), fault)?;
        // Mosquitto has one thread, so it handles no packet between this line and the end of the reload.
        let reloads = || self.remote.log().matches("Reloading config").count();
        let before = reloads();
        self.remote.signal(Signal::HUP)?;
        until("mosquitto to reload", DEADLINE, async || (reloads() > before).then_some(())).await.map(drop)
    }

    async fn stored(&mut self) -> Result<Vec<String>> {
        self.observer.payloads().await
    }
}

#[tokio::test]
async fn every_message_is_accounted_for_after_each_fault() -> Result<()> {
    let cluster = ConnectorCluster::start_small().await?;
    let included = tempfile::tempdir()?;
    write_configuration(included.path(), None)?;
    let settings = format!("include_dir {}", included.path().display());
    let remote = Remote::start(|directory, ports| mosquitto(directory, ports, &settings)).await?;
    let relay = Relay::start(remote.address()).await?;
    let observer = Observer::start(remote.address(), FILTER).await?;
    run(&cluster, &mut Mosquitto { remote, relay, observer, included }).await?;
    cluster.finish().await
}
