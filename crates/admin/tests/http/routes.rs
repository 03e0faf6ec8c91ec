//! A valid request for every route, with the role that it must require. The roles are stated here independently of the
//! server's table.

use crate::server::{Headers, Reply, TestServer};

/// The method, the route with a query string, the role (`none` for a public route) and the body.
const SAMPLES: &str = r#"
GET    /healthz                                 none
GET    /readyz                                  none
GET    /metrics                                 none
GET    /api/v1/status                           none
GET    /api/v1/openapi.json                     none
POST   /api/v1/login                            none     {"token":"zwerm_reader"}
POST   /api/v1/logout                           none
GET    /api/v1/whoami                           read
POST   /api/v1/login/code                       read
GET    /api/v1/cluster                          read
GET    /api/v1/history?minutes=15               read
GET    /api/v1/alarms                           read
GET    /api/v1/top?by=slow                      read
GET    /api/v1/trace?topic=%23&seconds=1        read
GET    /api/v1/clients                          read
GET    /api/v1/clients/{id}                     read
GET    /api/v1/clients/{id}/queue               read
GET    /api/v1/clients/{id}/events              read
GET    /api/v1/clients/{id}/why?topic=a         read
GET    /api/v1/subscriptions                    read
GET    /api/v1/retained                         read
GET    /api/v1/retained/messages                read
GET    /api/v1/delayed                          read
GET    /api/v1/log-level                        read
GET    /api/v1/retained/tree                    read
GET    /api/v1/retained/message?topic=a         read
GET    /api/v1/connectors                       read
GET    /api/v1/connectors/{name}                read
GET    /api/v1/connectors/{name}/dead-letters   read
GET    /api/v1/connectors/{name}/messages       read
GET    /api/v1/access                           read
GET    /api/v1/access/users                     read
GET    /api/v1/access/bans                      read
GET    /api/v1/access/roles                     read
GET    /api/v1/access/audit                     read
GET    /api/v1/access/refusals                  read
POST   /api/v1/access/test                      read     {"action":"publish","topic":"a"}
POST   /api/v1/access/change                    operate  {"changes":[{"add_ban":{"on":{"user":"a"}}}]}
POST   /api/v1/access/cache/clear               operate
POST   /api/v1/node/drain                       operate  {"permanent":true}
POST   /api/v1/node/undrain                     operate
POST   /api/v1/node/verify                      operate
POST   /api/v1/client/delete                    operate  {"client_id":"pump"}
DELETE /api/v1/clients/{id}                     operate
DELETE /api/v1/clients/{id}/connection          operate
DELETE /api/v1/clients/{id}/subscriptions?filter=a operate
POST   /api/v1/bulk/delayed/cancel?filter=a&confirm=1 operate
POST   /api/v1/log-level                        admin    {"level":"debug"}
DELETE /api/v1/retained/message?topic=a         operate
POST   /api/v1/publish                          operate  [{"topic":"a","payload":"on"}]
POST   /api/v1/socketio/do                      operate  {"emit":"hello"}
POST   /api/v1/connectors/{name}/pause          operate
POST   /api/v1/connectors/{name}/resume         operate
POST   /api/v1/connectors/{name}/skip           operate  {"worker":0}
POST   /api/v1/connectors/{name}/replay         operate  {"from":"-1h","to_client":"valve"}
POST   /api/v1/connectors/{name}/dead-letters/retry operate {}
POST   /api/v1/connectors/{name}/dead-letters/drop  operate {"first":1,"last":2}
POST   /api/v1/connectors/{name}/test           operate  {"topic":"a"}
GET    /api/v1/audit                            operate
POST   /api/v1/node/leave                       admin
POST   /api/v1/node/remove                      admin    {"node":"00000000000000ff"}
POST   /api/v1/cluster/replicas                 admin    {"replicas":5}
POST   /api/v1/cluster/backup                   admin
PUT    /api/v1/connectors/{name}                admin    {"type":"republish","from":["a/#"]}
DELETE /api/v1/connectors/{name}                admin
GET    /api/v1/nodes/{node}/status              none
POST   /api/v1/nodes/{node}/drain               operate  {"force":true}
POST   /api/v1/nodes/{node}/undrain             operate
POST   /api/v1/nodes/{node}/verify              operate
POST   /api/v1/nodes/{node}/leave               admin
GET    /api/v1/alarms/recent                    read
GET    /api/v1/access/denials                   read
POST   /api/v1/clients/{id}/queue/purge?confirm=1       operate
POST   /api/v1/bulk/clients/disconnect?all=1&confirm=1  operate
POST   /api/v1/bulk/clients/delete?prefix=p&confirm=1   operate
POST   /api/v1/bulk/retained/delete?filter=a&confirm=1  operate
GET    /api/v1/tokens                           admin
POST   /api/v1/tokens                           admin    {"name":"ci","role":"read"}
DELETE /api/v1/tokens/{name}                    admin
"#;

#[derive(Debug)]
pub(crate) struct Sample {
    pub(crate) method: &'static str,
    /// The path with placeholders.
    pub(crate) route: &'static str,
    pub(crate) target: String,
    pub(crate) role: &'static str,
    pub(crate) body: &'static str,
}

impl Sample {
    pub(crate) async fn send(&self, node: &TestServer, headers: Headers<'_>) -> Reply {
        node.credentials.grant("spare", zwerm_api_types::ApiRole::Read);
        node.call(self.method, &self.target, headers, self.body).await
    }

    /// Returns the status for an authorized caller. The fake node never completes an undrain.
    pub(crate) fn success(&self) -> u16 {
        if self.route == "/api/v1/node/undrain" { 503 } else { 200 }
    }
}

pub(crate) fn samples() -> impl Iterator<Item = Sample> {
    SAMPLES.trim().lines().map(|line| {
        let mut words = line.split_whitespace();
        let [method, target, role, body] = std::array::from_fn(|_| words.next().unwrap_or_default());
        let route = target.split('?').next().unwrap();
        Sample {
            method,
            route,
            target: target.replace("{id}", "pump").replace("{node}", "node-2").replace("{name}", "spare"),
            role,
            body,
        }
    })
}
