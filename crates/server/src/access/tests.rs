//! Tests of access control API requests against handwritten policies.

use std::sync::Arc;

use serde_json::{Value, from_value, json};
use zwerm_access::{File, Policy};
use zwerm_admin::ControlError;
use zwerm_api_types::{AclTestRequest, AclTestResponse, PolicyChange, Verdict};

use super::{Plan, acl_test, policy, show};

const TEXT: &str = r##"
version = 1
[role.plant]
rules = [
  { deny = "all", topic = "home/safe/#" },
  { allow = "all", topics = ["home/#", "status/%c"] },
  { allow = "subscribe", topic = "$SYS/#", from = ["10.0.0.0/8"], listener = "inner" },
]
[role.everyone]
rules = [{ allow = "all", topic = "devices/%u/#" }]
[user.anna]
roles = ["plant"]
credentials = ["SCRAM-SHA-256$15000:c2FsdA==$a:b"]
client_ids = ["anna-*"]
[user.ben]
disabled = true
"##;

const DISCONNECTED: &str = "clients that logged in with the old password are disconnected";

const HASH: &str = "$2b$05$abcdefghijklmnopqrstuuHNbAKRhpaujgo33bRWs.NLUTJO3lOy2";

const NOW_MS: u64 = 1_700_000_000_000;

fn sample_policy() -> Policy {
    Policy::read(&[File { name: "policy.toml", text: TEXT }], &Policy::default()).unwrap().policy
}

/// Returns the policy after the changes, and their description.
fn changed(old: &Policy, changes: Value) -> Result<(Policy, Vec<String>), ControlError> {
    let changes: Vec<PolicyChange> = from_value(changes).unwrap();
    let Plan { changed, warnings, changes } = Plan::new(old, &changes, NOW_MS, &["inner".to_owned()])?;
    let lines = changed.iter().flat_map(|difference| {
        let head = format!("{}: {:?}", difference.subject(), difference.is);
        std::iter::once(head).chain(difference.details.clone())
    });
    let descriptions = lines.chain(warnings).collect();
    Ok((old.with(changes, zwerm_access::Origin::Api).unwrap(), descriptions))
}

fn descriptions(old: &Policy, changes: Value) -> Vec<String> {
    changed(old, changes).unwrap().1
}

fn refusal(old: &Policy, changes: Value) -> String {
    changed(old, changes).unwrap_err().to_string()
}

#[test]
fn users_are_added_changed_and_removed() {
    let old = sample_policy();
    let add = |user: Value| json!([{ "add_user": user }]);
    let eve = json!({ "name": "eve", "roles": ["plant"], "credentials": [HASH] });
    assert_eq!(descriptions(&old, add(eve)), ["user eve: New", "roles: plant", "a new password"]);
    let change = |user: Value| json!([{ "change_user": user }]);
    let (new, summary) = changed(&old, change(json!({ "name": "anna", "roles": [] }))).unwrap();
    assert_eq!(summary, ["user anna: Changed", "roles: none"]);
    let anna = &new.users["anna"];
    let before = &old.users["anna"];
    assert_eq!((&anna.credentials, &anna.client_ids), (&before.credentials, &before.client_ids));
    assert_eq!(changed(&old, change(json!({ "name": "anna", "disabled": false }))).unwrap().0, old);
    let (new, summary) = changed(&old, json!([{ "remove_user": { "name": "anna" } }])).unwrap();
    assert!(summary == ["user anna: Deleted"] && !new.users.contains_key("anna"), "{summary:?}");

    for (changes, why) in [
        (add(json!({ "name": "anna" })), "user \"anna\" already exists"),
        (add(json!({ "name": "eve", "roles": ["plnat"] })), "unknown role \"plnat\""),
        (add(json!({ "name": "eve", "credentials": ["secret"] })), "never the password itself"),
        (add(json!({ "name": "e\nve" })), "control characters"),
        (add(json!({ "name": "eve", "client_ids": [""] })), "invalid client ID \"\": must be 1 to 256 bytes"),
        (change(json!({ "name": "eve" })), "there is no user \"eve\""),
        (json!([{ "remove_user": { "name": "eve" } }]), "there is no user \"eve\""),
    ] {
        let reason = refusal(&old, changes);
        assert!(reason.contains(why) && !reason.contains("secret"), "{reason}");
    }
}

