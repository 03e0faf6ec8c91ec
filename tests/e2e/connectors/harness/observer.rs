//! A subscriber that tells what a broker has received so far.

use std::net::SocketAddr;

use anyhow::Result;
use zwerm_harness::{Client, Message, Options, QoS, Version};

pub(crate) struct Observer {
    client: Client,
    payloads: Vec<String>,
}

impl Observer {
    /// The topic and payload of the marker that the observer sends to itself.
    pub(crate) const FENCE: &str = "observer-fence";

    pub(crate) async fn start(broker: SocketAddr, filter: &str) -> Result<Self> {
        let mut client = Client::connect(Options::new(broker, "observer", Version::V311)).await?;
        client.subscribe(filter, QoS::One).await?;
        client.subscribe(Self::FENCE, QoS::One).await?;
        Ok(Self { client, payloads: Vec::new() })
    }

    /// Returns the payloads of all messages that the broker has passed on before this call.
    pub(crate) async fn payloads(&mut self) -> Result<Vec<String>> {
        self.client.publish(Self::FENCE, Self::FENCE.as_bytes(), QoS::One, false).await?;
        self.payloads.extend(self.client.until_fence(Self::FENCE).await?.iter().map(Message::text));
        Ok(self.payloads.clone())
    }
}
