//! What scripts observe of the commands: exit codes and standard output, also compared with the last two releases.
//!
//! Each result is the exit code, a colon and the output. Start at [`check_commands`].

use std::fs;
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;
use zwerm_harness::releases::Expected::{Changed, Same};
use zwerm_harness::releases::{Binary, Expected};
use zwerm_harness::{Cluster, DEADLINE, Signal, send_signal};

type Outcome = Expected<&'static str>;

const HANGS: &str = "does not end";
const CONTINUES: &str = "`sub` also continues if only some of its filters are denied";
const NEW_COMMANDS: &str = "`zwerm ctl retained export` and `import` are new";
const IMPORTS_OTHERS: &str = "imports the other messages if one cannot be published";
const IMPORTS_ALL: &str = "It takes every message that the listeners accept";

const fn changed(results: [&'static str; 3], documented_as: &'static str) -> Outcome {
    Changed { results, documented_as }
}

/// These run in order on one node. Version 0.4.0 has no `retained export` and `import`.
const LINES: &[(&str, Outcome)] = &[
    ("pub -t open/a -m 1 -r -q 1", Same("0:")),
    ("pub -t open/b -m 1", Same("0:")),
    ("pub -t closed -m 1 -q 1 -V 5", Same("1:")),
    ("pub -t open/# -m 1", Same("2:")),
    ("pub -t open/b -l", Same("0:")),
    ("pub -t open/b -l -q 2", Same("0:")),
    ("pub -t open/b -f missing", Same("1:")),
    ("pub -t open/b -f oversized -q 1 -V 5", Same("1:")),
    ("sub -t open/a -C 1 -v", Same("0:open/a 1\n")),
    ("sub -t open/a -C 1 -q 2 -V 31 -F %t|%q|%r|%l", Same("0:open/a|1|1|1\n")),
    ("sub -t open/none -W 0", Same("0:")),
    ("sub -t open/none -C 1 -W 1", Same("1:")),
    ("sub -t open/none -E", Same("0:")),
    ("sub -t closed", Same("1:")),
    ("sub -t closed -t open/none -E", Same("1:")),
    ("sub -t closed -t open/a -C 1", changed(["1:", "0:1\n", "0:1\n"], CONTINUES)),
    ("sub -t open/a -C 1 -W 18446744073709551615", changed(["101:", "101:", "0:1\n"], "any number for `-W`")),
    (
        "sub -t closed -t open/a --retained-only --remove-retained",
        changed(["1:", "0:1\n", "1:1\n"], "exits with 1 if a filter was denied"),
    ),
    // A worker takes one job at a time.
    ("sub -t open/jobs -c -i worker -q 2 -E", Same("0:")),
    ("pub -t open/jobs -m job -q 2 --repeat 3", Same("0:")),
    ("sub -t open/jobs -c -i worker -q 2 -C 1", Same("0:job\n")),
    (
        "sub -t open/jobs -c -i worker -q 2 -C 2 -W 15",
        changed(["1:", "1:", "0:job\njob\n"], "leaves the remaining messages in a persistent session"),
    ),
    // An export can be imported.
    ("pub -t open/large -f firmware -r -q 1", Same("0:")),
    ("ctl retained export large --filter open/large --json", changed(["2:", "0:", "0:"], NEW_COMMANDS)),
    ("ctl retained export large --filter open/large --json", changed(["2:", "1:", "1:"], NEW_COMMANDS)),
    (
        "ctl retained import large --yes",
        changed(["2:", "1:", "0:imported 1 retained message\n"], IMPORTS_ALL),
    ),
    ("pub -t open/label -f latin1 -r -q 1 -V 5 -D publish payload-format-indicator 1", Same("0:")),
    ("ctl retained export label --filter open/label --json", changed(["2:", "0:", "0:"], NEW_COMMANDS)),
    (
        "ctl retained import label --yes",
        changed(["2:", "1:", "0:imported 1 retained message\n"], IMPORTS_ALL),
    ),
    (
        "ctl retained import mixed --yes",
        changed(["2:", "1:", "1:imported 2 retained messages\n"], IMPORTS_OTHERS),
    ),
    ("ctl retained import latin1 --yes", changed(["2:", "1:", "1:"], NEW_COMMANDS)),
    ("ctl backup cluster.zwermbak --json", Same("0:")),
    ("ctl backup cluster.zwermbak --json", Same("1:")),
];

/// A node, and the directory in which commands run.
struct Shell<'a> {
    binary: &'a Binary,
    cluster: Cluster,
    directory: TempDir,
}

