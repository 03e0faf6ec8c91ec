//! A late message on a superseded connection need not come from a second owner (P3).

use anyhow::Result;

use crate::program::{Run, command, run};

#[tokio::test]
async fn a_tcp_retransmission_after_a_takeover_is_not_a_second_owner() -> Result<()> {
    run(command("--retransmission"), Run::ensure_passed).await
}
