//! Logins and per-topic decisions by an HTTP service that was written for EMQX or mosquitto-go-auth.

mod bench;
mod decisions;
mod deliveries;
mod doubts;
mod outages;
mod replies;
mod requests;
pub(crate) mod service;

#[tokio::test]
async fn the_guide_lets_a_service_decide() -> anyhow::Result<()> {
    super::backends::run_guide("http-authorization.md", None).await
}
