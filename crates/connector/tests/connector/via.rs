//! Loop detection.

use proptest::prelude::*;
use zwerm_connector::via::{MAX_HOPS, PROPERTY, append, is_looping};
use zwerm_wire::MessageProperties;

fn properties(user: &[(&str, &str)]) -> MessageProperties {
    let user = user.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
    MessageProperties { user, ..MessageProperties::default() }
}

#[test]
fn repeated_properties_are_merged_and_others_keep_their_order() {
    let mut found = properties(&[("a", "1"), (PROPERTY, "x,"), ("a", "2"), (PROPERTY, "y")]);
    append(&mut found, &"z".into());
    assert_eq!(found, properties(&[("a", "1"), ("a", "2"), (PROPERTY, "x,y,z")]));
}

#[test]
fn a_republished_message_is_no_loop_for_a_bridge() {
    let republished = properties(&[(PROPERTY, "c1/alarms"), ("other", "c1")]);
    assert!(is_looping(Some(&republished), "c1/alarms"));
    assert!(!is_looping(Some(&republished), "c1") && !is_looping(None, "c1"));
}

#[test]
fn a_list_that_could_not_be_extended_counts_as_a_loop() {
    assert!(is_looping(Some(&properties(&[(PROPERTY, &"x".repeat(65_535))])), "c1"));
}

proptest! {
    #[test]
    fn a_message_takes_no_hop_twice_and_at_most_eight(route in prop::collection::vec("[a-l]", 0..30)) {
        let mut properties = MessageProperties::default();
        let mut taken = Vec::new();
        for hop in &route {
            let expected = taken.contains(&hop) || taken.len() == MAX_HOPS;
            prop_assert_eq!(is_looping(Some(&properties), hop), expected);
            if !expected {
                append(&mut properties, &hop[..].into());
                taken.push(hop);
            }
        }
    }
}
