//! Two nodes export spans to a third-party OTLP server, for a publisher that uses the OpenTelemetry SDK.
//!
//! The checks are in `tests/external/clients/otlp_suite.py`.

use std::time::Instant;

use anyhow::Result;
use zwerm_harness::{Certificates, Cluster, OutputLine, PortBlock, Program, clients_dir, installed_python};

#[tokio::test]
async fn sampled_messages_become_spans_and_a_failing_collector_affects_nothing_else() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let ports = PortBlock::reserve()?;
    let certificates = Certificates::generate(dir.path())?;
    let plain = ports.port(0).to_string();
    let tls = ports.port(1).to_string();
    let mut cluster = Cluster::configure(2, &[])?;
    for (node, url) in [(1, format!("http://127.0.0.1:{plain}")), (2, format!("https://localhost:{tls}"))] {
        cluster.node_mut(node).set_settings(&["cluster.shards=1", &format!("telemetry.otlp={url}")]);
    }
    cluster.node_mut(2).set_launcher(&["env", &format!("SSL_CERT_FILE={}", certificates.ca().display())]);
    cluster.run().await?;

    let (certificate, key) = certificates.server();
    let arguments = [
        &format!("--certificate={}", certificate.display()),
        &format!("--key={}", key.display()),
        &format!("--http={}", cluster.node(1).http()),
        &format!("--log={}", cluster.node(1).log_path().display()),
        "--ports",
        &plain,
        &tls,
    ];
    let python = installed_python("otlp")?;
    let script = clients_dir().join("otlp_suite.py");
    let mut suite = Program::start(&python, &script, &[cluster.mqtt(1), cluster.mqtt(2)], &arguments)?;
    // The only event asks for the shutdown of the nodes.
    while let Some(line) = suite.next().await? {
        if matches!(line, OutputLine::Event { .. }) {
            let started = Instant::now();
            cluster.finish().await?;
            println!("the nodes stopped after {:.2?} while the collector was hanging", started.elapsed());
            suite.send_line("stopped").await?;
            break;
        }
    }
    suite.finish().await.map(drop)
}
