//! The table of all routes, from which the router, the 404 and 405 responses and the OpenAPI document are built.

use axum::response::{IntoResponse as _, Response};
use axum::routing::MethodFilter;
use futures::future::BoxFuture;
use utoipa::OpenApi;
use zwerm_api_types::ApiRole;

use super::call::Call;
use super::{
    access, bulk, clients, connectors, login, messages, monitoring, named_nodes, nodes, probes, socketio,
    tokens, trace,
};
use crate::actions::Class;

/// The authorization that a route requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    /// Anyone who can reach the port.
    Public,
    /// The role `read`, or a page of the dashboard on the node's machine that has not logged in.
    View,
    /// The role `read`.
    Read,
    /// The role `operate`.
    Operate,
    /// The role `admin`.
    Admin,
}

impl Access {
    /// Returns the least role that is required.
    pub(super) fn role(self) -> Option<ApiRole> {
        match self {
            Self::Public => None,
            Self::View | Self::Read => Some(ApiRole::Read),
            Self::Operate => Some(ApiRole::Operate),
            Self::Admin => Some(ApiRole::Admin),
        }
    }
}

type Handler = for<'a> fn(&'a mut Call) -> BoxFuture<'a, Response>;

/// One method of one path.
#[derive(Clone, Copy)]
pub(super) struct Route {
    pub(super) method: &'static str,
    pub(super) filter: MethodFilter,
    pub(super) path: &'static str,
    pub(super) access: Access,
    /// The class of its entries in the audit log, or `None` if it changes nothing.
    pub(super) audit: Option<Class>,
    pub(super) handler: Handler,
}

impl Route {
    /// Returns the maximum size of the request body in bytes, or `None` if the body is not read.
    pub(super) fn max_body_bytes(&self, max_packet_size: u32) -> Option<usize> {
        // This fits a policy of 4 MiB that is encoded as JSON.
        const LARGE: usize = 8 << 20;
        matches!(self.method, "POST" | "PUT").then_some(if self.publishes() {
            // The largest payload in Base64, and its topic and properties with JSON's escapes.
            LARGE.max((max_packet_size as usize).div_ceil(3) * 4 + (1 << 20))
        } else if self.path.starts_with("/api/v1/access/") {
            LARGE
        } else {
            64 << 10
        })
    }

    /// Returns whether it would only time out in a cluster that has yet to raise its feature level.
    pub(super) fn needs_upgraded_cluster(&self) -> bool {
        let action = self.path.rsplit('/').next().unwrap_or_default();
        let works_meanwhile =
            matches!(action, "remove" | "drain" | "undrain" | "log-level" | "code" | "login" | "logout");
        self.audit.is_some() && !works_meanwhile
    }

    pub(super) fn publishes(&self) -> bool {
        self.path == "/api/v1/publish"
    }
}

const NONE: Option<Class> = None;
const CHANGE: Option<Class> = Some(Class::Change);
const ROUTINE: Option<Class> = Some(Class::Routine);

macro_rules! routes {
    ($($method:ident $path:literal $access:ident $audit:ident $module:ident::$handler:ident;)*) => {
        pub(super) const ROUTES: &[Route] = &[$(Route {
            method: stringify!($method),
            filter: MethodFilter::$method,
            path: $path,
            access: Access::$access,
            audit: $audit,
            handler: |call| Box::pin(async move { $module::$handler(call).await.into_response() }),
        }),*];

        /// The descriptions of the handlers.
        #[derive(OpenApi)]
        #[openapi(paths($($module::$handler),*), components(schemas(crate::error::Failure)))]
        pub(super) struct Handlers;
    };
}

