//! Compares the bridge with mosquitto's own on one-way topics: it ends with the same values, or its alarm names the topics.
//!
//! The scenarios with a cleared command are left out, because mosquitto's bridge repeats it on every connection.

use anyhow::{Context as _, Result, ensure};

use super::scenarios::{
    ACL_BY_CLIENT_ID, CHANGE_AT_DESTINATION, EMPTY_RESTART, FIRST_QOS0_VALUE, MIGRATION, OUTAGE,
    PARTLY_HIDDEN, Scenario, Trial, WRITE_ONLY_ACCOUNT,
};
use super::values;

/// Each scenario, and the result with mosquitto, which has no other way to show that it has finished.
const TABLE: [(Scenario, &str); 8] = [
    (OUTAGE, "both: in/a=2 out/a=2"),
    (MIGRATION, "both: in/a=new out/a=new"),
    (WRITE_ONLY_ACCOUNT, "both: out/a=1 out/b=1 out/c=1"),
    (EMPTY_RESTART, "both: out/a=1 out/b=1"),
    (ACL_BY_CLIENT_ID, "both: in/site/a=1"),
    (PARTLY_HIDDEN, "both: in/all/a=2 in/site/a=2 in/site/b=1"),
    (FIRST_QOS0_VALUE, "both: in/a=2 in/b=1"),
    (CHANGE_AT_DESTINATION, "both: out/a=open"),
];

async fn compare(scenario: Scenario, control_result: &str, protocol: &str) -> Result<()> {
    let (control, trial) =
        tokio::try_join!(Trial::with_mosquitto(scenario), Trial::with_zwerm(scenario, protocol))?;
    control.expect(control_result).await.context("mosquitto's bridge")?;
    trial.expect(scenario.result).await?;
    let reported = trial.alarm().await?.unwrap_or_default();
    for (theirs, ours) in control.brokers().into_iter().zip(trial.brokers()) {
        let (mut theirs, mut ours) = (values(theirs).await?, values(ours).await?);
        for topic in &reported {
            theirs.remove(topic);
            ours.remove(topic);
        }
        ensure!(ours == theirs, "without an alarm, zwerm leaves {ours:?}, and mosquitto {theirs:?}");
    }
    trial.finish().await
}

async fn compare_all(protocol: &str) -> Result<()> {
    for (scenario, control_result) in TABLE {
        compare(scenario, control_result, protocol).await.context(scenario.name)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn one_way_topics_end_as_with_the_bridge_of_mosquitto_over_mqtt_5() -> Result<()> {
    compare_all("5").await
}

#[tokio::test(flavor = "multi_thread")]
// In CI, the same scenarios run over MQTT 5.
#[ignore = "slow: ./tests/run --full"]
async fn one_way_topics_end_as_with_the_bridge_of_mosquitto_over_mqtt_311() -> Result<()> {
    compare_all("3.1.1").await
}
