//! Mount points and revocation lists treat mosquitto's own clients after the import as mosquitto did.

use anyhow::{Context as _, Result, ensure};
use tokio::process::Command;
use zwerm_harness::{MosquittoSub, Signal, send_signal};

use super::setup::Setup;

/// A device on the mounted listener exchanges messages with a back end on the other one. Returns what the device received.
async fn exchange(setup: &Setup) -> Result<[String; 2]> {
    let mut back_end = MosquittoSub::start(setup.address(0), "5", "acme/up/#", 1, &[]).await?;
    let will = ["--will-topic", "up/will", "--will-payload", "x"];
    let mut device = MosquittoSub::start(setup.address(1), "311", "#", 1, &will).await?;
    for (index, topic, expected) in [
        (1, "secret", "denied"),
        (0, "outside", "accepted"),
        (0, "acme/down", "accepted"),
        (1, "up/a", "accepted"),
    ] {
        assert_eq!(setup.publish(index, topic, &[]).await?, expected, "{topic}");
    }
    let received = [device.next().await?, device.next().await?];
    device.kill().await?;
    assert_eq!([back_end.next().await?, back_end.next().await?], ["acme/up/a 0 1 x", "acme/up/will 0 0 x"]);
    Ok(received)
}

#[tokio::test]
async fn a_mount_point_keeps_its_topics_rules_and_sessions() -> Result<()> {
    let conf = "allow_anonymous true\nacl_file @DIR/acl\npersistence true\npersistence_location @DIR/\n\
                listener @PORT0 127.0.0.1\nlistener @PORT1 127.0.0.1\nmount_point acme/\n";
    let setup = Setup::new(&[("mosquitto.conf", conf), ("acl", "topic #\ntopic deny acme/secret\n")])?;
    let session = async |index, id, filter| {
        MosquittoSub::start(setup.address(index), "311", filter, 1, &["-c", "-i", id]).await
    };
    let mut mosquitto = setup.mosquitto(2).await?;
    let expected = ["down 0 1 x", "up/a 0 1 x"];
    let received = exchange(&setup).await.context("with mosquitto")?;
    // mosquitto 2.0.11 leaves the prefix in deliveries (eclipse-mosquitto/mosquitto#2244).
    assert_eq!(received.map(|message| message.replace("acme/", "")), expected);
    session(0, "archive", "+/jobs/#").await?.kill().await?;
    session(1, "pump", "jobs/#").await?.kill().await?;
    setup.publish(0, "acme/jobs/old", &[]).await?;
    send_signal(mosquitto.id().context("mosquitto has exited")?, Signal::TERM)?;
    mosquitto.wait().await?;

    setup.import(&[]).await?;
    let cluster = setup.node().await?;
    assert_eq!(exchange(&setup).await.context("with zwerm")?, expected);
    setup.publish(1, "jobs/new", &[]).await?;
    for (index, id, prefix) in [(0, "archive", "acme/"), (1, "pump", "")] {
        let mut resumed = session(index, id, "unused").await?;
        for job in ["old", "new"] {
            assert_eq!(resumed.next().await?, format!("{prefix}jobs/{job} 0 1 x"));
        }
    }
    cluster.finish().await
}

const MAKE_LISTS: &str = r#"
request() { openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "$1.key" -subj "/CN=$1" "${@:2}"; }
ca() { openssl ca -config ca.cnf -name own -cert ca.pem -keyfile ca.key "$@"; }
request ca -x509 -out ca.pem
for name in server valid revoked; do
    request $name | openssl x509 -req -CA ca.pem -CAkey ca.key -out $name.pem -extfile <(echo subjectAltName=IP:127.0.0.1)
done
ca -revoke revoked.pem
ca -gencrl -out current.crl
ca -gencrl -out expired.crl -crl_lastupdate 20200101000000Z -crl_nextupdate 20200201000000Z
"#;

#[tokio::test]
async fn a_revocation_list_rejects_the_same_certificates() -> Result<()> {
    let tls = "cafile @DIR/ca.pem\ncertfile @DIR/server.pem\nkeyfile @DIR/server.key\nrequire_certificate true\nuse_identity_as_username true";
    let conf = format!(
        "listener @PORT0 127.0.0.1\n{tls}\ncrlfile @DIR/current.crl\nlistener @PORT1 127.0.0.1\n{tls}\ncrlfile @DIR/expired.crl"
    );
    let ca = "[own]\ndatabase = index\ndefault_md = sha256\ndefault_crl_days = 30\n";
    let setup = Setup::new(&[("mosquitto.conf", conf.as_str()), ("ca.cnf", ca), ("index", "")])?;
    let output = Command::new("bash").args(["-ec", MAKE_LISTS]).current_dir(setup.dir()).output().await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    super::clients::on_both(&setup, 2, async || {
        for (index, name, expected) in
            [(0, "valid", "accepted"), (0, "revoked", "rejected"), (1, "valid", "rejected")]
        {
            let flags =
                ["--cafile", "ca.pem", "--cert", &format!("{name}.pem"), "--key", &format!("{name}.key")];
            let found = setup.publish(index, "a", &flags).await?;
            ensure!(found == expected, "{name} was {found} at listener {index}");
        }
        Ok(())
    })
    .await
}