#[test]
fn deleting_the_last_user_keeps_names_verified() {
    let remove = json!([{ "remove_user": { "name": "anna" } }, { "remove_user": { "name": "ben" } }]);
    let (new, descriptions) = changed(&sample_policy(), remove).unwrap();
    assert!(
        !new.admits_unverified_names() && descriptions[1] == "unverified_names = refuse",
        "{descriptions:?}"
    );
    let shown = policy(&show::rights(&new, 7)).unwrap();
    assert!(shown.to_toml().contains("unverified_names = \"refuse\""));
}

#[test]
fn new_input_without_effect_is_rejected_and_stored_input_stays_usable() {
    let apply = |text: &str| json!([{ "apply": { "files": [{ "name": "p", "text": format!("version = 1\n{text}") }] } }]);
    let ban = |on: Value| json!([{ "add_ban": { "on": on } }]);
    let foreign = "role.old.rules = [{ deny = 'all', topic = 'a/${clientid}' }, { allow = 'all' }]";
    for (changes, why) in [
        (apply("user.eve.credentials = 'secret'"), "user eve: credentials are password hashes"),
        (apply("user.eve.credentials = '$ecret-secret'"), "user eve: credentials are password hashes"),
        (apply("user.eve.client_ids = '%u-*'"), "placeholders work only in topics"),
        (apply(foreign), "role old, rule 1: \"a/${clientid}\" has an unsupported placeholder: write %c"),
        (ban(json!({ "client_id": "pump-*" })), "bans do not support wildcards"),
        (ban(json!({ "user": "*" })), "bans do not support wildcards"),
        (json!([{ "add_ban": { "on": { "user": "eve" }, "for_s": 0 } }]), "at least 1"),
    ] {
        let reason = refusal(&sample_policy(), changes);
        assert!(reason.contains(why) && !reason.contains("secret"), "{reason}");
    }

    let text = format!("version = 1\n{foreign}\nuser.eve.credentials = 'secret'");
    let stored = Policy::read(&[File { name: "", text: &text }], &sample_policy()).unwrap().policy;
    descriptions(&stored, json!([{ "drop_rule": { "role": "old", "number": 2 } }]));
    descriptions(&stored, json!([{ "change_user": { "name": "eve", "disabled": true } }]));

    let (banned, lines) = changed(&stored, ban(json!({ "client_id": r"pump-\*" }))).unwrap();
    assert_eq!(lines[0], "ban on client id pump-*: New");
    for name in ["pump-*", r"pump-\*"] {
        assert_eq!(changed(&banned, json!([{ "remove_ban": { "client_id": name } }])).unwrap().0, stored);
    }
}

#[test]
fn suspicious_input_is_accepted_with_a_warning() {
    let rule = |rule: Value| json!([{ "add_rule": { "role": "office", "rule": rule } }]);
    for (old, changes, warning) in [
        (
            sample_policy(),
            rule(json!({ "deny": "all", "topic": "secret/*" })),
            "* is not a wildcard in topics",
        ),
        (sample_policy(), rule(json!({ "deny": "all", "listener": "outer" })), "no listener named \"outer\""),
        (
            sample_policy(),
            json!([{ "add_user": { "name": "eve", "credentials": [HASH, HASH] } }]),
            "one password",
        ),
        (
            Policy::default(),
            rule(json!({ "allow": "all", "topic": "a" })),
            "everyone still allows everything",
        ),
    ] {
        let lines = descriptions(&old, changes);
        assert!(lines.last().unwrap().contains(warning), "{lines:?}");
    }
    assert_eq!(descriptions(&sample_policy(), rule(json!({ "deny": "all", "listener": "in*" }))).len(), 2);
}

