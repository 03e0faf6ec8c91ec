//! The conditions in `where`.

use bytes::Bytes;
use proptest::prelude::*;
use serde_json::{Value, json};
use zwerm_connector::{Condition, Message, Metadata, NotJson};

use crate::samples::{message, metadata};

fn condition(entry: Value) -> Condition {
    serde_json::from_value(entry).unwrap()
}

#[test]
fn tests_apply_to_the_payload_and_to_fields() {
    let message =
        message(r#"{"n": 80, "s": "80", "null": null, "a/b": [1.0, {"c": 2}], "big": 9007199254740993}"#);
    let table = [
        (json!({"pointer": "/n", "equals": 80.0}), true),
        (json!({"pointer": "/n", "not_equals": 80.0}), false),
        (json!({"pointer": "/n", "greater_than": 80}), false),
        (json!({"pointer": "/n", "greater_than": 79.5}), true),
        (json!({"pointer": "/n", "less_than": 81}), true),
        (json!({"pointer": "/n", "starts_with": "8"}), false),
        (json!({"pointer": "/s", "starts_with": "8"}), true),
        (json!({"pointer": "/s", "equals": 80}), false),
        (json!({"pointer": "/s", "greater_than": 1}), false),
        (json!({"pointer": "/null", "exists": true}), true),
        (json!({"pointer": "/none", "exists": false}), true),
        (json!({"pointer": "/none", "not_equals": 1}), false),
        (json!({"pointer": "/a~1b/1/c", "equals": 2}), true),
        (json!({"pointer": "/a~1b", "equals": [1, {"c": 2.0}]}), true),
        (json!({"pointer": "/a~1b", "equals": [1]}), false),
        (json!({"pointer": "/a~1b/1", "equals": {"c": 2, "d": 3}}), false),
        (json!({"pointer": "/big", "greater_than": 9_007_199_254_740_992_u64}), true),
        (json!({"field": "topic", "starts_with": "plant/"}), true),
        (json!({"field": "client", "equals": "pump-7"}), true),
        (json!({"field": "user", "not_equals": "anna"}), false),
    ];
    for (entry, expected) in table {
        assert_eq!(condition(entry.clone()).matches(&message), Ok(expected), "{entry}");
    }
}

#[test]
fn payloads_that_are_almost_json_are_read() {
    let is_alarm = condition(json!({"pointer": "/value", "greater_than": 80}));
    for (payload, expected) in [
        ("\u{feff}{\"value\":90}", true),
        ("{\"value\":90}\0", true),
        (r#"{"value":90,"other":nan,"huge":1e400,"half":"\ud83d"}"#, true),
        (r#"{"value":inf}"#, true),
        (r#"{"value":-inf}"#, false),
        (r#"{"value":nan}"#, false),
    ] {
        assert_eq!(is_alarm.matches(&message(payload)), Ok(expected), "{payload}");
    }
}

#[test]
fn only_a_pointer_needs_json_and_an_anonymous_client_has_no_user() {
    let message = Message::new(Metadata { user: None, ..metadata() }, Bytes::from_static(b"on"));
    assert_eq!(condition(json!({"pointer": "", "exists": false})).matches(&message), Err(NotJson));
    assert_eq!(condition(json!({"field": "user", "exists": false})).matches(&message), Ok(true));
    assert_eq!(condition(json!({"field": "user", "equals": ""})).matches(&message), Ok(false));
}

#[test]
fn ambiguous_and_impossible_conditions_are_rejected() {
    let table = [
        (json!({"equals": 1}), "either pointer or field"),
        (json!({"pointer": "/a", "field": "user", "equals": 1}), "either pointer or field"),
        (json!({"pointer": "/a"}), "exactly one of"),
        (json!({"pointer": "/a", "greater_than": 1, "less_than": 5}), "exactly one of"),
        (json!({"pointer": "a", "equals": 1}), "JSON pointer"),
        (json!({"pointer": "/a~2", "equals": 1}), "JSON pointer"),
        (json!({"field": "client", "equals": 7}), "a field is text"),
        (json!({"field": "topic", "less_than": 7}), "a field is text"),
    ];
    for (entry, expected) in table {
        let error = serde_json::from_value::<Condition>(entry.clone()).unwrap_err().to_string();
        assert!(error.contains(expected), "{entry}: {error}");
    }
}

proptest! {
    #[test]
    fn whole_numbers_are_compared_exactly(value: i64, distance in -2..=2_i64) {
        let limit = value.saturating_add(distance);
        let holds = |test: &str| condition(json!({"pointer": "", test: limit})).matches(&message(value.to_string())).unwrap();
        let found = ["less_than", "equals", "not_equals", "greater_than"].map(holds);
        prop_assert_eq!(found, [value < limit, value == limit, value != limit, value > limit]);
    }
}
