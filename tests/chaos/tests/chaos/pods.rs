//! Tests an emulated StatefulSet: it bootstraps once, survives a restart of all pods with new addresses, lets pods
//! rejoin under load, and scales.

use anyhow::{Result, ensure};

use crate::program::{command, run};

#[tokio::test]
#[ignore = "slow: ./tests/run --full"]
async fn pods_form_one_cluster_despite_late_dns_and_changing_addresses() -> Result<()> {
    run(command("--pods --seed 1"), |run| {
        run.ensure_passed()?;
        let expected_lines = [
            ("bootstrapped once", 3),
            ("at once", 2),
            (" under load, ", 3),
            ("scaled from 3 to 5", 2),
            ("it stayed a member", 2),
            ("killed while leaving", 2),
            ("scaled from 5 to 3", 2),
            ("scaled under load", 1),
        ];
        for (text, count) in expected_lines {
            ensure!(run.stdout.matches(text).count() == count, "expected {count} occurrences of {text}");
        }
        Ok(())
    })
    .await
}