#[test]
fn rules_are_added_and_dropped_at_the_given_position() {
    let old = sample_policy();
    let rule = |role: &str, rule: Value, first: bool| json!([{ "add_rule": { "role": role, "rule": rule, "first": first } }]);
    let allow = json!({ "allow": "subscribe", "topics": ["home/#"] });
    assert_eq!(
        descriptions(&old, rule("office", allow.clone(), false)),
        ["role office: New", "+ rule 1: allow subscribe home/#"]
    );
    assert_eq!(
        descriptions(&old, rule("everyone", allow.clone(), true))[1],
        "+ rule 1: allow subscribe home/#"
    );
    let late = descriptions(&old, rule("plant", json!({ "deny": "all", "topic": "home/safe/door" }), false));
    assert!(late[1].starts_with("+ rule 4") && late[2].contains("rule 4 is unreachable"), "{late:?}");
    let repeated = rule("plant", json!({ "deny": "all", "topic": "home/safe/#" }), false);
    assert_eq!(descriptions(&old, repeated)[1], "+ rule 4: deny all home/safe/#");
    let drop = |number| json!([{ "drop_rule": { "role": "plant", "number": number } }]);
    assert_eq!(descriptions(&old, drop(1)), ["role plant: Changed", "- rule 1: deny all home/safe/#"]);

    for (changes, why) in [
        (drop(0), "role plant has no rule 0; it has 3"),
        (drop(4), "role plant has no rule 4; it has 3"),
        (json!([{ "drop_rule": { "role": "x", "number": 1 } }]), "there is no role \"x\""),
        (rule("plant", json!({ "allow": "read" }), false), "invalid rule: unknown variant `read`"),
        (rule("plant", json!({ "allow": "all", "topic": "a/#/b" }), false), "invalid rule: \"a/#/b\""),
        (rule("pl\u{1b}ant", allow, false), "control characters"),
        (json!([{ "remove_role": { "name": "plant" } }]), "1 user has role plant (for example \"anna\")"),
        (json!([{ "remove_role": { "name": "everyone" } }]), "cannot remove the built-in role"),
    ] {
        let reason = refusal(&old, changes);
        assert!(reason.contains(why), "{reason}");
    }
    let both = json!([{ "remove_user": { "name": "anna" } }, { "remove_role": { "name": "plant" } }]);
    assert_eq!(descriptions(&old, both), ["user anna: Deleted", "role plant: Deleted"]);
}

#[test]
fn applying_a_shown_policy_changes_nothing() {
    let old = sample_policy();
    let shown = show::rights(&old, 7);
    assert!(!serde_json::to_string(&shown).unwrap().contains("SCRAM"));
    let text = policy(&shown).unwrap().to_toml();
    let apply = |text: &str, prune| json!([{ "apply": { "files": [{ "name": "policy.toml", "text": text }], "prune": prune } }]);
    assert_eq!(changed(&old, apply(&text, true)).unwrap(), (old.clone(), Vec::new()));

    let less = "version = 1\n[settings]\nclient_ids = \"free\"\n[user.anna]\ncredentials = []";
    let settings = ["the settings: Changed", "client_ids = free"];
    let anna = ["user anna: Changed", "roles: none", "client IDs: any", "no password", DISCONNECTED];
    assert_eq!(descriptions(&old, apply(less, false)), [&settings[..], &anna].concat());
    let (new, summary) = changed(&old, apply(less, true)).unwrap();
    assert_eq!(summary, [&settings[..], &anna, &["user ben: Deleted", "role plant: Deleted"]].concat());
    assert_eq!(new.roles["everyone"], old.roles["everyone"]);
    let wrong = refusal(&old, apply("version = 1\n[user.anna]\nroles = [\"x\"]", false));
    assert!(wrong.starts_with("policy.toml, line 2, user anna: unknown role \"x\""), "{wrong}");
}

fn with_tenant() -> Policy {
    let limits = json!({ "max_connections": 2, "max_packet_size": "1KiB" });
    let set = json!({ "set_role": { "name": "tenant", "mount_point": "t/%u/", "limits": limits } });
    let add = json!({ "add_rule": { "role": "tenant", "rule": { "allow": "all", "topic": "t/%u/#" } } });
    changed(&sample_policy(), json!([set, add])).unwrap().0
}

#[test]
fn role_settings_are_changed_one_by_one() {
    let old = with_tenant();
    let set = |key: &str, value: Value| json!([{ "set_role": { "name": "tenant", key: value } }]);
    assert_eq!(
        descriptions(&old, set("limits", json!({ "max_connections": "none", "max_session_expiry": 60 })))
            [1..],
        [
            "- max_connections = 2",
            "+ max_session_expiry = \"1m\"",
            "limits apply from a client's next connection"
        ]
    );
    for (changes, last_line) in [
        (set("mount_point", json!("none")), "are disconnected"),
        (set("mount_point", json!("other/")), "rule 1: \"t/%u/#\" appears to be outside the mount point"),
        (set("limits", json!({ "max_connections": 0 })), "a limit of zero"),
        (json!([{ "remove_role": { "name": "tenant" } }]), "lose its mount point"),
    ] {
        let lines = descriptions(&old, changes);
        assert!(lines.last().unwrap().contains(last_line), "{lines:?}");
    }
    assert!(refusal(&old, set("mount_point", json!("t/${username}/"))).contains("placeholder"));
    assert!(refusal(&old, set("limits", json!({ "max_moons": 1 }))).contains("unknown limit"));
}

