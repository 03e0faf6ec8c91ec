//! Checks that each rule of the strict MQTT servers is enforced, and that a client at the limit is accepted.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ring::hmac;
use rustls::ClientConfig;
use tempfile::TempDir;
use tokio::time::timeout;
use zwerm_harness::{Certificates, DEADLINE, until};
use zwerm_wire::Protocol::{V5, V31, V311};
use zwerm_wire::{
    Connect, Packet, PacketId, Publish, QoS, Subscribe, SubscribeFilter, SubscribeOptions, TopicFilter,
    TopicName, Will,
};

use super::plain::{connect, correlated, open, sized, user_property, with_properties};
use crate::connectors::strict::framed::publish;
use crate::connectors::strict::services::{self, DEVICE, DEVICE_KEY, PASSWORD, USER};
use crate::connectors::strict::tls::{provider, roots};
use crate::connectors::strict::{Rule, Rules, StrictBroker};

/// What a client does on one connection.
#[derive(Clone)]
struct Attempt {
    tls: Option<ClientConfig>,
    connect: Connect,
    packets: Vec<Packet>,
}

impl Attempt {
    fn publish(&mut self, message: Publish) {
        self.packets.push(Packet::Publish(message));
    }

    fn subscribe(&mut self, filters: impl IntoIterator<Item = String>, qos: QoS) {
        let options = SubscribeOptions { qos, ..SubscribeOptions::default() };
        let entry = |filter| SubscribeFilter { filter: TopicFilter::new(filter).unwrap(), options };
        let filters = filters.into_iter().map(entry).collect();
        let packet_id = PacketId::MIN;
        self.packets.push(Packet::Subscribe(Subscribe {
            packet_id,
            subscription_id: None,
            user: Vec::new(),
            filters,
        }));
    }

    fn subscribe_to(&mut self, filter: &str) {
        self.subscribe([filter.to_owned()], QoS::AtLeastOnce);
    }

    /// Subscribes to `total` different filters.
    fn subscribe_many(&mut self, total: usize, per_packet: usize) {
        for first in (0..total).step_by(per_packet) {
            self.subscribe(
                (first..total).take(per_packet).map(|number| number.to_string()),
                QoS::AtLeastOnce,
            );
        }
    }

    fn set_will(&mut self, topic: &str, qos: QoS, delay: usize) {
        let topic = TopicName::new(topic.to_owned()).unwrap();
        let delay = delay as u32;
        self.connect.will =
            Some(Will { topic, payload: "0".into(), qos, retain: false, delay, properties: None });
    }

    /// Returns whether the server still responds after all packets.
    async fn is_served(&self, broker: &StrictBroker) -> bool {
        let Ok(mut framed) = open(broker.port, self.tls.clone(), self.connect.clone()).await else {
            return false;
        };
        if framed.write(&[&self.packets[..], &[Packet::PingReq]].concat()).await.is_err() {
            return false;
        }
        while let Ok(Some((packet, _))) = timeout(DEADLINE, framed.read()).await.unwrap() {
            if packet == Packet::PingResp {
                return true;
            }
        }
        false
    }
}

/// A service, and a client that it accepts. Each check changes that client, and uses a new server.
struct Service {
    rules: Rules,
    valid: Attempt,
    certificates: Certificates,
    _directory: TempDir,
}

impl Service {
    fn new(rules: Rules, connect: Connect) -> Result<Self> {
        let directory = TempDir::new()?;
        let certificates = Certificates::generate(directory.path())?;
        let tls = rules.uses_tls.then_some(Arc::unwrap_or_clone(certificates.rustls()?));
        Ok(Self {
            rules,
            valid: Attempt { tls, connect, packets: Vec::new() },
            certificates,
            _directory: directory,
        })
    }

    async fn prepare(&self, change: impl FnOnce(&mut Attempt)) -> Result<(StrictBroker, Attempt)> {
        let mut attempt = self.valid.clone();
        change(&mut attempt);
        let broker = StrictBroker::start(self.rules, &self.certificates).await?;
        broker.state().withholds_acknowledgments = true;
        Ok((broker, attempt))
    }

    async fn accepts(&self, change: impl FnOnce(&mut Attempt)) -> Result<()> {
        let (broker, attempt) = self.prepare(change).await?;
        ensure!(attempt.is_served(&broker).await, "refused: {:?}", broker.state().violations);
        Ok(())
    }