routes! {
    // Method, path, access, audit log and handler.
    GET    "/healthz"                         Public  NONE    probes::healthz;
    GET    "/readyz"                          Public  NONE    probes::readyz;
    GET    "/metrics"                         Public  NONE    probes::metrics;
    GET    "/api/v1/status"                   Public  NONE    probes::status;
    GET    "/api/v1/openapi.json"             Public  NONE    probes::openapi;

    GET    "/api/v1/cluster"                  View    NONE    monitoring::cluster;
    GET    "/api/v1/history"                  View    NONE    monitoring::history;
    GET    "/api/v1/alarms"                   View    NONE    monitoring::alarms;
    GET    "/api/v1/alarms/recent"            View    NONE    monitoring::past_alarms;
    GET    "/api/v1/top"                      View    NONE    monitoring::top;
    GET    "/api/v1/audit"                    Operate NONE    monitoring::actions;
    GET    "/api/v1/trace"                    View    NONE    trace::trace;

    GET    "/api/v1/nodes/{node}/status"      Public  NONE    named_nodes::node_status;
    POST   "/api/v1/nodes/{node}/drain"       Operate CHANGE  named_nodes::drain_node;
    POST   "/api/v1/nodes/{node}/undrain"     Operate CHANGE  named_nodes::undrain_node;
    POST   "/api/v1/nodes/{node}/verify"      Operate CHANGE  named_nodes::verify_node;
    POST   "/api/v1/nodes/{node}/leave"       Admin   CHANGE  named_nodes::leave_node;
    POST   "/api/v1/node/drain"               Operate CHANGE  nodes::drain;
    POST   "/api/v1/node/undrain"             Operate CHANGE  nodes::undrain;
    POST   "/api/v1/node/verify"              Operate CHANGE  nodes::verify;
    POST   "/api/v1/node/leave"               Admin   CHANGE  nodes::leave;
    POST   "/api/v1/node/remove"              Admin   CHANGE  nodes::remove;
    GET    "/api/v1/log-level"                View    NONE    nodes::log_levels;
    POST   "/api/v1/log-level"                Admin   CHANGE  nodes::set_log_level;
    POST   "/api/v1/cluster/replicas"         Admin   CHANGE  nodes::set_replicas;
    POST   "/api/v1/cluster/backup"           Admin   CHANGE  nodes::backup;

    GET    "/api/v1/clients"                  View    NONE    clients::list_clients;
    GET    "/api/v1/clients/{id}"             View    NONE    clients::show_client;
    DELETE "/api/v1/clients/{id}"             Operate CHANGE  clients::delete_client;
    DELETE "/api/v1/clients/{id}/connection"  Operate CHANGE  clients::disconnect_client;
    DELETE "/api/v1/clients/{id}/subscriptions" Operate CHANGE clients::remove_subscription;
    GET    "/api/v1/clients/{id}/queue"       View    NONE    clients::list_queue;
    GET    "/api/v1/clients/{id}/events"      View    NONE    clients::list_events;
    GET    "/api/v1/clients/{id}/why"         View    NONE    clients::why;
    POST   "/api/v1/client/delete"            Operate CHANGE  clients::delete_named_client;
    GET    "/api/v1/subscriptions"            View    NONE    clients::list_subscriptions;

    GET    "/api/v1/retained"                 View    NONE    messages::list_retained;
    GET    "/api/v1/retained/messages"        View    NONE    messages::export_retained;
    GET    "/api/v1/retained/tree"            View    NONE    messages::retained_tree;
    GET    "/api/v1/retained/message"         View    NONE    messages::show_retained;
    DELETE "/api/v1/retained/message"         Operate CHANGE  messages::delete_retained;
    GET    "/api/v1/delayed"                  View    NONE    messages::list_delayed;
    POST   "/api/v1/clients/{id}/queue/purge" Operate CHANGE  bulk::purge_queue;
    POST   "/api/v1/bulk/clients/disconnect"  Operate CHANGE  bulk::disconnect_clients;
    POST   "/api/v1/bulk/clients/delete"      Operate CHANGE  bulk::delete_clients;
    POST   "/api/v1/bulk/retained/delete"     Operate CHANGE  bulk::delete_matching_retained;
    POST   "/api/v1/bulk/delayed/cancel"      Operate CHANGE  bulk::cancel_delayed;
    POST   "/api/v1/publish"                  Operate ROUTINE messages::publish;
    POST   "/api/v1/socketio/do"              Operate ROUTINE socketio::socketio_command;

    GET    "/api/v1/connectors"               View    NONE    connectors::list_connectors;
    GET    "/api/v1/connectors/{name}"        View    NONE    connectors::show_connector;
    PUT    "/api/v1/connectors/{name}"        Admin   CHANGE  connectors::put_connector;
    DELETE "/api/v1/connectors/{name}"        Admin   CHANGE  connectors::delete_connector;
    POST   "/api/v1/connectors/{name}/pause"  Operate CHANGE  connectors::pause_connector;
    POST   "/api/v1/connectors/{name}/resume" Operate CHANGE  connectors::resume_connector;
    POST   "/api/v1/connectors/{name}/test"   Operate CHANGE  connectors::test_connector;
    POST   "/api/v1/connectors/{name}/skip"   Operate CHANGE  connectors::skip_message;
    POST   "/api/v1/connectors/{name}/replay" Operate CHANGE  connectors::replay_stream;

    GET    "/api/v1/connectors/{name}/messages"           View    NONE   connectors::list_stream_messages;
    GET    "/api/v1/connectors/{name}/dead-letters"       View    NONE   connectors::list_dead_letters;
    POST   "/api/v1/connectors/{name}/dead-letters/retry" Operate CHANGE connectors::retry_dead_letters;
    POST   "/api/v1/connectors/{name}/dead-letters/drop"  Operate CHANGE connectors::drop_dead_letters;

    GET    "/api/v1/access"                   Read    NONE    access::policy;
    GET    "/api/v1/access/users"             Read    NONE    access::list_users;
    GET    "/api/v1/access/bans"              Read    NONE    access::list_bans;
    GET    "/api/v1/access/roles"             Read    NONE    access::list_roles;
    POST   "/api/v1/access/change"            Operate CHANGE  access::change_policy;
    POST   "/api/v1/access/test"              Read    NONE    access::test_acl;
    POST   "/api/v1/access/cache/clear"       Operate CHANGE  access::clear_caches;
    GET    "/api/v1/access/audit"             Read    NONE    access::policy_changes;
    GET    "/api/v1/access/denials"           Read    NONE    access::list_denials;
    GET    "/api/v1/access/refusals"          Read    NONE    access::denials;

    GET    "/api/v1/tokens"                   Admin   NONE    tokens::list_tokens;
    POST   "/api/v1/tokens"                   Admin   CHANGE  tokens::add_token;
    DELETE "/api/v1/tokens/{name}"            Admin   CHANGE  tokens::revoke_token;

    GET    "/api/v1/whoami"                   View    NONE    login::whoami;
    POST   "/api/v1/login/code"               Read    ROUTINE login::issue_code;
    POST   "/api/v1/login"                    Public  ROUTINE login::login;
    POST   "/api/v1/logout"                   Public  ROUTINE login::logout;
}
