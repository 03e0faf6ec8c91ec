//! Resolves the broker's addresses, and distributes the clients over them. Start at [`Endpoints::resolve`].

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context as _, Result};

use crate::arguments::Common;
use crate::stream::Tls;

/// Where publishers and subscribers connect.
#[derive(Debug, Clone)]
pub(crate) struct Endpoints {
    publish_to: Vec<SocketAddr>,
    subscribe_to: Vec<SocketAddr>,
    /// The offset in the address list between a subscriber and the publisher with the same number.
    step: usize,
    /// The TLS settings, or `None` for plain TCP.
    pub(crate) tls: Option<Arc<Tls>>,
}

impl Endpoints {
    /// Resolves the host names.
    ///
    /// # Errors
    /// Fails if a name cannot be resolved, or if the CA file is unusable.
    pub(crate) async fn resolve(common: &Common) -> Result<Self> {
        let Common { endpoint, publish_to, subscribe_to, .. } = common;
        let named = |lists: [&Vec<String>; 3]| {
            let list = lists.into_iter().find(|list| !list.is_empty());
            list.cloned().unwrap_or_else(|| vec!["127.0.0.1".to_owned()])
        };
        let port = if common.cafile.is_some() { 8883 } else { 1883 };
        let publish_names = named([publish_to, endpoint, subscribe_to]);
        let subscribe_names = named([subscribe_to, endpoint, publish_to]);
        let mut endpoints = Self {
            publish_to: addresses(&publish_names, port).await?,
            subscribe_to: addresses(&subscribe_names, port).await?,
            step: usize::from(common.subscribe_to.is_empty()),
            tls: None,
        };
        if let Some(cafile) = &common.cafile {
            let names = publish_names.into_iter().chain(subscribe_names);
            endpoints.tls = Some(Arc::new(Tls::new(cafile, endpoints.all().zip(names))?));
        }
        Ok(endpoints)
    }

    /// Returns the address for publisher `number`.
    pub(crate) fn publisher(&self, number: u32) -> SocketAddr {
        self.publish_to[number as usize % self.publish_to.len()]
    }

    /// Returns the address for subscriber `number`.
    pub(crate) fn subscriber(&self, number: u32) -> SocketAddr {
        self.subscribe_to[(number as usize + self.step) % self.subscribe_to.len()]
    }

    /// Returns all addresses, possibly with duplicates.
    pub(crate) fn all(&self) -> impl Iterator<Item = SocketAddr> + '_ {
        self.publish_to.iter().chain(&self.subscribe_to).copied()
    }
}

/// Resolves each name, which has `default_port` unless it specifies a port.
///
/// # Errors
/// Fails if a name cannot be resolved.
pub(crate) async fn addresses(names: &[String], default_port: u16) -> Result<Vec<SocketAddr>> {
    let mut found = Vec::new();
    for name in names {
        let full = if name.contains(':') { name.clone() } else { format!("{name}:{default_port}") };
        let address =
            tokio::net::lookup_host(&full).await.with_context(|| format!("failed to resolve {full}"))?.next();
        found.push(address.with_context(|| format!("no address found for {full}"))?);
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn subscribers_are_on_another_node_than_their_publishers() {
        let mut common =
            Common { endpoint: vec!["127.0.0.1:1".into(), "127.0.0.1:2".into()], ..Common::default() };
        let endpoints = Endpoints::resolve(&common).await.unwrap();
        assert_eq!((endpoints.publisher(0).port(), endpoints.subscriber(0).port()), (1, 2));
        assert_eq!((endpoints.publisher(1).port(), endpoints.subscriber(1).port()), (2, 1));
        common.subscribe_to = vec!["127.0.0.1:3".into()];
        let endpoints = Endpoints::resolve(&common).await.unwrap();
        assert_eq!((endpoints.publisher(1).port(), endpoints.subscriber(1).port()), (2, 3));
        common.endpoint.clear();
        let endpoints = Endpoints::resolve(&common).await.unwrap();
        assert_eq!((endpoints.publisher(1).port(), endpoints.subscriber(1).port()), (3, 3));
        common.publish_to = vec!["nowhere.invalid".into()];
        assert!(Endpoints::resolve(&common).await.unwrap_err().to_string().contains("nowhere.invalid:1883"));
    }
}
