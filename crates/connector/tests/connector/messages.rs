//! Message IDs, times and the limits of JSON payloads.

use bytes::Bytes;
use proptest::prelude::*;
use zwerm_connector::{Message, MessageId, Metadata};

use crate::samples::{message, metadata};

#[test]
fn an_id_is_written_as_a_uuid() {
    assert_eq!(
        MessageId(0x0123_4567_89ab_cdef_0000_0000_0000_002a).to_string(),
        "01234567-89ab-cdef-0000-00000000002a"
    );
}

#[test]
fn a_time_always_has_milliseconds() {
    let time = |received_ms| Message::new(Metadata { received_ms, ..metadata() }, Bytes::new()).time();
    assert_eq!(time(0), "1970-01-01T00:00:00.000Z");
    assert_eq!(time(1_700_000_000_050), "2023-11-14T22:13:20.050Z");
    assert!(time(u64::MAX).starts_with("9999-"));
}

#[test]
fn json_is_limited_in_size_and_depth() {
    let is_json = |payload: String| message(payload).json().is_some();
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    assert_eq!([64, 65, 100_000].map(nested).map(is_json), [true, false, false]);
    let sized = |bytes: usize| format!("\"{}\"", "a".repeat(bytes - 2));
    assert_eq!([1 << 20, (1 << 20) + 1].map(sized).map(is_json), [true, false]);
    assert!(!is_json(String::new()) && !is_json("{} x".to_owned()));
}

proptest! {
    #[test]
    fn the_text_of_an_id_keeps_all_bits_and_the_order(first: u128, second: u128) {
        let text = MessageId(first).to_string();
        let other = MessageId(second).to_string();
        prop_assert_eq!(text.split('-').map(str::len).collect::<Vec<_>>(), [8, 4, 4, 4, 12]);
        prop_assert_eq!(u128::from_str_radix(&text.replace('-', ""), 16), Ok(first));
        prop_assert_eq!(text.cmp(&other), first.cmp(&second));
    }
}
