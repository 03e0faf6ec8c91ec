//! An emulated Kubernetes DNS server that resolves pod names as a headless Service would.
//!
//! A published name has one A record with a TTL of 5 s, as in CoreDNS, until it is withdrawn. No other name exists.
//! `/etc/resolv.conf` in this mount namespace is replaced with the one that a kubelet writes. Start at `DnsServer::serve`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::rc::Rc;

use anyhow::{Context as _, Result};
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Packet, PacketFlag, QTYPE, RCODE, ResourceRecord, TYPE};
use tokio::net::UdpSocket;
use tokio::task::{JoinHandle, spawn_local};

use crate::network::{CLIENTS, Network, run};

/// The domain of all pod names, as in the rendered configuration.
pub(super) const DOMAIN: &str = "zwerm-headless.mqtt.svc.cluster.local";

/// The TTL of the records, in seconds.
const TTL_SECS: u32 = 5;
/// The maximum size of a query.
const MAX_QUERY_BYTES: usize = 1_232;

type Zone = Rc<RefCell<BTreeMap<String, Ipv4Addr>>>;

/// The zone and its server, which runs until this is dropped.
#[derive(Debug)]
pub(super) struct DnsServer {
    zone: Zone,
    server: JoinHandle<()>,
}

impl DnsServer {
    /// Serves an empty zone on the clients' side, and makes it the resolver for this mount namespace.
    ///
    /// # Errors
    /// The port is in use, or the mount fails.
    pub(super) async fn serve(dir: &Path) -> Result<Self> {
        let address = Network::address(CLIENTS);
        let socket = UdpSocket::bind((address, 53)).await.context("failed to bind the DNS port")?;
        let (_, parent) = DOMAIN.split_once('.').context("the domain has no parent")?;
        let text = format!(
            "nameserver {address}\nsearch {parent} svc.cluster.local cluster.local\noptions ndots:5\n"
        );
        let file = dir.join("resolv.conf");
        fs::write(&file, text)?;
        let file = file.to_str().context("the directory path is not valid UTF-8")?;
        run("mount", "--bind", &[file, "/etc/resolv.conf"]).await?;
        let zone = Zone::default();
        let server = spawn_local(serve(socket, Rc::clone(&zone)));
        Ok(Self { zone, server })
    }

    /// Makes a pod's name resolve to this address.
    pub(super) fn publish(&self, pod: &str, address: Ipv4Addr) {
        self.zone.borrow_mut().insert(format!("{pod}.{DOMAIN}"), address);
    }

    /// Removes a pod's name from the zone.
    pub(super) fn withdraw(&self, pod: &str) {
        self.zone.borrow_mut().remove(&format!("{pod}.{DOMAIN}"));
    }
}

impl Drop for DnsServer {
    fn drop(&mut self) {
        self.server.abort();
    }
}

async fn serve(socket: UdpSocket, zone: Zone) {
    let mut query = [0; MAX_QUERY_BYTES];
    loop {
        // Errors are ignored, because the client retries the query.
        let Ok((length, from)) = socket.recv_from(&mut query).await else { continue };
        let Some(reply) = query.get(..length).and_then(|query| answer(query, &zone.borrow())) else {
            continue;
        };
        let _ = socket.send_to(&reply, from).await;
    }
}

fn answer(query: &[u8], zone: &BTreeMap<String, Ipv4Addr>) -> Option<Vec<u8>> {
    let query = Packet::parse(query).ok()?;
    let question = query.questions.first()?.clone();
    let mut reply = Packet::new_reply(query.id());
    reply.set_flags(PacketFlag::AUTHORITATIVE_ANSWER);
    if query.has_flags(PacketFlag::RECURSION_DESIRED) {
        reply.set_flags(PacketFlag::RECURSION_DESIRED | PacketFlag::RECURSION_AVAILABLE);
    }
    match zone.get(&question.qname.to_string().to_ascii_lowercase()) {
        // An existing name has no records of other types, such as AAAA, so those get an empty answer.
        Some(address) if question.qtype == QTYPE::TYPE(TYPE::A) => {
            let data = RData::A((*address).into());
            let record = ResourceRecord::new(question.qname.clone(), CLASS::IN, TTL_SECS, data);
            reply.answers.push(record);
        }
        Some(_) => {}
        None => *reply.rcode_mut() = RCODE::NameError,
    }
    reply.questions.push(question);
    reply.build_bytes_vec().ok()
}

#[cfg(test)]
mod tests {
    use simple_dns::{Name, Question};

    use super::*;

    fn lookup(name: &str, kind: TYPE) -> (RCODE, usize) {
        let zone = BTreeMap::from([(format!("zwerm-0.{DOMAIN}"), Ipv4Addr::new(10, 77, 4, 2))]);
        let mut query = Packet::new_query(7);
        let name = Name::new_unchecked(name);
        query.questions.push(Question::new(name, kind.into(), CLASS::IN.into(), false));
        let reply = answer(&query.build_bytes_vec().unwrap(), &zone).unwrap();
        let reply = Packet::parse(&reply).unwrap();
        assert_eq!(reply.id(), 7);
        (reply.rcode(), reply.answers.len())
    }

    #[test]
    fn only_published_pod_names_resolve() {
        let name = format!("ZWERM-0.{DOMAIN}");
        assert_eq!(lookup(&name, TYPE::A), (RCODE::NoError, 1));
        assert_eq!(lookup(&name, TYPE::AAAA), (RCODE::NoError, 0));
        assert_eq!(lookup(&format!("zwerm-1.{DOMAIN}"), TYPE::A), (RCODE::NameError, 0));
    }
}