    async fn refuses(&self, rule: Rule, change: impl FnOnce(&mut Attempt)) -> Result<()> {
        let (broker, attempt) = self.prepare(change).await?;
        ensure!(!attempt.is_served(&broker).await, "{rule:?} is not enforced");
        expect_violation(&broker, rule).await
    }

    async fn limits(&self, rule: Rule, limit: usize, change: impl Fn(&mut Attempt, usize)) -> Result<()> {
        self.accepts(|attempt| change(attempt, limit)).await?;
        self.refuses(rule, |attempt| change(attempt, limit + 1)).await
    }

    /// Repeats the packets until the server closes the connection. On a busy machine, that just takes longer.
    async fn stops_a_flood(&self, rule: Rule, change: impl FnOnce(&mut Attempt)) -> Result<()> {
        let (broker, attempt) = self.prepare(change).await?;
        let mut framed = open(broker.port, attempt.tls, attempt.connect).await?;
        let flood = async {
            while framed.write(&attempt.packets).await.is_ok() {
                tokio::task::yield_now().await;
            }
        };
        timeout(DEADLINE, flood).await?;
        expect_violation(&broker, rule).await
    }

    async fn limits_the_message_rate(&self, topic: &str, per_s: usize) -> Result<()> {
        let message = Packet::Publish(Publish { qos: QoS::AtMostOnce, packet_id: None, ..sized(topic, 1) });
        self.accepts(|a| a.packets = vec![message.clone(); per_s]).await?;
        self.stops_a_flood(Rule::MessageRate, |a| a.packets = vec![message; per_s]).await
    }

    /// The rules that AWS and Event Grid both have, with different limits.
    async fn has_the_limits_of_a_cloud(&self, levels: usize, filters: usize, inflight: usize) -> Result<()> {
        let anonymous = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots(&self.certificates)?)
            .with_no_client_auth();
        self.refuses(Rule::Certificate, |a| a.tls = Some(anonymous)).await?;
        let directory = TempDir::new()?;
        let stranger = Certificates::generate(directory.path())?.rustls()?.client_auth_cert_resolver.clone();
        self.refuses(Rule::Tls, |a| a.tls.as_mut().unwrap().client_auth_cert_resolver = stranger).await?;
        self.refuses(Rule::Tls, |a| a.tls = None).await?;
        self.refuses(Rule::Protocol, |a| a.connect.protocol = V31).await?;
        self.refuses(Rule::Qos, |a| a.publish(Publish { qos: QoS::ExactlyOnce, ..sized("a", 1) })).await?;
        self.refuses(Rule::Qos, |a| a.subscribe(["a".to_owned()], QoS::ExactlyOnce)).await?;
        self.refuses(Rule::Will, |a| a.set_will("a", QoS::ExactlyOnce, 0)).await?;
        self.limits(Rule::TopicLevels, levels, |a, n| a.publish(sized(&vec!["a"; n].join("/"), 1))).await?;
        self.limits(Rule::TopicLevels, levels, |a, n| a.subscribe_to(&vec!["+"; n].join("/"))).await?;
        self.limits(Rule::TopicBytes, 256, |a, n| a.publish(sized(&"a".repeat(n), 1))).await?;
        self.limits(Rule::FiltersPerSubscribe, filters, |a, n| a.subscribe_many(n, n)).await?;
        self.limits(Rule::Subscriptions, 50, |a, n| a.subscribe_many(n, filters)).await?;
        self.limits(Rule::Inflight, inflight, |a, n| {
            (1..=n).for_each(|id| a.publish(publish("a", "", id as u16)))
        })
        .await?;
        let (broker, attempt) = self.prepare(|_| {}).await?;
        timeout(DEADLINE, async { while attempt.is_served(&broker).await {} }).await?;
        expect_violation(&broker, Rule::ConnectRate).await
    }
}

async fn expect_violation(broker: &StrictBroker, rule: Rule) -> Result<()> {
    let recorded = async || Some(broker.state().violations.clone()).filter(|found| !found.is_empty());
    let (found, _) = until("a violation", DEADLINE, recorded).await?;
    ensure!(found == [rule], "expected a violation of {rule:?}, but found {found:?}");
    Ok(())
}

