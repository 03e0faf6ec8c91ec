//! `zwerm import emqx` and `zwerm import rmqtt` from the command line: the result never grants more than its source.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};
use zwerm_harness::zwerm_binary;

const ALLOW_ALL: &str = r#"{ allow = "all" }"#;
const ANONYMOUS: &str = "allow_anonymous = true";
const HEADING: &str = "ACCESS CONTROL: READ THIS FIRST";

/// The output of an import.
#[derive(Debug)]
struct Imported {
    stdout: String,
    config: String,
    policy: String,
    report: String,
}

/// Runs an import in a directory with these files. If some are in `export/`, they are packed into `export.tar.gz`.
fn import(files: &[(&str, &str)], arguments: &[&str]) -> Result<Imported> {
    let dir = tempfile::tempdir()?;
    fs::create_dir(dir.path().join("export"))?;
    for (name, text) in files {
        fs::write(dir.path().join(name), text)?;
    }
    ensure!(
        Command::new("tar").args(["czf", "export.tar.gz", "export"]).current_dir(&dir).status()?.success()
    );
    let mut command = Command::new(zwerm_binary()?);
    let output = command.arg("import").args(arguments).args(["--out", "new"]).current_dir(&dir).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let read = |name: &str| fs::read_to_string(dir.path().join("new").join(name));
    let config = read("zwerm.toml")?;
    let policy = read("policy.toml")?;
    let report = read("report.txt")?;
    Ok(Imported { stdout: String::from_utf8(output.stdout)?, config, policy, report })
}

fn import_export(version: &str, cluster: &str, acl: &str) -> Result<Imported> {
    let meta = format!("edition = ce\nversion = \"{version}\"\n");
    let files = [("export/META.hocon", meta.as_str()), ("export/cluster.hocon", cluster), ("acl.conf", acl)];
    import(&files, &["emqx", "export.tar.gz", "--acl", "acl.conf"])
}

#[test]
fn an_export_that_does_not_show_its_access_control_is_closed() -> Result<()> {
    let per_listener = "authentication = []\nlisteners.tcp.default.authentication = [{mechanism = jwt}]";
    for cluster in ["mqtt.max_inflight = 64", per_listener] {
        let new = import_export("5.8.6", cluster, "{allow, all, all, [\"a/#\"]}.")?;
        ensure!(!new.config.contains(ANONYMOUS) && !new.policy.contains(ALLOW_ALL), "{new:#?}");
        ensure!(new.stdout.starts_with(HEADING) && new.report.lines().nth(2) == Some(HEADING), "{new:#?}");
    }
    Ok(())
}

#[test]
fn a_stock_acl_conf_does_not_override_other_sources() -> Result<()> {
    for source in ["{type = http}, {type = file}", "{type = file, rules = \"{deny, all}.\"}"] {
        let new = import_export("5.8.6", &format!("authorization.sources = [{source}]"), "{allow, all}.")?;
        ensure!(!new.policy.contains(ALLOW_ALL), "{source}: {new:#?}");
    }
    Ok(())
}

#[test]
fn emqx_conf_and_base_hocon_are_imported_without_an_export() -> Result<()> {
    let files = [
        (
            "base.hocon",
            "authorization.no_match = allow\nlisteners.tcp.default.authentication = [{mechanism = jwt}]",
        ),
        ("emqx.conf", "node { name = \"emqx@127.0.0.1\" }\nauthorization.no_match = deny // production"),
        ("acl.conf", "{allow, all, all, [\"a/#\"]}."),
    ];
    let new = import(&files, &["emqx", "emqx.conf", "--complete"])?;
    let open: Vec<_> = new.config.split("[[listener]]").filter(|table| table.contains(ANONYMOUS)).collect();
    ensure!(matches!(open[..], [table] if table.contains("ws:default")), "{new:#?}");
    ensure!(new.policy.contains("a/#") && !new.policy.contains(ALLOW_ALL), "{new:#?}");
    Ok(())
}

#[test]
fn the_stock_rules_of_each_version_are_imported() -> Result<()> {
    let first = r##"{allow, {username, {re, "^dashboard$"}}, subscribe, ["$SYS/#"]}.
                    {allow, {ipaddr, "127.0.0.1"}, all, ["$SYS/#", "#"]}."##;
    for (version, denied, last) in [
        ("5.1.0", r##"{eq, "#"}"##, "all"),
        ("5.8.6", r##"{eq, "#"}, {eq, "+/#"}"##, "all"),
        ("6.2.1", r##"{eq, "#"}, {eq, "+/#"}"##, "{security_profile, legacy}"),
    ] {
        let acl = format!("{first}\n{{deny, all, subscribe, [\"$SYS/#\", {denied}]}}.\n{{allow, {last}}}.\n");
        let new = import_export(version, "authorization.sources = [{type = file}]", &acl)?;
        ensure!(new.policy.ends_with(&format!("{ALLOW_ALL},\n]\n")), "{version}: {new:#?}");
    }
    Ok(())
}

#[test]
fn a_listener_that_is_marked_for_deletion_is_not_imported() -> Result<()> {
    let new = import_export("5.8.6", "listeners.ws.default = marked_for_deletion", "{allow, all}.")?;
    ensure!(new.config.contains("tcp:default") && !new.config.contains("ws:default"), "{new:#?}");
    Ok(())
}

#[test]
fn rmqtt_with_an_authentication_plugin_is_closed() -> Result<()> {
    let main =
        "plugins.default_startups = [\"rmqtt-auth-http\"]\nlistener.tcp.external.addr = \"0.0.0.0:1883\"";
    let new = import(
        &[("rmqtt.toml", main), ("rmqtt-acl.toml", r#"rules = [["allow", "all"]]"#)],
        &["rmqtt", "."],
    )?;
    ensure!(!new.config.contains(ANONYMOUS) && !new.policy.contains(ALLOW_ALL), "{new:#?}");
    ensure!(new.stdout.starts_with(HEADING), "{new:#?}");
    Ok(())
}
