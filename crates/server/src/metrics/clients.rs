//! The metrics of client connections, and of the limits that apply to them.

use zwerm_admin::Exposition;
use zwerm_broker::Broker;
use zwerm_gateway::{Counters, SocketIoCounters};
use zwerm_inspect::alarms::{CertificateExpiry, MemoryCondition};

pub(super) fn metrics(broker: &Broker, gateway: &Counters, out: &mut Exposition) {
    connection_metrics(broker, gateway, out);
    handshake_metrics(broker.counters(), gateway, out);
    socketio_metrics(&gateway.socketio, out);
}

fn connection_metrics(broker: &Broker, gateway: &Counters, out: &mut Exposition) {
    out.gauge("connections", "Number of open client connections", gateway.connections_current.get() as f64);
    out.gauge("sessions", "Number of clients connected to this node", broker.connections() as f64);
    out.gauge(
        "subscriptions",
        "Number of subscriptions of the clients connected to this node",
        broker.subscriptions() as f64,
    );
    out.counter("connections", "Total client connections accepted", gateway.connections_total.get());
    out.counter(
        "connections_refused",
        "Total connections rejected because a listener was at its connection limit",
        gateway.connections_refused_total.get(),
    );
    out.counter(
        "accept_errors",
        "Total failures to accept a connection, for example for lack of file descriptors",
        gateway.accept_errors_total.get(),
    );
    out.counter(
        "run_queue_overloads",
        "Total times that a listener's connections spread over all threads, which is normal under load",
        gateway.run_queue_overloads_total.get(),
    );
    out.counter(
        "run_queue_overflows",
        "Total times that a connection bypassed its listener's full run queue, which loses nothing",
        gateway.run_queue_overflows_total.get(),
    );
    out.gauge(
        "connect_rate_limit",
        "Configured limit for new connections per second, or 0 if there is none",
        gateway.connect_rate_limit.get() as f64,
    );
    out.counter(
        "accepts_paced",
        "Total times that accepting connections was throttled by limits.connect_rate",
        gateway.accepts_paced_total.get(),
    );
    out.counter(
        "accepts_without_files",
        "Total times that accepting connections paused at the file descriptor limit for clients",
        gateway.accepts_without_files_total.get(),
    );
    out.counter(
        "connects_busy",
        "Total CONNECT packets rejected as server busy because too many were pending",
        gateway.connects_busy_total.get(),
    );
    out.counter(
        "connects_given_up",
        "Total CONNECT packets abandoned because the client disconnected while it waited",
        gateway.connects_given_up_total.get(),
    );
    out.counter(
        "connects_banned",
        "Total CONNECT packets rejected because the client is banned",
        gateway.connects_banned_total.get(),
    );
    out.counter(
            "connects_too_often",
            "Total CONNECT packets rejected by the per-client connect rate limit (limits.max_connects_per_minute)",
            gateway.connects_too_often_total.get(),
        );
}

fn handshake_metrics(broker: &zwerm_broker::Counters, gateway: &Counters, out: &mut Exposition) {
    let refused = gateway.handshakes_refused_total().map(|(reason, count)| ([("reason", reason)], count));
    out.counters(
        "handshakes_refused",
        "Total connections that failed in the PROXY, TLS or WebSocket handshake, by reason",
        refused,
    );
    let tls = [
        ([("kind", "full")], gateway.tls_full_total.get()),
        ([("kind", "resumed")], gateway.tls_resumed_total.get()),
    ];
    out.counters("tls_handshakes", "Total TLS handshakes with clients, by kind (full or resumed)", tls);
    let certificates = [
        ([("result", "used")], gateway.certificates_reloaded_total.get()),
        ([("result", "unusable")], gateway.certificates_broken_total.get()),
    ];
    out.counters("certificate_reloads", "Total reloads of changed certificates, by result", certificates);
    out.counter(
        "authentications_failed",
        "Total failed client authentication attempts",
        gateway.authentications_failed_total.get(),
    );
    out.counter(
        "clients_held",
        "Total times that a client was throttled by limits.publish_rate or limits.publish_byte_rate",
        gateway.clients_held_total.get(),
    );
    out.counter("attached", "Total CONNECT packets accepted", broker.attached.get());
    out.counter(
        "attach_failed",
        "Total CONNECT packets rejected because client ID ownership was refused, as for a stale CONNECT, or not decided in time",
        broker.attach_failed.get(),
    );
    let endings = gateway.endings_total().map(|(cause, count)| ([("cause", cause)], count));
    out.counters("connections_ended", "Total connections closed, by cause", endings);
    let malformed: Vec<(String, u64)> =
        gateway.malformed_total().map(|(reason, count)| (format!("{reason:?}"), count)).collect();
    let samples = malformed.iter().map(|(reason, count)| ([("reason", reason.as_str())], *count));
    out.counters("malformed_packets", "Total packets rejected by the decoder, by reason code", samples);
}

fn socketio_metrics(socketio: &SocketIoCounters, out: &mut Exposition) {
    out.gauge(
        "socketio_sockets",
        "Number of Socket.IO sockets connected to a namespace",
        socketio.sockets_current.get() as f64,
    );
    let received = socketio.packets_received_total.get();
    out.counter("socketio_packets_received", "Total packets received from Socket.IO clients", received);
    out.counter(
        "socketio_events_sent",
        "Total events sent to Socket.IO clients",
        socketio.events_sent_total.get(),
    );
    let recoveries = [("recovered", &socketio.recovered_total), ("too_late", &socketio.not_recovered_total)];
    let recoveries = recoveries.map(|(outcome, count)| ([("outcome", outcome)], count.get()));
    out.counters(
        "socketio_returns",
        "Total Socket.IO connection state recovery attempts, by outcome",
        recoveries,
    );
    out.counter(
        "socketio_connections_moved",
        "Total Socket.IO connections migrated to this node because their WebSocket arrived here",
        socketio.moved_total.get(),
    );
}

pub(super) fn memory_metrics(memory: &MemoryCondition, gateway: &Counters, out: &mut Exposition) {
    if let Some(used) = crate::process::memory().filter(|_| memory.limit > 0) {
        out.gauge("memory_used_bytes", "Memory used by this node, in bytes", used as f64);
        out.gauge("memory_limit_bytes", "Memory limit of this node, in bytes", memory.limit as f64);
        out.gauge(
            "memory_allocated_bytes",
            "Memory that this node has allocated and not freed, in bytes",
            memory.allocated as f64,
        );
        out.gauges(
            "memory_state_bytes",
            "Estimated memory of the state on this node, in bytes, by kind",
            memory.state.map(|(kind, bytes)| ([("kind", kind)], bytes as f64)),
        );
        out.gauge(
            "memory_state_limit_bytes",
            "Memory of the state at which this node refuses growth, in bytes",
            memory.state_limit as f64,
        );
    }
    out.counter(
        "publishers_held",
        "Total times that a publisher was throttled by memory pressure",
        gateway.publishers_held_total.get(),
    );
}

pub(super) fn certificate_metrics(certificates: &[CertificateExpiry], out: &mut Exposition) {
    out.gauges(
        "certificate_expiry_timestamp_seconds",
        "Unix time at which a certificate or one in its chain expires, in seconds, by configuration key",
        certificates.iter().map(|found| ([("key", found.key.as_str())], (found.expires_ms / 1_000) as f64)),
    );
}
