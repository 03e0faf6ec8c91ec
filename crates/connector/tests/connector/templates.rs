//! Parsing and rendering templates.

use bytes::Bytes;
use percent_encoding::percent_decode_str;
use proptest::prelude::*;
use serde_json::{Value, json};
use zwerm_connector::{Escape, Message, Metadata, Template};

use crate::samples::{message, metadata};

fn template(text: &str) -> Template {
    text.to_owned().try_into().unwrap()
}

#[test]
fn placeholders_are_filled_in() {
    let message = message(r#"{"s":"a\"{id}","n":1.5,"o":{"k":[null]}}"#);
    let table = [
        ("{topic[1]}-{topic[3]}", "plant-temp"),
        ("{topic:url}", "plant%2Fpress%204%2Ftemp"),
        ("{client} {user} {time}", "pump-7 anna 2023-11-14T22:13:20.050Z"),
        ("{id}", "00000000-0000-0000-0000-000000000007"),
        ("{payload/s} {payload/n} {payload/o}", r#"a"{id} 1.5 {"k":[null]}"#),
        (r#"{"s":{payload/s:json},"n":{payload/n:json}}"#, r#"{"s":"a\"{id}","n":1.5}"#),
        ("{} { topic } {{client}} }{", "{} { topic } {pump-7} }{"),
        ("", ""),
    ];
    for (text, expected) in table {
        assert_eq!(template(text).render(&message).unwrap(), expected);
    }
    let anonymous = Message::new(Metadata { user: None, ..metadata() }, Bytes::new());
    assert_eq!(
        template("{payload/a} {payload}").render(&crate::samples::message("{\"a\":1}\0")).unwrap(),
        r#"1 {"a":1}"#
    );
    assert_eq!(template("<{user}{payload}>").render(&anonymous).unwrap(), "<>");
}

#[test]
fn a_message_that_does_not_fit_is_rejected_with_a_reason() {
    let reason = |text: &str, payload: &[u8]| template(text).render(&message(payload)).unwrap_err().reason;
    assert_eq!(reason("{topic[4]}", b""), "missing_value");
    assert_eq!(reason("{payload/a:json}", b"{}"), "missing_value");
    assert_eq!(reason("{payload/a}", b"on"), "not_json");
    assert_eq!(reason("{payload:url}", b"\xff"), "not_text");
    assert_eq!(reason(&"{payload}".repeat(1_000), &[b'a'; 100_000]), "too_large");
}

#[test]
fn an_error_has_the_position_but_not_the_text() {
    let table = [
        ("é/{hunter2}", "at character 3: unknown placeholder"),
        ("{topic}{topic:hunter2}", "at character 8: unknown placeholder"),
        ("{topic[-1]}", "unknown placeholder"),
        ("{topic[0]}", "counted from 1"),
        ("{payload/hunter2~}", "JSON pointer"),
        ("a{hunter2", "at character 2: it lacks its closing brace"),
    ];
    for (text, expected) in table {
        let error = Template::try_from(text.to_owned()).unwrap_err();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{text}: {error}");
    }
}

#[test]
fn a_template_can_be_inspected_and_escaped_by_default() {
    let url = template("https://a/{topic[2]}?c={client:json}");
    assert_eq!(
        (url.prefix(), url.is_constant(), url.example("x")),
        ("https://a/", false, "https://a/x?c=x".to_owned())
    );
    assert_eq!(
        url.escaped_by_default(Escape::Url).render(&message("")).unwrap(),
        "https://a/press%204?c=\"pump-7\""
    );
    assert!(template("a{1}").is_constant() && template("{id}a").prefix().is_empty());
}

proptest! {
    #[test]
    fn escaped_values_cannot_leave_their_place(text in "(?s).*") {
        let body = template(r#"{"a":{payload:json},"b":1}"#).render(&message(&text)).unwrap();
        prop_assert_eq!(serde_json::from_str::<Value>(&body).unwrap(), json!({"a": text, "b": 1}));
        let segment = template("{payload:url}").render(&message(&text)).unwrap();
        prop_assert!(segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~%".contains(&byte)));
        prop_assert_eq!(percent_decode_str(&segment).decode_utf8().unwrap(), text);
    }

    #[test]
    fn text_without_placeholders_is_kept(text in r"([{}:/é\[\]1 ]|topic|payload|url){0,12}") {
        if let Ok(template) = Template::try_from(text.clone()) {
            let rendered = template.render(&message("{}"));
            prop_assert_eq!(template.is_constant(), rendered == Ok(text));
        }
    }
}
