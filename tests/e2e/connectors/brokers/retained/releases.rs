//! Runs the scenarios of a bridge with the binaries of the last two releases and the current one.

use anyhow::{Context as _, Result, ensure};
use futures::future::try_join_all;
use zwerm_harness::releases::{Binary, Expected};

use super::scenarios::{
    ACL_BY_CLIENT_ID, CHANGE_AT_DESTINATION, CLEARED_COMMANDS, CLEARED_QOS0_COMMAND, EDITED_FILTER,
    EMPTY_RESTART, FIRST_QOS0_VALUE, MIGRATION, NEW_CLIENT_ID, OUTAGE, Scenario, Trial, UPGRADE,
    WRITE_ONLY_ACCOUNT,
};
use super::{NAME, events};

/// A scenario, and its results.
struct Row(Scenario, Expected<&'static str>);

const fn same(scenario: Scenario) -> Row {
    Row(scenario, Expected::Same(scenario.result))
}

/// `earlier` has the results of 0.4.0 and 0.5.0.
const fn changed(scenario: Scenario, earlier: [&'static str; 2], documented_as: &'static str) -> Row {
    Row(scenario, Expected::Changed { results: [earlier[0], earlier[1], scenario.result], documented_as })
}

const TABLE: [Row; 12] = [
    same(OUTAGE),
    same(UPGRADE),
    changed(NEW_CLIENT_ID, ["both: out/gate=open"; 2], "After a change of `client_id`"),
    changed(
        MIGRATION,
        [MIGRATION.result, "here: in/a=old out/a=new; there: in/a=new out/a=old; alarm: in/a out/a"],
        "the source's retained value replaces that of the destination",
    ),
    changed(
        WRITE_ONLY_ACCOUNT,
        [WRITE_ONLY_ACCOUNT.result, "here: out/a=1 out/b=1 out/c=1; there: out/a=1; alarm: "],
        "sends all their retained values",
    ),
    changed(
        EMPTY_RESTART,
        [EMPTY_RESTART.result, "here: out/a=1 out/b=1; there: out/a=1; alarm: "],
        "when it is new and after a lost session",
    ),
    changed(
        ACL_BY_CLIENT_ID,
        [ACL_BY_CLIENT_ID.result, "here: ; there: in/site/a=1"],
        "that an ACL grants only to its own client ID",
    ),
    changed(
        FIRST_QOS0_VALUE,
        [FIRST_QOS0_VALUE.result, "here: in/a=2; there: in/a=2 in/b=1"],
        "also fetches the first value of a topic",
    ),
    changed(
        CHANGE_AT_DESTINATION,
        ["both: out/a=open", CHANGE_AT_DESTINATION.result],
        "reports a retained value that somebody else has published at the destination",
    ),
    changed(
        CLEARED_QOS0_COMMAND,
        ["both: in/a=1 in/gate=open", CLEARED_QOS0_COMMAND.result],
        "A reconnect no longer repeats a retained command",
    ),
    changed(
        CLEARED_COMMANDS,
        ["both: in/site/gate=open out/gate=open"; 2],
        "no longer brings back the cleared retained commands",
    ),
    changed(
        EDITED_FILTER,
        ["both: out/a=1; deliveries: 2"; 2],
        "unsubscribes from the filters that an edit removes",
    ),
];

async fn run(Row(scenario, expected): &Row, binary: &Binary) -> Result<()> {
    let trial = Trial::with_zwerm(*scenario, binary, "5", &[]).await.context(binary.name)?;
    trial.wait_for_result(|result| expected.check(scenario.name, binary, result)).await?;
    trial.finish().await
}

#[tokio::test(flavor = "multi_thread")]
// It needs the binaries of the releases. In CI, `control.rs` and `scenarios.rs` check the current one.
#[ignore = "slow: ./tests/run --full"]
async fn bridges_behave_as_in_the_releases_or_the_manual_lists_the_change() -> Result<()> {
    let binaries = Binary::all()?;
    for row in &TABLE {
        try_join_all(binaries.iter().map(|binary| run(row, binary))).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
// It needs the binary of the previous release, which only the full run builds.
#[ignore = "slow: ./tests/run --full"]
async fn the_previous_release_reads_the_checkpoint_after_a_rollback() -> Result<()> {
    let [_, previous, _] = Binary::all()?;
    let mut trial = Trial::with_zwerm(UPGRADE, &previous, "5", &["cluster.max_level=6"]).await?;
    let node = trial.node()?;
    node.switch_to(&previous).await?;
    let row = node.cluster.connector(NAME).await?;
    ensure!(events(&row, "retained_checkpoint_unreadable") == 0, "{row:?}");
    trial.expect(UPGRADE.result).await?;
    trial.finish().await
}