#[test]
fn a_caller_that_knows_only_rules_keeps_role_settings() {
    let old = with_tenant();
    let apply = |text: &str| json!([{ "apply": { "files": [{ "name": "p", "text": text }] } }]);
    let shown = policy(&show::rights(&old, 7)).unwrap();
    assert_eq!(shown.roles, old.roles);
    assert_eq!(changed(&old, apply(&shown.to_toml())).unwrap(), (old.clone(), Vec::new()));

    let (dropped, _) = changed(&old, json!([{ "drop_rule": { "role": "tenant", "number": 1 } }])).unwrap();
    let role = &dropped.roles["tenant"];
    assert!(role.mount_point.is_some() && role.limits.max_packet_size == Some(1_024));
    let (applied, lines) = changed(&old, apply("version = 1\nrole.tenant.rules = []")).unwrap();
    assert_eq!(applied, dropped);
    assert!(lines[2].contains("keeps its mount point") && lines[3].contains("keeps its limits"), "{lines:?}");

    let explicit = apply("version = 1\nrole.tenant = { mount_point = 'none', limits = {} }");
    assert!(!changed(&old, explicit).unwrap().0.roles["tenant"].is_confining());
}

#[test]
fn entries_from_the_policy_file_are_read_only() {
    let all = sample_policy().changes_to(&Policy::default(), false);
    let of_file = Policy::default().changes_to(&sample_policy(), false).into_iter().chain(all);
    let old = Policy::default().with(of_file.take(4), zwerm_access::Origin::File).unwrap();
    assert!(old.roles["plant"].from_file);
    let first = json!({ "role": "plant", "number": 1 });
    assert!(
        refusal(&old, json!([{ "drop_rule": first }])).contains("role plant is managed by auth.policy_file")
    );
    let nothing = json!([{ "apply": { "files": [{ "name": "", "text": "version = 1" }], "prune": true } }]);
    assert_eq!(changed(&old, nothing).unwrap().0, old, "pruning keeps entries from the policy file");
}

fn ask(request: Value) -> AclTestResponse {
    let request: AclTestRequest = from_value(request).unwrap();
    acl_test::answer(&Arc::new(sample_policy()), &request).unwrap()
}

#[test]
fn acl_test_is_definite_only_with_all_relevant_inputs() {
    use Verdict::{Allowed, Depends, Refused};
    for (fields, verdict, reason) in [
        (json!({ "topic": "home/safe/door" }), Refused, "role plant, rule 1: deny all home/safe/#"),
        (json!({ "topic": "home/hall" }), Allowed, "role plant, rule 2: allow all home/#, status/%c"),
        (json!({ "topic": "elsewhere" }), Refused, "no rule allows it"),
        (json!({ "topic": "status/anna-1" }), Depends, "depends on unspecified inputs: client_id"),
        (json!({ "topic": "status/anna-1", "client_id": "anna-1" }), Allowed, "role plant, rule 2"),
        (json!({ "topic": "status/anna-1", "client_id": "anna-2" }), Refused, "no rule allows it"),
        (json!({ "topic": "home/hall", "client_id": "pump" }), Refused, "may not connect with the client ID"),
        (json!({ "topic": "home/hall", "user": "ben" }), Refused, "user ben is disabled"),
        (json!({ "topic": "devices/eve/x", "user": "eve" }), Allowed, "role everyone, rule 1"),
        (json!({ "topic": "devices/eve/x", "user": null }), Refused, "no rule allows it"),
        (json!({ "topic": "$SYS/x" }), Refused, "$SYS"),
    ] {
        let mut question = json!({ "action": "publish", "user": "anna" });
        question.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        let answer = ask(question);
        assert!(answer.verdict == verdict && answer.reason.contains(reason), "{fields}: {answer:?}");
    }
    let system = |more: Value| {
        let mut question = json!({ "action": "subscribe", "topic": "$SYS/#", "user": "anna" });
        question.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        ask(question)
    };
    assert_eq!(system(json!({})).reason, "depends on unspecified inputs: from, listener");
    assert_eq!(system(json!({ "from": "10.0.0.7" })).reason, "depends on unspecified inputs: listener");
    assert_eq!(system(json!({ "from": "10.0.0.7", "listener": "inner" })).verdict, Allowed);
    assert_eq!(system(json!({ "from": "192.0.2.7" })).verdict, Refused, "denied on every listener");
    assert_eq!(system(json!({ "listener": "outer" })).verdict, Refused, "denied from every address");
}

