//! Settings that are rejected, and what is derived from valid ones.

use serde_json::{Value, json};
use zwerm_connector::{Context, Secrets};

use super::fixture::parse;
use crate::credentials::{Credentials, Password};

#[test]
fn invalid_settings_name_their_path_and_remedy() {
    let both = json!([{ "filter": "a/#" }]);
    let cases = [
        (json!({ "out": [] }), "out", "needs out or in"),
        (json!({ "from": ["a"] }), "from", "with out"),
        (json!({ "address": "host:1883" }), "address[0]", "expected a URL"),
        (json!({ "address": ["mqtt://a", "mqtt://me:hunter2@b"] }), "address[1]", "password_file"),
        (json!({ "alpn": "mqtt" }), "address", "need TLS"),
        (json!({ "password_file": "secret" }), "password_file", "set user"),
        (json!({ "out": [{ "filter": "#", "remote": "site" }] }), "out[0].filter", "end the prefix with /"),
        (json!({ "out": [{ "filter": "a", "local": "+/" }] }), "out[0].local", "wildcard"),
        (json!({ "out": [{ "filter": "", "local": "a" }] }), "out[0].remote", "set both"),
        (json!({ "out": [{ "filter": "a", "qos": 3 }] }), "out[0].qos", "0, 1 or 2"),
        (
            json!({ "out": [{ "filter": "a", "remote_topic": "+/{topic}" }] }),
            "out[0].remote_topic",
            "invalid topic",
        ),
        (json!({ "in": both, "workers": 2 }), "workers", "one worker"),
        (
            json!({ "in": both, "protocol": "3.1.1", "bridge_bit": false }),
            "in[0]",
            "\"a/#\" overlaps \"a/+\"",
        ),
        (
            json!({ "in": [{ "filter": "1/2/3/4/5/6/7/8/9" }], "profile": "aws" }),
            "in[0]",
            "max_topic_levels is 8",
        ),
        (json!({ "profile": "aws", "keep_alive_s": 1_201 }), "keep_alive_s", "1200"),
        (json!({ "profile": "ibm-mq", "client_id": "x".repeat(22), "workers": 2 }), "client_id", "24 bytes"),
        (json!({ "profile": "ibm-mq", "client_id": "site-4" }), "client_id", "._/%"),
        (json!({ "profile": "ibm-mq", "client_id": "süd" }), "client_id", "ASCII"),
        (json!({ "profile": "ibm-mq", "state_topic": "x".repeat(10_241) }), "state_topic", "10240"),
        (json!({ "profile": "azure-iot-hub" }), "client_id", "Azure device"),
        (json!({ "profile": "azure-iot-hub", "client_id": "d" }), "out[0]", "devices/d/messages/events/"),
        (json!({ "profile": "azure-iot-hub", "client_id": "d", "workers": 2 }), "workers", "one connection"),
        (json!({ "lazy": { "messages": 1_001 } }), "lazy.messages", "1000"),
    ];
    for (mut settings, path, hint) in cases {
        settings.as_object_mut().unwrap().entry("out").or_insert(json!([{ "filter": "a/+" }]));
        let invalid = parse(&settings).unwrap_err();
        assert_eq!(invalid.path, path, "{invalid}");
        assert!(invalid.problem.contains(hint) && !invalid.problem.contains("hunter2"), "{invalid}");
    }
}

#[test]
fn ibm_mq_accepts_the_characters_of_a_queue_manager_name() {
    parse(&json!({ "profile": "ibm-mq", "client_id": "Site_4.a/b%", "out": [{ "filter": "a" }] })).unwrap();
}

#[test]
fn a_remote_topic_with_the_prefix_of_a_subscription_cannot_loop() {
    let out = json!([{ "filter": "a", "remote_topic": "$exclusive/{topic}" }, { "filter": "b", "remote_topic": "$share/g/b" }]);
    parse(&json!({ "out": out, "in": [{ "filter": "#" }], "protocol": "3.1.1", "bridge_bit": false }))
        .unwrap();
}

#[test]
fn covered_filters_are_not_subscribed_to() {
    let out: Value =
        ["a/b", "c", "a/#", "a/+/d"].map(|filter| json!({ "filter": filter, "local": "x/" })).into();
    let filters = parse(&json!({ "out": out })).unwrap().filters();
    assert_eq!(filters.iter().map(|filter| filter.0.as_str()).collect::<Vec<_>>(), ["x/c", "x/a/#"]);
}

#[test]
fn workers_have_distinct_client_ids() {
    let secrets = Secrets::new("unused".as_ref());
    let mut context = Context { name: "site".to_owned(), worker: 0, cluster_id: "here".to_owned(), secrets };
    for client_id in [None, Some("site".to_owned())] {
        let credentials = Credentials { client_id, user: None, password: Password::None, is_iot_hub: false };
        let ids = [0, 1, 0].map(|worker| {
            context.worker = worker;
            credentials.client_id(&context)
        });
        assert!(ids[0] != ids[1] && ids[0] == ids[2], "{ids:?}");
    }
}

#[test]
fn two_bridges_loop_only_if_their_broker_and_both_patterns_meet() {
    let sender = parse(&json!({ "out": [{ "filter": "plant/#" }] })).unwrap().endpoint;
    for (receiver, expected) in [
        (json!({ "in": [{ "filter": "+/temp" }] }), true),
        (json!({ "in": [{ "filter": "#", "local": "copy/" }] }), false),
        (json!({ "in": [{ "filter": "#", "remote": "commands/" }] }), false),
        (json!({ "in": [{ "filter": "#" }], "address": "mqtt://127.0.0.1:2" }), false),
    ] {
        assert_eq!(sender.loops_through(&*parse(&receiver).unwrap().endpoint), expected, "{receiver}");
    }
}
