//! Formats clients, their queues and their events as text. Start at [`row`] and [`describe`].

use zwerm_api_types::{ClientDetail, ClientEvent, ClientRow, Connection, QueuedMessage};
use zwerm_terminal::{count, size};

use super::listing::table;
use super::subscriptions::options;
use super::values::{age, between, cell, fields, label, or_dash, payload_line, remaining, role_limits, time};
use crate::status::table::{rate, uptime};

/// The session expiry interval that means "never".
const FOREVER: u32 = u32::MAX;

/// Returns the headings of the client list, with or without the details of the connections.
pub(super) fn headings(detail: bool) -> &'static [&'static str] {
    const ALL: &[&str] = &[
        "<CLIENT",
        "<PROTOCOL",
        "<STATE",
        ">FOR",
        "<NODE",
        "<SESSION",
        ">SUBS",
        ">QUEUED",
        ">BYTES",
        "<USER",
        "<ADDRESS",
        "<VERSION",
        "<MOUNT POINT",
        "<LIMITS",
    ];
    if detail { ALL } else { &ALL[..9] }
}

/// Returns the cells of one client in the list.
pub(super) fn row(client: &ClientRow, detail: bool, now_ms: u64) -> Vec<String> {
    let mut cells = vec![
        cell(&client.id),
        label(&client.protocol),
        if client.connected { "connected" } else { "offline" }.to_owned(),
        age(client.since_ms, now_ms),
        or_dash(client.node.as_ref().map(|node| &node.name)),
        if client.persistent { "persistent" } else { "clean" }.to_owned(),
        client.subscription_count.map_or_else(|| "?".to_owned(), |count| count.to_string()),
        client.queued_messages.to_string(),
        size(client.queued_bytes),
    ];
    if detail {
        let connection = client.connection.as_ref();
        cells.extend([
            or_dash(connection.and_then(|connection| connection.user.as_ref())),
            or_dash(connection.and_then(|connection| connection.address.as_ref())),
            or_dash(connection.map(|connection| &connection.version)),
            or_dash(client.mount_point.as_ref()),
            or_dash(connection.map(|connection| role_limits(&connection.limits).join(", "))),
        ]);
    }
    cells
}

/// Describes one client, followed by a table of its subscriptions.
pub(super) fn describe(detail: &ClientDetail, now_ms: u64) -> String {
    let client = &detail.client;
    let mut lines = vec![
        ("Client", client.id.clone()),
        ("State", state(client, now_ms)),
        ("Session", session(client, now_ms)),
        ("Shard", detail.shard.to_string()),
        ("Queued", queued(detail)),
    ];
    lines.extend(client.mount_point.clone().map(|prefix| ("Mount point", prefix)));
    lines.extend(detail.will_topic.clone().map(|topic| ("Will topic", topic)));
    lines.extend(client.connection.iter().flat_map(|connection| connection_fields(connection, now_ms)));
    let rows = detail.subscriptions.iter().map(|subscription| {
        vec![cell(&subscription.filter), subscription.qos.to_string(), options(subscription)]
    });
    let shown = detail.subscriptions.len() as u64;
    let rest = match client.subscription_count {
        Some(0) => "No subscriptions.\n".to_owned(),
        Some(all) if all > shown => format!("and {} more\n", all - shown),
        None if shown == 0 => "The subscriptions are unknown.\n".to_owned(),
        _ => String::new(),
    };
    format!("{}\n{}{rest}", fields(&lines), table(&["<SUBSCRIPTION", ">QOS", "<OPTIONS"], rows))
}

fn state(client: &ClientRow, now_ms: u64) -> String {
    let since = client.since_ms.map(|at| format!(" since {} ({} ago)", time(at), between(at, now_ms)));
    let since = since.unwrap_or_default();
    match (&client.node, client.connected) {
        (Some(node), true) => format!("connected to {}{since}", node.name),
        (Some(node), false) => format!("offline{since}, last connected to {}", node.name),
        (None, true) => format!("connected{since}"),
        (None, false) => format!("offline{since}"),
    }
}