impl Shell<'_> {
    fn spawn(&self, line: &str, input: Stdio) -> Result<Child> {
        let mut command = Command::new(&self.binary.path);
        command.args(line.split(' ')).current_dir(self.directory.path()).kill_on_drop(true);
        if line.starts_with("ctl ") {
            command.args(self.cluster.node(1).ctl_options());
        } else {
            command.args(["-p", &self.cluster.mqtt(1).port().to_string()]);
        }
        Ok(command.stdin(input).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
    }

    /// Runs a command. Output in JSON is left to the snapshot of the interfaces.
    async fn run(&self, line: &str) -> Result<String> {
        let ended = timeout(2 * DEADLINE, self.spawn(line, Stdio::null())?.wait_with_output()).await;
        let output = ended.with_context(|| format!("{line} did not end"))??;
        let stdout = if line.ends_with("--json") { String::new() } else { String::from_utf8(output.stdout)? };
        Ok(format!("{}:{stdout}", output.status.code().context("a signal ended the command")?))
    }

    async fn prepare(&self, line: &str) -> Result<()> {
        let result = self.run(line).await?;
        ensure!(result.starts_with("0:"), "{line}: {result}");
        Ok(())
    }

    fn write_files(&self) -> Result<()> {
        let line = |topic: &str, properties| {
            let payload = json!({"text": "1"});
            json!({"topic": topic, "qos": 1, "payload": payload, "properties": properties}).to_string()
        };
        // The command itself rejects the second line, and the node the third and the fourth.
        let mixed = [
            line("first", json!({})),
            line("wildcard/#", json!({})),
            line("bad", json!({"response_topic": "+"})),
            line("$SYS/reserved", json!({})),
            line("last", json!({})),
        ];
        for (name, content) in [
            ("firmware", vec![0xff; 7_000_000]),
            ("oversized", vec![b'x'; 9 << 20]),
            ("latin1", b"21 \xb0C".to_vec()),
            ("mixed", mixed.join("\n").into_bytes()),
        ] {
            fs::write(self.directory.path().join(name), content)?;
        }
        Ok(())
    }

    /// The node closes the connection because of a line that is too long, which MQTT 3.1.1 does not explain.
    async fn lose_a_line(&self) -> Result<String> {
        let mut writer = self.spawn("pub -t open/b -l -V 311", Stdio::piped())?;
        let mut input = writer.stdin.take().context("no input")?;
        input.write_all(&[&vec![b'x'; 9 << 20][..], b"\n"].concat()).await?;
        wait_for_note(&mut writer, "connected again").await?;
        drop(input);
        exit_code(writer).await
    }

    async fn terminate_a_blocked_subscriber(&self) -> Result<String> {
        let mut reader = self.spawn("sub -t open/large", Stdio::null())?;
        let mut output = reader.stdout.take().context("no output")?;
        // The rest of the message does not fit into the pipe.
        timeout(DEADLINE, output.read_u8()).await??;
        send_signal(reader.id().context("the subscriber has ended")?, Signal::TERM)?;
        exit_code(reader).await
    }

    async fn end_the_input_after_the_node(&mut self) -> Result<String> {
        let mut writer = self.spawn("pub -t open/last -l -q 1 -d", Stdio::piped())?;
        let mut input = writer.stdin.take().context("no input")?;
        input.write_all(b"line\n").await?;
        let mut trace = BufReader::new(writer.stdout.take().context("no output")?).lines();
        while !timeout(DEADLINE, trace.next_line()).await??.context("no PUBACK")?.contains("PUBACK") {}
        self.cluster.node_mut(1).kill().await?;
        wait_for_note(&mut writer, "reconnecting").await?;
        drop(input);
        exit_code(writer).await
    }
}

/// Waits until a command prints these words on standard error, or ends.
async fn wait_for_note(child: &mut Child, words: &str) -> Result<()> {
    let mut notes = BufReader::new(child.stderr.as_mut().context("no standard error")?).lines();
    while timeout(DEADLINE, notes.next_line()).await??.is_some_and(|note| !note.contains(words)) {}
    Ok(())
}

async fn exit_code(mut child: Child) -> Result<String> {
    match timeout(DEADLINE, child.wait()).await {
        Ok(status) => Ok(format!("{}:", status?.code().context("a signal ended the command")?)),
        Err(_) => Ok(HANGS.to_owned()),
    }
}

async fn check_commands(binary: &Binary) -> Result<()> {
    let cluster = binary.start(&["cluster.shards=1", "mqtt.max_packet_size=8MiB"]).await?;
    let mut shell = Shell { binary, cluster, directory: TempDir::new()? };
    shell.write_files()?;
    shell.prepare("ctl role allow anonymous all open/#").await?;
    shell.prepare("ctl role drop everyone 1").await?;
    for (line, expected) in LINES {
        expected.check(line, binary, &shell.run(line).await?)?;
    }
    let expected = changed(["1:", "0:", "1:"], "exits with 1 if a QoS 0 line may have been lost");
    expected.check("a lost line", binary, &shell.lose_a_line().await?)?;
    let expected = changed([HANGS, HANGS, "1:"], "A signal ends it even if nothing reads its output");
    expected.check("a blocked subscriber", binary, &shell.terminate_a_blocked_subscriber().await?)?;
    let expected = changed(["1:", HANGS, "0:"], "It stops reconnecting when its input has ended");
    expected.check("the end of the input", binary, &shell.end_the_input_after_the_node().await?)?;
    shell.cluster.finish().await
}

#[tokio::test]
async fn commands_end_and_report_whether_their_work_was_done() -> Result<()> {
    check_commands(&Binary::current()?).await
}

#[tokio::test]
// In CI, the test above checks the current binary.
#[ignore = "slow: ./tests/run --full"]
async fn commands_of_the_releases_differ_only_as_the_manual_says() -> Result<()> {
    let [older, previous, _] = Binary::all()?;
    tokio::try_join!(check_commands(&older), check_commands(&previous)).map(drop)
}
