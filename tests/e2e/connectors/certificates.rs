//! One table of certificates against every outbound TLS client: the bridge, `zwerm pub`, a webhook and the PostgreSQL sink.
//!
//! The servers all use OpenSSL. Start at [`CASES`].

use std::fs;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;
use tokio::time::timeout;
use zwerm_api_types::ConnectorTest;
use zwerm_harness::cli::zwerm;
use zwerm_harness::{DEADLINE, python};

use crate::connectors::brokers::remote::Remote;
use crate::connectors::brokers::systems::mosquitto;
use crate::connectors::harness::ConnectorCluster;
use crate::connectors::postgres::server::Postgres;

/// Creates `NAME.crt` and `NAME.key` for each certificate. From OpenSSL 3.2 on, version 1 needs an option.
const GENERATE: &str = r#"
request() {
    name=$1 curve=$2 subject=$3 && shift 3
    openssl req -newkey ec -pkeyopt "ec_paramgen_curve:$curve" -nodes -keyout "$name.key" -subj "/CN=$subject" "$@"
}
issue() {
    echo "$4" >extensions
    request "$1" "$2" "$3" | openssl x509 -req -CA authority.crt -CAkey authority.key -extfile extensions -out "$1.crt"
}
host=subjectAltName=IP:127.0.0.1
request authority P-256 authority -x509 -out authority.crt
request self-signed P-256 server -x509 -addext $host -out self-signed.crt
issue ordinary P-256 server $host
issue p521 P-521 server $host
issue common-name P-256 127.0.0.1 basicConstraints=CA:FALSE
issue other-name P-256 project:instance basicConstraints=CA:FALSE
request version1 P-256 127.0.0.1 -config /dev/null -CA authority.crt -CAkey authority.key -out version1.crt \
    $(openssl req -help 2>&1 | grep -o -m1 -e -x509v1)
openssl x509 -in version1.crt -noout -text | grep 'Version: 1 '
"#;

/// An HTTPS server that requires a client certificate, accepts every POST and prints its port.
const HTTPS_SERVER: &str = "
import http.server, ssl, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers['content-length']))
        self.send_response_only(204)
        self.end_headers()
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(sys.argv[1], sys.argv[2])
context.load_verify_locations(sys.argv[3])
context.verify_mode = ssl.CERT_REQUIRED
server = http.server.HTTPServer(('127.0.0.1', 0), Handler)
server.socket = context.wrap_socket(server.socket, server_side=True)
print(server.server_port, flush=True)
server.serve_forever()
";

#[derive(Debug, Clone, Copy)]
struct Case {
    server: &'static str,
    client: &'static str,
    ca: &'static str,
    tls_mode: Option<&'static str>,
    is_accepted: bool,
}

const ACCEPTED: Case =
    Case { server: "ordinary", client: "ordinary", ca: "authority", tls_mode: None, is_accepted: true };
const REFUSED: Case = Case { is_accepted: false, ..ACCEPTED };

const CASES: [Case; 13] = [
    ACCEPTED,
    Case { client: "version1", ..ACCEPTED },
    Case { client: "p521", ..ACCEPTED },
    Case { server: "version1", ..ACCEPTED },
    Case { server: "p521", ..ACCEPTED },
    Case { server: "common-name", ..ACCEPTED },
    Case { server: "self-signed", ca: "self-signed", ..ACCEPTED },
    Case { server: "self-signed", ..REFUSED },
    Case { server: "self-signed", tls_mode: Some("verify-ca"), ..REFUSED },
    Case { server: "other-name", ..REFUSED },
    Case { server: "other-name", tls_mode: Some("verify-ca"), ..ACCEPTED },
    Case { server: "other-name", tls_mode: Some("pin"), ca: "other-name", ..ACCEPTED },
    Case { server: "other-name", tls_mode: Some("pin"), ..REFUSED },
];

fn file(directory: &Path, name: &str, extension: &str) -> String {
    directory.join(name).with_extension(extension).display().to_string()
}