fn session(client: &ClientRow, now_ms: u64) -> String {
    let interval = client.connection.as_ref().map(|connection| connection.session_expiry_s);
    match (client.expires_ms, interval) {
        _ if !client.persistent => "clean, ends with the connection".to_owned(),
        (Some(at), _) => format!("persistent, expires at {} (in {})", time(at), between(now_ms, at)),
        (None, Some(seconds)) if seconds != FOREVER => {
            format!("persistent, expires {} after the connection ends", uptime(seconds.into()))
        }
        (None, None) if client.connected => "persistent".to_owned(),
        (None, _) => "persistent, never expires".to_owned(),
    }
}

fn queued(detail: &ClientDetail) -> String {
    let limits = [
        detail.queue_limit_messages.map(|limit| count(limit, "message")),
        detail.queue_limit_bytes.map(size),
    ];
    let limits: Vec<String> = limits.into_iter().flatten().collect();
    let limit =
        if limits.is_empty() { String::new() } else { format!("; the limit is {}", limits.join(" or ")) };
    format!(
        "{} ({}){limit}",
        count(detail.client.queued_messages, "message"),
        size(detail.client.queued_bytes)
    )
}

fn connection_fields(connection: &Connection, now_ms: u64) -> Vec<(&'static str, String)> {
    let Connection {
        version, transport, in_flight, in_flight_limit, mailbox_messages, mailbox_limit, ..
    } = connection;
    let traffic = |messages, per_s| format!("{}, currently {}/s", count(messages, "message"), rate(per_s));
    let mut lines = vec![
        ("Protocol", format!("{version} over {transport}")),
        ("Address", connection.address.clone().unwrap_or_else(|| "(Unix socket)".to_owned())),
        ("User", connection.user.clone().unwrap_or_else(|| "(anonymous)".to_owned())),
        (
            "Keep alive",
            if connection.keep_alive_s == 0 {
                "off".to_owned()
            } else {
                uptime(connection.keep_alive_s.into())
            },
        ),
        ("Published", traffic(connection.messages_in, connection.in_per_s)),
        ("Received", traffic(connection.messages_out, connection.out_per_s)),
        ("In flight", format!("{in_flight} of {in_flight_limit} messages")),
        (
            "Mailbox",
            format!("{mailbox_messages} of {mailbox_limit} messages ({})", size(connection.mailbox_bytes)),
        ),
    ];
    lines.extend(role_limits(&connection.limits).into_iter().map(|limit| ("Role limit", limit)));
    if connection.write_blocked {
        lines.push(("Blocked", "the client does not read fast enough".to_owned()));
    }
    for drops in &connection.drops {
        let messages = count(drops.count, "message");
        let ago = between(drops.last_ms, now_ms);
        lines.push((
            "Dropped",
            format!("{messages} ({}), the last {ago} ago on {}", drops.reason, drops.last_topic),
        ));
    }
    if let Some(socket) = &connection.socket {
        let rooms = if socket.rooms.is_empty() { "(none)".to_owned() } else { socket.rooms.join(", ") };
        lines.extend([
            ("Socket ID", socket.id.clone()),
            ("Namespace", socket.namespace.clone()),
            ("Rooms", rooms),
        ]);
    }
    lines
}

/// Returns the headings of a queue, with or without the payloads.
pub(super) fn queue_headings(payload: bool) -> &'static [&'static str] {
    const ALL: &[&str] =
        &[">POSITION", "<STORED", ">AGE", ">EXPIRES IN", ">QOS", ">SIZE", "<PUBLISHER", "<TOPIC", "<PAYLOAD"];
    if payload { ALL } else { &ALL[..8] }
}

/// Returns the cells of one queued message.
pub(super) fn queue_row(message: &QueuedMessage, now_ms: u64) -> Vec<String> {
    let mut cells = vec![
        message.position.to_string(),
        if message.persistent { "disk" } else { "memory" }.to_owned(),
        age(message.received_ms, now_ms),
        remaining(message.expires_ms, now_ms),
        message.qos.to_string(),
        size(message.size),
        or_dash(Some(&message.publisher)),
        cell(&message.topic),
    ];
    cells.extend(message.payload.as_ref().map(|payload| cell(&payload_line(payload))));
    cells
}