#[tokio::test]
async fn aws_iot_core_enforces_its_rules() -> Result<()> {
    let aws = Service::new(services::AWS, connect(V5, DEVICE))?;
    aws.has_the_limits_of_a_cloud(8, 8, 100).await?;
    aws.refuses(Rule::Sni, |a| a.tls.as_mut().unwrap().enable_sni = false).await?;
    aws.limits(Rule::ClientId, 128, |a, n| a.connect.client_id = "a".repeat(n).into()).await?;
    aws.refuses(Rule::ClientId, |a| a.connect.client_id = "$a".into()).await?;
    aws.limits(Rule::KeepAlive, 1_200, |a, n| a.connect.keep_alive = n as u16).await?;
    aws.refuses(Rule::Topic, |a| a.publish(sized("$SYS/state", 1))).await?;
    aws.limits(Rule::Size, 128 << 10, |a, n| a.publish(sized("a", n))).await?;
    let payload = vec![0; 128 << 10].into();
    aws.refuses(Rule::Size, |a| {
        a.publish(Publish { payload, ..with_properties("a", user_property(20_000)) })
    })
    .await?;
    aws.limits(Rule::Properties, 8 << 10, |a, n| a.publish(with_properties("a", user_property(n)))).await?;
    aws.limits(Rule::Properties, 8 << 10, |a, n| a.publish(with_properties("a", correlated(n)))).await?;
    aws.limits_the_message_rate("a", 100).await?;
    let aws = Service::new(services::AWS_443, connect(V311, DEVICE))?;
    aws.accepts(|a| a.tls.as_mut().unwrap().alpn_protocols = vec![b"x-amzn-mqtt-ca".to_vec()]).await?;
    aws.refuses(Rule::Alpn, |_| {}).await
}

#[tokio::test]
async fn event_grid_enforces_its_rules() -> Result<()> {
    let grid =
        Service::new(services::EVENT_GRID, Connect { username: Some(DEVICE.into()), ..connect(V5, "a") })?;
    grid.has_the_limits_of_a_cloud(15, 10, 1_000).await?;
    grid.refuses(Rule::UserName, |a| a.connect.username = None).await?;
    grid.refuses(Rule::ClientId, |a| a.connect.client_id = "".into()).await?;
    grid.limits(Rule::KeepAlive, 1_160, |a, n| a.connect.keep_alive = n as u16).await?;
    grid.limits(Rule::Will, 300, |a, n| a.set_will("a", QoS::AtLeastOnce, n)).await?;
    grid.refuses(Rule::Properties, |a| a.connect.properties.user = user_property(2).user).await?;
    grid.refuses(Rule::Topic, |a| a.subscribe_to("$share/group/a")).await?;
    // The headers of this packet have 10 bytes.
    grid.limits(Rule::Size, 512 << 10, |a, n| a.publish(sized("a", n - 10))).await?;
    grid.limits(Rule::Retain, 64 << 10, |a, n| a.publish(Publish { retain: true, ..sized("a", n) })).await?;
    let retain_with_311 = |a: &mut Attempt| {
        a.connect.protocol = V311;
        a.publish(Publish { retain: true, ..sized("a", 1) });
    };
    grid.refuses(Rule::Retain, retain_with_311).await?;
    grid.limits(Rule::Properties, 32 << 10, |a, n| a.publish(with_properties("a", user_property(n)))).await?;
    grid.limits(Rule::Properties, 256, |a, n| a.publish(with_properties("a", correlated(n)))).await?;
    grid.limits_the_message_rate("a", 1_000).await?;
    grid.stops_a_flood(Rule::ByteRate, |a| a.publish(sized("a", 500_000))).await?;
    grid.stops_a_flood(Rule::SubscribeRate, |a| a.subscribe_to("a")).await
}

fn sas_token(device: &str, key: &[u8], expiry_s: u64) -> Option<bytes::Bytes> {
    let resource = format!("localhost%2Fdevices%2F{device}");
    let tag =
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), format!("{resource}\n{expiry_s}").as_bytes());
    let signature = BASE64_STANDARD.encode(tag).replace('+', "%2B").replace('/', "%2F").replace('=', "%3D");
    Some(format!("SharedAccessSignature sig={signature}&se={expiry_s}&sr={resource}").into())
}

