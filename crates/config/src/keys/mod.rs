//! The single definition of every configuration key: its name, field, limits and documentation.
//!
//! Loading, printing and the configuration reference all iterate over these tables. A key is added only once it is
//! implemented, so that no setting is silently ignored.

mod auth;
mod cluster;
mod http_auth;
mod jwt;
mod key;
mod limits;
mod listener;
mod mqtt;
mod node;
mod postgres_auth;
mod socketio;
mod sso;
mod storage;

pub(super) use key::Key;
pub(super) use listener::{LISTENER, LISTENER_DOC, LISTENER_KEYS, inapplicable_reason};

use super::Config;

/// A table of the TOML file.
pub(super) struct Section {
    pub(super) name: &'static str,
    pub(super) doc: &'static str,
    pub(super) keys: &'static [Key<Config>],
}

pub(super) const SECTIONS: &[Section] = &[
    Section {
        name: "node",
        doc: "The identity, data directory and shutdown behavior of this node.",
        keys: node::NODE,
    },
    Section {
        name: "cluster",
        doc: "Peer discovery, security between nodes, and replication.",
        keys: cluster::KEYS,
    },
    Section {
        name: "http",
        doc: "Health checks, metrics, the admin API and the dashboard.",
        keys: node::HTTP,
    },
    Section {
        name: "http.sso",
        doc: "[Single sign-on](../guides/single-sign-on.md) for the admin API and the dashboard, with the ID token that a \
              proxy passes on. It requires `keys`, `issuer`, `audience` and at least one group. Environment variables \
              have the form `ZWERM_HTTP__SSO__KEYS`.",
        keys: sso::KEYS,
    },
    Section { name: "mqtt", doc: "MQTT features, and limits for clients and sessions.", keys: mqtt::KEYS },
    Section {
        name: "limits",
        doc: "Rate limits, the memory limit, and admission control, which protects connected clients when many \
              others reconnect at once. See [Backpressure and rate limits](../concepts/backpressure.md).",
        keys: limits::KEYS,
    },
    Section {
        name: "auth",
        doc: "Client authentication and authorization. See [Access control](../concepts/access-control.md).",
        keys: auth::KEYS,
    },
    Section {
        name: "auth.jwt",
        doc: "[JWT authentication](../guides/jwt.md): clients send a token instead of a password. Tokens are checked \
              on every listener, before users are looked up. It requires `audience`, and either `keys` or \
              `secret_file`. Environment variables have the form `ZWERM_AUTH__JWT__KEYS`.",
        keys: jwt::KEYS,
    },
    Section {
        name: "auth.postgres",
        doc: "[Users and ACL rows in PostgreSQL](../guides/postgresql-authentication.md), in tables that were made for \
              EMQX or mosquitto-go-auth, or in your own.",
        keys: postgres_auth::KEYS,
    },
    Section {
        name: "auth.http",
        doc: "An [HTTP authentication backend](../guides/http-authentication.md) (auth webhook) for clients whose \
              user name is not otherwise known, and [authorization by an HTTP service](../guides/http-authorization.md).",
        keys: http_auth::KEYS,
    },
    Section {
        name: "socketio",
        doc: "[Socket.IO](../guides/socketio.md) clients, which can connect to every `ws` and `wss` listener.",
        keys: socketio::KEYS,
    },
    Section {
        name: "connectors",
        doc: "What [connectors](../concepts/connectors.md) may use on this node. They are defined through the API.",
        keys: node::CONNECTORS,
    },
    Section {
        name: "storage",
        doc: "Durability, caching, integrity checks and disk space.",
        keys: storage::KEYS,
    },
    Section { name: "log", doc: "The server log, which is written to standard error.", keys: node::LOG },
    Section { name: "telemetry", doc: "The export of spans to OpenTelemetry.", keys: node::TELEMETRY },
];
