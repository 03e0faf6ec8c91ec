//! The parts of dynamic security that cannot be compared with a packaged mosquitto: version 2.1, and the shape of the policy.

use std::fs;
use std::sync::Arc;

use serde_json::{Value, json};
use zwerm_access::{AclCompiler, Client, ClientAcl, Verdict};
use zwerm_wire::{TopicFilter, TopicName};

use super::{Import, Version, import_from};

const RECEIVE: &str = "publishClientReceive";
const PATTERN: &str = "subscribePattern";

fn try_import(json: &str, version: Option<Version>) -> Result<Import, String> {
    let dir = tempfile::tempdir().unwrap();
    let old = dir.path().join("old");
    fs::create_dir(&old).unwrap();
    let conf = "listener 1883\nplugin mosquitto_dynamic_security.so\nplugin_opt_config_file d.json\n";
    fs::write(old.join("mosquitto.conf"), conf).unwrap();
    fs::write(old.join("d.json"), json).unwrap();
    import_from(dir, version)
}

/// The users `anna` and `ben` have the roles `r0`, `r1` and so on, in this order.
fn import(receives_by_default: bool, roles: &[&[(&str, &str, bool)]], version: Option<Version>) -> Import {
    let acl = |(kind, topic, allow): &(&str, &str, bool)| json!({ "acltype": kind, "topic": topic, "allow": allow });
    let roles = roles.iter().enumerate().map(|(index, acls)| {
        json!({ "rolename": format!("r{index}"), "acls": acls.iter().map(acl).collect::<Value>() })
    });
    let roles: Value = roles.collect();
    let clients = ["anna", "ben"].map(|name| json!({ "username": name, "roles": roles }));
    let file =
        json!({ "defaultACLAccess": { RECEIVE: receives_by_default }, "roles": roles, "clients": clients });
    try_import(&file.to_string(), version).unwrap()
}

fn permit(imported: &Import, user: &str, client_id: &str) -> ClientAcl {
    let client = Client { user: Some(user), client_id, ..Client::default() };
    AclCompiler::new(Arc::new(imported.policy.clone())).compile(&client)
}

fn receives(imported: &Import, user: &str, client_id: &str, topic: &str) -> bool {
    permit(imported, user, client_id).may_receive(&TopicName::new(topic.to_owned()).unwrap())
}

#[test]
fn invalid_json_is_refused_with_its_line() {
    let error = try_import("{\n\"roles\": [,]\n}", None).err().unwrap();
    assert!(error.contains("d.json:2: is not valid JSON"), "{error}");
}

#[test]
fn independent_roles_are_kept_and_dependent_ones_are_combined() {
    let independent = import(true, &[&[(PATTERN, "a/#", true)], &[(PATTERN, "b/#", true)]], None);
    assert_eq!(independent.policy.users["anna"].roles, ["r0", "r1"]);
    let dependent = import(false, &[&[(PATTERN, "a/#", true)], &[(RECEIVE, "+/b", true)]], None);
    assert_eq!(dependent.policy.users["anna"].roles, ["r0+r1"]);
    let readable = ["a/b", "a/c", "c/b"].map(|topic| receives(&dependent, "anna", "c", topic));
    assert_eq!(readable, [true, false, false]);
}

#[test]
fn placeholders_of_version_2_1_are_intersected_with_names() {
    let acls =
        [(PATTERN, "home/%u/#", true), (RECEIVE, "home/anna/door", true), (RECEIVE, "home/+/light", true)];
    let imported = import(false, &[&acls], Some(Version::V2_1));
    let topics = ["home/anna/door", "home/anna/light", "home/ben/door", "home/ben/light"];
    assert_eq!(topics.map(|topic| receives(&imported, "anna", "c", topic)), [true, true, false, false]);
    assert_eq!(topics.map(|topic| receives(&imported, "ben", "c", topic)), [false, false, false, true]);
}

#[test]
fn a_denial_with_a_placeholder_holds_for_a_client_id_with_a_slash_and_for_an_unknown_version() {
    for version in [None, Some(Version::V2_1)] {
        let imported = import(true, &[&[(RECEIVE, "a/%c/key", false), (PATTERN, "a/#", true)]], version);
        assert!(receives(&imported, "anna", "x", "a/y/key"));
        assert!(
            !receives(&imported, "anna", "x", "a/x/key") && !receives(&imported, "anna", "x/y", "a/x/y/key")
        );
    }
}

#[test]
fn commands_to_the_plugin_are_readable_by_nobody() {
    let imported =
        import(true, &[&[(PATTERN, "$CONTROL/#", true), (PATTERN, "#", true)]], Some(Version::V2_0));
    assert!(receives(&imported, "anna", "c", "$SYS/a"));
    assert!(!receives(&imported, "anna", "c", "$CONTROL/dynamic-security/v1"));
}

#[test]
fn a_permission_for_a_shared_subscription_applies_to_its_filter() {
    let imported = import(true, &[&[(PATTERN, "$share/workers/jobs/#", true)]], Some(Version::V2_0));
    let filter = TopicFilter::new("$share/workers/jobs/#".to_owned()).unwrap();
    assert_eq!(permit(&imported, "anna", "c").subscription(&filter), Verdict::Allowed);
}

#[test]
fn ambiguous_definitions_deny() {
    let allow = json!({ "acltype": PATTERN, "topic": "#", "allow": true });
    let file = json!({
        "defaultACLAccess": { RECEIVE: true },
        "roles": [{ "rolename": "r", "acls": [] }, { "rolename": "r", "acls": [allow] }],
        "clients": [
            { "username": "anna", "roles": [{ "rolename": "r" }] },
            { "username": "twice" }, { "username": "twice" },
            { "username": "star", "clientid": "a*" },
            { "username": "capital", "Disabled": true },
        ],
    });
    let imported = try_import(&file.to_string(), None).unwrap();
    assert!(!receives(&imported, "anna", "c", "a"));
    assert!(["twice", "star", "capital"].iter().all(|name| imported.policy.users[*name].disabled));
}

#[test]
fn a_fleet_with_one_role_for_each_device_fits() {
    let names: Vec<_> = (0..1_100).map(|number| format!("pump-{number}")).collect();
    let role = |name: &String| {
        let acl = json!({ "acltype": PATTERN, "topic": format!("pumps/{name}/#"), "allow": true });
        json!({ "rolename": name, "acls": [acl] })
    };
    let client =
        |name: &String| json!({ "username": name, "roles": [{ "rolename": name }, { "rolename": "typo" }] });
    let roles: Value = names.iter().map(role).collect();
    let clients: Value = names.iter().map(client).collect();
    let file = json!({ "defaultACLAccess": { RECEIVE: true }, "roles": roles, "clients": clients });
    let imported = try_import(&file.to_string(), None).unwrap();
    assert_eq!(imported.policy.roles.len(), 3);
    assert!(receives(&imported, "pump-7", "c", "pumps/pump-7/on"));
    assert!(!receives(&imported, "pump-7", "c", "pumps/pump-8/on"));
    assert!(imported.report.contains("role \"typo\"\n    The file refers"), "{}", imported.report);
}