#[tokio::test]
async fn iot_hub_enforces_its_rules() -> Result<()> {
    const EVENTS: &str = "devices/site-4/messages/events/";
    let now_s = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let later = now_s() + 3_600;
    let username = Some("localhost/site-4/?api-version=2021-04-12".into());
    let password = sas_token(DEVICE, DEVICE_KEY, later);
    let hub = Service::new(services::IOT_HUB, Connect { username, password, ..connect(V311, DEVICE) })?;
    hub.refuses(Rule::Tls, |a| a.tls = None).await?;
    hub.refuses(Rule::Protocol, |a| a.connect.protocol = V5).await?;
    hub.refuses(Rule::Protocol, |a| a.connect.bridge = true).await?;
    hub.refuses(Rule::ClientId, |a| a.connect.client_id = "other".into()).await?;
    hub.refuses(Rule::UserName, |a| a.connect.username = Some("localhost/site-4".into())).await?;
    hub.refuses(Rule::Password, |a| a.connect.password = sas_token(DEVICE, b"another key", later)).await?;
    hub.refuses(Rule::Password, |a| a.connect.password = sas_token("other", DEVICE_KEY, later)).await?;
    hub.refuses(Rule::TokenExpired, |a| a.connect.password = sas_token(DEVICE, DEVICE_KEY, now_s())).await?;
    hub.limits(Rule::KeepAlive, 1_177, |a, n| a.connect.keep_alive = n as u16).await?;
    hub.refuses(Rule::Will, |a| a.set_will("state", QoS::AtLeastOnce, 0)).await?;
    hub.refuses(Rule::Qos, |a| a.publish(Publish { qos: QoS::ExactlyOnce, ..sized(EVENTS, 1) })).await?;
    hub.refuses(Rule::Topic, |a| a.publish(sized("plant/a", 1))).await?;
    hub.refuses(Rule::Topic, |a| a.publish(sized(&format!("{EVENTS}topic=plant/a"), 1))).await?;
    hub.accepts(|a| a.subscribe_to("devices/site-4/messages/devicebound/#")).await?;
    hub.refuses(Rule::Topic, |a| a.subscribe_to("devices/site-4/#")).await?;
    hub.limits(Rule::Size, 256 << 10, |a, n| a.publish(sized(EVENTS, n - EVENTS.len() - 8))).await?;
    hub.limits_the_message_rate(EVENTS, 100).await?;
    // A token that expires ends its connection. On a very slow machine, it is refused from the start instead.
    let (broker, attempt) =
        hub.prepare(|a| a.connect.password = sas_token(DEVICE, DEVICE_KEY, now_s() + 2)).await?;
    match open(broker.port, attempt.tls, attempt.connect).await {
        Ok(mut framed) => assert_eq!(timeout(DEADLINE, framed.read()).await??, None),
        Err(_) => expect_violation(&broker, Rule::TokenExpired).await?,
    }
    Ok(())
}

#[tokio::test]
async fn ibm_mq_and_rsmb_enforce_their_rules() -> Result<()> {
    let login =
        Connect { username: Some(USER.into()), password: Some(PASSWORD.into()), ..connect(V31, "SITE_4") };
    let ibm = Service::new(services::IBM_MQ, login.clone())?;
    let rsmb = Service::new(services::RSMB, login)?;
    for service in [&ibm, &rsmb] {
        service.refuses(Rule::Protocol, |a| a.connect.protocol = V5).await?;
        service
            .refuses(Rule::Protocol, |a| {
                a.connect.protocol = V311;
                a.connect.bridge = true;
            })
            .await?;
        service.refuses(Rule::Password, |a| a.connect.password = None).await?;
        service.limits(Rule::ClientId, 23, |a, n| a.connect.client_id = "a".repeat(n).into()).await?;
        service
            .refuses(Rule::ClientId, |a| {
                a.connect.protocol = V311;
                a.connect.client_id = "".into();
            })
            .await?;
    }
    ibm.refuses(Rule::Protocol, |a| a.connect.bridge = true).await?;
    ibm.refuses(Rule::ClientId, |a| a.connect.client_id = "site-4".into()).await?;
    ibm.refuses(Rule::Topic, |a| a.publish(sized("other/a", 1))).await?;
    ibm.refuses(Rule::Topic, |a| a.subscribe_to("#")).await?;
    ibm.limits(Rule::TopicBytes, 10_240, |a, n| a.publish(sized(&format!("{DEVICE:a<n$}"), 1))).await?;
    rsmb.accepts(|a| a.connect.bridge = true).await?;
    let (broker, attempt) = rsmb.prepare(|a| a.connect.keep_alive = 1).await?;
    let _silent = open(broker.port, None, attempt.connect).await?;
    expect_violation(&broker, Rule::KeepAlive).await
}