impl Case {
    async fn test_connector(&self, cluster: &ConnectorCluster, settings: &str) -> Result<()> {
        let Self { client, ca, .. } = self;
        let mode = self.tls_mode.map(|mode| format!("tls_mode = '{mode}'")).unwrap_or_default();
        let tls = format!("ca = '{ca}.crt'\ncert = '{client}.crt'\nkey = '{client}.key'\n{mode}");
        cluster.apply(&format!("[[connector]]\nname = 'secure'\n{tls}\n{settings}")).await?;
        // It would otherwise keep connecting to the port after its server is gone.
        cluster.set_paused("secure", true).await?;
        let test: ConnectorTest = cluster.call("POST", "/connectors/secure/test", "{}").await?;
        self.check(test.error.as_deref())
    }

    async fn test_pub(&self, directory: &Path, port: u16) -> Result<()> {
        let url = format!("mqtts://127.0.0.1:{port}/a");
        let ca = file(directory, self.ca, "crt");
        let [cert, key] = ["crt", "key"].map(|extension| file(directory, self.client, extension));
        let output =
            zwerm(&["pub", "-L", &url, "-q", "1", "-n", "--cafile", &ca, "--cert", &cert, "--key", &key])
                .await?;
        self.check((!output.status.success()).then_some(String::from_utf8_lossy(&output.stderr).trim()))
    }

    fn check(&self, error: Option<&str>) -> Result<()> {
        match error {
            Some(error) => ensure!(!self.is_accepted && error.contains("certificate"), "{error}"),
            None => ensure!(self.is_accepted, "the certificate was accepted"),
        }
        Ok(())
    }
}

/// Runs cases with the same server certificate, and returns their failures.
async fn run(cluster: &ConnectorCluster, postgres: &mut Postgres, cases: &[Case]) -> Result<Vec<String>> {
    let directory = cluster.secrets_dir();
    let ca = file(directory, "authority", "crt");
    let [cert, key] = ["crt", "key"].map(|extension| file(directory, cases[0].server, extension));
    let listener = format!("cafile {ca}\ncertfile {cert}\nkeyfile {key}\nrequire_certificate true");
    let broker = Remote::start(|directory, ports| mosquitto(directory, ports, &listener)).await?;
    let bridge =
        format!("type = 'mqtt'\naddress = 'mqtts://{}'\nout = [{{ filter = 'a' }}]", broker.address());

    let mut command = Command::new(python()?);
    let mut https = command
        .args(["-c", HTTPS_SERVER, &cert, &key, &ca])
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut lines = BufReader::new(https.stdout.take().context("no output")?).lines();
    let port = timeout(DEADLINE, lines.next_line()).await??.context("the HTTPS server exited")?;
    let webhook = format!("type = 'webhook'\nfrom = ['a']\nurl = 'https://127.0.0.1:{port}/'");

    postgres.crash()?;
    let (server_cert, server_key) = postgres.certificates.server();
    for (source, target) in [(&cert, server_cert), (&key, server_key), (&ca, postgres.certificates.ca())] {
        fs::write(target, fs::read(source)?)?;
    }
    postgres.run().await?;
    let sink = format!(
        "type = 'postgres'\nfrom = ['a']\nurl = 'postgres://certified@127.0.0.1:{}/postgres'\n\
         table = 'ids'\ncolumns = {{ id = {{ field = 'id' }} }}",
        postgres.port()
    );

    let mut outcomes = Vec::new();
    for case in cases {
        for (client, settings) in [("bridge", &bridge), ("webhook", &webhook), ("PostgreSQL", &sink)] {
            outcomes
                .push(case.test_connector(cluster, settings).await.context(format!("{client} in {case:?}")));
        }
        if case.tls_mode.is_none() {
            outcomes.push(
                case.test_pub(directory, broker.address().port()).await.context(format!("pub in {case:?}")),
            );
        }
    }
    Ok(outcomes.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")).collect())
}

#[tokio::test]
async fn all_clients_accept_and_refuse_the_same_certificates() -> Result<()> {
    let (mut postgres, cluster) = tokio::try_join!(Postgres::start(), ConnectorCluster::start_small())?;
    postgres
        .sql("CREATE TABLE ids (id uuid PRIMARY KEY); GRANT ALL ON ids TO certified; ALTER ROLE certified LOGIN")
        .await?;
    let generated =
        Command::new("sh").args(["-ec", GENERATE]).current_dir(cluster.secrets_dir()).output().await?;
    ensure!(generated.status.success(), "{generated:?}");
    let mut failures = Vec::new();
    for cases in CASES.chunk_by(|one, other| one.server == other.server) {
        failures.extend(run(&cluster, &mut postgres, cases).await?);
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    cluster.finish().await
}