/// Formats the events of a client as a table.
pub(super) fn events(events: &[ClientEvent]) -> String {
    let row = |event: &ClientEvent| {
        let topic = event.topic.as_ref().filter(|topic| !event.detail.contains(*topic));
        vec![
            time(event.at_ms),
            cell(&event.node),
            label(&event.kind),
            or_dash(event.address.as_ref()),
            or_dash(Some(
                topic.map_or_else(|| event.detail.clone(), |topic| format!("{topic}: {}", event.detail)),
            )),
        ]
    };
    table(&["<TIME", "<NODE", "<EVENT", "<ADDRESS", "<DETAIL"], events.iter().map(row))
}

#[cfg(test)]
mod tests {
    use insta::assert_snapshot;
    use serde_json::json;
    use zwerm_api_types::{Drops, Socket};

    use super::super::values::tests::{HOSTILE, NOW, response};
    use super::*;

    fn connected() -> ClientDetail {
        let connection = Connection {
            address: Some("10.0.0.7:50412".to_owned()),
            user: Some(HOSTILE.to_owned()),
            version: "MQTT 5.0".to_owned(),
            transport: "tls".to_owned(),
            keep_alive_s: 60,
            session_expiry_s: 3600,
            in_flight: 20,
            in_flight_limit: 20,
            write_blocked: true,
            mailbox_limit: 1000,
            messages_out: 1,
            out_per_s: 0.5,
            drops: vec![Drops {
                reason: "expired".into(),
                count: 31,
                last_ms: NOW - 5000,
                last_topic: HOSTILE.into(),
            }],
            socket: Some(Socket { id: "Xy3".into(), namespace: "/".into(), rooms: vec![HOSTILE.into()] }),
            ..Connection::default()
        };
        response(json!({
            "id": HOSTILE, "protocol": "mqtt", "node": {"id": "0000000000000002", "name": "node-2"}, "connected": true,
            "since_ms": NOW - 302_000, "persistent": true, "subscription_count": 3, "queued_messages": 412,
            "queued_bytes": 52_000, "connection": connection, "shard": 9, "will_topic": HOSTILE,
            "queue_limit_messages": 1000, "queue_limit_bytes": 1_000_000, "missing": [],
            "subscriptions": [{
                "client_id": HOSTILE, "filter": HOSTILE, "qos": 1, "no_local": true, "retain_as_published": false,
                "identifier": 4, "persistent": true,
            }],
        }))
    }

    fn offline() -> ClientDetail {
        response(json!({
            "id": "pump-7", "protocol": "mqtt", "connected": false, "persistent": true, "expires_ms": NOW + 90_000,
            "subscription_count": 0, "queued_messages": 1, "queued_bytes": 12, "shard": 0, "subscriptions": [],
            "missing": [],
        }))
    }

    #[test]
    fn the_list_has_one_row_per_client() {
        let list = |detail| {
            table(headings(detail), [connected(), offline()].map(|one| row(&one.client, detail, NOW)))
        };
        assert_snapshot!(list(false) + &list(true));
    }

    #[test]
    fn a_description_has_the_connection_only_while_there_is_one() {
        assert_snapshot!(describe(&connected(), NOW) + "\n" + &describe(&offline(), NOW));
    }

    #[test]
    fn a_queue_shows_ages_and_payloads() {
        let messages: Vec<QueuedMessage> = response(json!([
            {"position": 7, "persistent": true, "topic": HOSTILE, "qos": 1, "size": 9, "publisher": HOSTILE,
             "received_ms": NOW - 61_000, "expires_ms": NOW + 9000, "payload": {"text": HOSTILE, "truncated": false}},
            {"position": 1, "persistent": false, "topic": "a/b", "qos": 0, "size": 5000, "publisher": "",
             "payload": {"base64": "/wAb", "truncated": true}},
        ]));
        assert_snapshot!(table(queue_headings(true), messages.iter().map(|message| queue_row(message, NOW))));
    }

    #[test]
    fn events_name_their_topic() {
        let past: Vec<ClientEvent> = response(json!([
            {"at_ms": NOW, "node": "node-1", "kind": "taken_over", "cause": "other",
             "detail": HOSTILE, "address": "10.0.0.7:50412"},
            {"at_ms": NOW, "node": "node-2", "kind": "denied", "cause": "acl_denied",
             "detail": "no rule matches", "topic": HOSTILE},
        ]));
        assert_snapshot!(events(&past));
    }
}
