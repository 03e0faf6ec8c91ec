//! The warning about a certificate in `client_ca` that cannot vouch for clients.

use std::fs;

use anyhow::{Result, ensure};
use rcgen::{CertificateParams, DnType, IsCa, KeyPair};
use zwerm_harness::cli::zwerm;
use zwerm_harness::{Certificates, Cluster};

const WARNING: &str = "\"CN=plant\" is not a CA";

#[tokio::test]
async fn a_certificate_that_is_not_a_ca_is_reported() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let certificates = Certificates::generate(dir.path())?;
    let (cert, key) = certificates.server();
    let files = [("cert", cert), ("key", key), ("client_ca", certificates.ca())];
    let files = files.map(|(name, file)| format!("listener.{name}={}", file.display()));
    let settings: Vec<_> = files.iter().map(String::as_str).chain(["listener.kind=mqtts"]).collect();
    let flags = settings.iter().flat_map(|setting| ["--set", *setting]);
    let arguments: Vec<_> = ["serve", "--check"].into_iter().chain(flags).collect();
    let checked = zwerm(&arguments).await?;
    ensure!(
        checked.status.success() && !String::from_utf8_lossy(&checked.stderr).contains("not a CA"),
        "{checked:?}"
    );

    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "plant");
    params.is_ca = IsCa::ExplicitNoCa;
    let other = params.self_signed(&KeyPair::generate()?)?.pem();
    fs::write(certificates.ca(), fs::read_to_string(certificates.ca())? + &other)?;
    let checked = zwerm(&arguments).await?;
    ensure!(
        checked.status.success() && String::from_utf8_lossy(&checked.stderr).contains(WARNING),
        "{checked:?}"
    );
    let cluster = Cluster::start_with(1, &settings).await?;
    cluster.node(1).wait_for_log(&["client_ca", "CN=plant", "is not a CA"]).await?;
    cluster.finish().await
}
