//! The table of faults against a webhook whose URL is a template.

use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};

use anyhow::Result;
use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use serde_json::Value;

use super::{Destination, FILTER, Fault, SIZE_LIMIT_BYTES, run};
use crate::connectors::harness::{ConnectorCluster, Relay};
use crate::connectors::http_server::{HttpServer, Request};

#[derive(Default)]
struct Application {
    fault: Option<Fault>,
    stored: Vec<String>,
}

impl Application {
    fn respond(&mut self, request: &Request) -> StatusCode {
        let body = String::from_utf8_lossy(&request.body);
        match self.fault {
            Some(Fault::DeniesAll) => StatusCode::NOT_FOUND,
            Some(Fault::RejectsAll) => StatusCode::BAD_REQUEST,
            Some(Fault::RejectsOne) if body.contains("poison") => StatusCode::UNPROCESSABLE_ENTITY,
            Some(Fault::LimitsSize) if body.len() > SIZE_LIMIT_BYTES => StatusCode::PAYLOAD_TOO_LARGE,
            _ => {
                let batch: Value = serde_json::from_str(&body).unwrap();
                let messages = batch["messages"].as_array().unwrap();
                self.stored
                    .extend(messages.iter().map(|message| message["payload"].as_str().unwrap().to_owned()));
                StatusCode::OK
            }
        }
    }
}

struct Webhook {
    application: Arc<Mutex<Application>>,
    relay: Relay,
}

impl Destination for Webhook {
    const REJECTION_REASON: &str = "rejected";

    fn settings(&self, fault: Option<Fault>) -> String {
        let timeout = if fault == Some(Fault::Hangs) { "timeout_s = 2" } else { "" };
        let address = self.relay.address();
        format!("type = 'webhook'\nfrom = ['{FILTER}']\nurl = 'http://{address}/{{topic[1]}}'\n{timeout}")
    }

    fn relay(&self) -> Option<&Relay> {
        Some(&self.relay)
    }

    async fn set_fault(&mut self, fault: Option<Fault>) -> Result<()> {
        self.application.lock().unwrap().fault = fault;
        Ok(())
    }

    async fn stored(&mut self) -> Result<Vec<String>> {
        Ok(self.application.lock().unwrap().stored.clone())
    }
}

#[tokio::test]
async fn every_message_is_accounted_for_after_each_fault() -> Result<()> {
    let cluster = ConnectorCluster::start_small().await?;
    let application = Arc::new(Mutex::new(Application::default()));
    let shared = Arc::clone(&application);
    let server =
        HttpServer::start(0, None, move |request| shared.lock().unwrap().respond(&request).into_response())
            .await?;
    let relay = Relay::start((Ipv4Addr::LOCALHOST, server.port).into()).await?;
    run(&cluster, &mut Webhook { application, relay }).await?;
    cluster.finish().await
}