#[test]
fn conditional_deny_depends_on_missing_inputs() {
    let text = r##"
    version = 1
    [role.everyone]
    rules = [{ deny = "all", topic = "a/%c", client_id = "x-*" }, { deny = "all", from = "10.0.0.1" }, { allow = "all" }]
    "##;
    let policy = Arc::new(Policy::read(&[File { name: "", text }], &Policy::default()).unwrap().policy);
    let ask_with = |more: Value| {
        let mut question = json!({ "action": "publish", "topic": "a/x-1" });
        question.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        acl_test::answer(&policy, &from_value(question).unwrap()).unwrap()
    };
    assert_eq!(ask_with(json!({})).reason, "depends on unspecified inputs: from, client_id");
    assert_eq!(ask_with(json!({ "client_id": "x-1" })).verdict, Verdict::Refused);
    assert_eq!(ask_with(json!({ "from": "10.0.0.1" })).verdict, Verdict::Refused);
    assert_eq!(ask_with(json!({ "from": "10.0.0.2", "client_id": "x-2" })).verdict, Verdict::Allowed);
    let no_topic = from_value(json!({ "action": "publish", "topic": "a/#" })).unwrap();
    assert!(matches!(acl_test::answer(&policy, &no_topic), Err(ControlError::Invalid(_))));
}

#[test]
fn bans_are_added_and_removed() {
    let old = sample_policy();
    let add = |on: Value| json!([{ "add_ban": { "on": on, "for_s": 3600, "reason": "floods" } }]);
    let (new, descriptions) = changed(&old, add(json!({ "address": "10.0.0.7/24" }))).unwrap();
    let lines = ["ban on address 10.0.0.0/24: New", "until 2023-11-14T23:13:20Z", "reason: floods"];
    assert_eq!(descriptions, lines);
    let shown = show::rights(&new, 7).bans;
    let row =
        json!([{ "on": { "address": "10.0.0.0/24" }, "until_ms": NOW_MS + 3_600_000, "reason": "floods" }]);
    assert_eq!(serde_json::to_value(&shown).unwrap(), row);
    let ask = |from: &str| {
        let question = json!({ "action": "publish", "topic": "devices/eve/1", "user": "eve", "from": from });
        acl_test::answer(&Arc::new(new.clone()), &from_value(question).unwrap()).unwrap()
    };
    assert_eq!((ask("10.0.0.9").verdict, ask("10.0.1.9").verdict), (Verdict::Refused, Verdict::Allowed));
    assert_eq!(ask("10.0.0.9").reason, "address 10.0.0.0/24 is banned");
    let text = json!([{ "apply": { "files": [{ "name": "p", "text": "version = 1" }], "prune": true } }]);
    assert_eq!(changed(&new, text).unwrap().0.bans, new.bans, "applying a policy file keeps the bans");
    let remove = |on: Value| json!([{ "remove_ban": on }]);
    let for_ever = changed(&old, json!([{ "add_ban": { "on": { "user": "eve" } } }])).unwrap();
    assert_eq!(for_ever.1, ["ban on user eve: New", "until it is removed"]);
    assert_eq!(changed(&for_ever.0, remove(json!({ "user": "eve" }))).unwrap().0, old);
    for (changes, why) in [
        (remove(json!({ "client_id": "eve" })), "there is no ban on client id eve"),
        (
            add(json!({ "address": "10.0.0" })),
            "invalid address \"10.0.0\": expected an IP address or a range",
        ),
        (add(json!({ "client_id": "" })), "invalid name \"\""),
    ] {
        let reason = refusal(&old, changes);
        assert!(reason.contains(why), "{reason}");
    }
}
