//! Tests of which clients a ban matches, when it expires, and that bans are not part of a policy's TOML.

use std::net::IpAddr;
use std::sync::Arc;

use zwerm_access::{Ban, BanTarget, Change, MAX_BANS, Origin, Policy};

fn on(banned: BanTarget) -> Change {
    Change::Ban(banned, Some(Arc::default()))
}

fn from(range: &str) -> BanTarget {
    BanTarget::address(range).unwrap()
}

fn banned(policy: &Policy, client: (&str, Option<&str>, &str)) -> Option<String> {
    let (id, user, from) = client;
    let from: Option<IpAddr> = from.parse().ok();
    policy.find_ban(id, user, from, 0).map(|(banned, _)| banned.to_string())
}

#[test]
fn ban_matches_client_id_user_or_address_range() {
    let all = ["10.1.0.0/16", "192.0.2.7", "2001:db8::1/32", "::ffff:198.51.100.9/120"].map(from);
    let names = [BanTarget::ClientId("pump".into()), BanTarget::User("anna".into())];
    let bans = names.into_iter().chain(all).map(on);
    let policy = Policy::default().with(bans, Origin::Api).unwrap();
    for (client, expected) in [
        (("pump", None, ""), Some("client id pump")),
        (("anna", Some("pump"), ""), None),
        (("a", Some("anna"), "10.2.0.1"), Some("user anna")),
        (("a", None, "10.1.255.1"), Some("address 10.1.0.0/16")),
        (("a", None, "::ffff:10.1.0.1"), Some("address 10.1.0.0/16")),
        (("a", None, "192.0.2.7"), Some("address 192.0.2.7")),
        (("a", None, "192.0.2.6"), None),
        (("a", None, "2001:db8:ffff::9"), Some("address 2001:db8::/32")),
        (("a", None, "2001:db9::9"), None),
        (("a", None, "198.51.100.1"), Some("address 198.51.100.0/24")),
    ] {
        assert_eq!(banned(&policy, client).as_deref(), expected, "{client:?}");
    }
    let lifted = policy.with([Change::Ban(from("10.1.7.7/16"), None)], Origin::Api).unwrap();
    assert_eq!(
        banned(&lifted, ("a", None, "10.1.255.1")),
        None,
        "a different notation must name the same range"
    );
    assert!(BanTarget::address("10.0.0.0/33").is_err() && BanTarget::address("pump").is_err());
    assert_eq!(policy.to_toml(), Policy::default().to_toml());
}

#[test]
fn ban_expires_while_a_wider_ban_still_applies() {
    let ban = |until_ms| Some(Arc::new(Ban { until_ms, reason: "floods".to_owned() }));
    let one = BanTarget::ClientId("pump".into());
    let changes = [Change::Ban(one.clone(), ban(Some(1_000))), Change::Ban(from("10.0.0.0/8"), ban(None))];
    let policy = Policy::default().with(changes, Origin::Api).unwrap();
    let on = |now_ms, from: &str| {
        policy.find_ban("pump", None, from.parse().ok(), now_ms).map(|(banned, _)| banned.clone())
    };
    assert_eq!((on(999, ""), on(1_000, "")), (Some(one), None));
    assert_eq!(on(1_000, "10.0.0.1"), Some(from("10.0.0.0/8")));
    assert_eq!(
        (policy.without_expired_bans(999), policy.without_expired_bans(1_000).bans.len()),
        (policy.clone(), 1)
    );
}

#[test]
fn ban_limits_are_enforced() {
    let full = (0..MAX_BANS).map(|number| on(BanTarget::User(number.to_string().into())));
    let full = Policy::default().with(full, Origin::Api).unwrap();
    let long = Arc::new(Ban { reason: "x".repeat(257), ..Ban::default() });
    for (change, expected) in [
        (on(BanTarget::User("one more".into())), "too many bans: the maximum is 10000"),
        (on(BanTarget::ClientId("".into())), "invalid name \"\""),
        (on(BanTarget::User("a\nb".into())), "invalid name \"a\\nb\""),
        (
            Change::Ban(BanTarget::User("1".into()), Some(long)),
            "invalid ban reason: must be at most 256 bytes",
        ),
    ] {
        let refused = full.with([change], Origin::Api).unwrap_err().to_string();
        assert!(refused.starts_with(expected), "{refused}");
    }
}
