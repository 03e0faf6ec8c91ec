//! Compares compact routes with the trie, and measures their memory.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::BTreeMap;

use proptest::prelude::*;
use zwerm_routing::{Destination, Interest, Matches, RouteKey, RouteTable};
use zwerm_wire::{TopicFilter, TopicName};

/// Generates paths from few names, so that filters often match. Some are near the limits on shapes.
fn path(names: &'static [&'static str]) -> impl Strategy<Value = String> {
    let prefix = prop_oneof![6 => Just(0_usize), 1 => 5_usize..8, 1 => 13_usize..17];
    (prefix, prop::collection::vec(prop::sample::select(names), 1..5))
        .prop_map(|(prefix, levels)| format!("{}{}", "a/".repeat(prefix), levels.join("/")))
        .prop_filter("a topic must not be empty", |text| !text.is_empty())
}

fn topic() -> impl Strategy<Value = TopicName> {
    path(&["a", "a", "b", "", "$events", "ab"]).prop_map(|text| TopicName::new(text).unwrap())
}

fn filter() -> impl Strategy<Value = TopicFilter> {
    let start = prop::sample::select(&["", "", "", "$share/g/", "$exclusive/"][..]);
    let end = prop::sample::select(&["", "/#"][..]);
    let built = (start, path(&["a", "b", "", "$events", "+", "+"]), end)
        .prop_map(|(start, text, end)| format!("{start}{text}{end}"));
    prop_oneof![20 => built, 1 => Just("#".to_owned())].prop_map(|text| TopicFilter::new(text).unwrap())
}

fn destination() -> impl Strategy<Value = Destination> {
    prop_oneof![(0_u64..3).prop_map(Destination::Node), (0_u32..3).prop_map(Destination::Shard)]
}

fn interest() -> impl Strategy<Value = Interest> {
    any::<(bool, bool)>().prop_map(|(only_qos0, queues_qos0)| Interest {
        only_qos0,
        queues_qos0,
        ..Interest::new(1)
    })
}

#[derive(Debug, Clone)]
enum Step {
    Add(Destination, TopicFilter, Interest),
    /// Changes an existing route, or removes it.
    Change(prop::sample::Index, Interest),
    RemoveAll(Destination),
}

fn step() -> impl Strategy<Value = Step> {
    let change = (any::<prop::sample::Index>(), prop_oneof![Just(Interest::NONE), interest()]);
    prop_oneof![
        20 => (destination(), filter(), interest()).prop_map(|(to, filter, new)| Step::Add(to, filter, new)),
        10 => change.prop_map(|(index, new)| Step::Change(index, new)),
        1 => destination().prop_map(Step::RemoveAll),
    ]
}

/// Changes a route in the form that the table needs, as a proposer does.
fn change(table: &mut RouteTable, to: Destination, filter: &TopicFilter, old: Interest, new: Interest) {
    let Some(route) = table.key().and_then(|key| key.compact(filter, Interest::NONE)) else {
        table.set(to, filter, new);
        return;
    };
    let [old, new] = [old, new].map(|interest| (interest.members > 0).then(|| route.with_interest(interest)));
    table.change_compact(to, new.as_slice(), old.as_slice());
}

fn run(step: Step, trie: &mut RouteTable, compact: &mut RouteTable) {
    let (to, filter, new) = match step {
        Step::Add(to, filter, new) => (to, filter, new),
        Step::Change(index, new) => {
            let of = |to| trie.routes_of(to).map(move |(filter, _)| (to, filter.clone(), new));
            let routes: Vec<_> = trie.destinations().flat_map(of).collect();
            let Some(route) = routes.get(index.index(routes.len().max(1))) else { return };
            route.clone()
        }
        Step::RemoveAll(to) => return assert_eq!(compact.remove(to), trie.remove(to)),
    };
    change(compact, to, &filter, trie.interest(to, &filter), new);
    trie.set(to, &filter, new);
}

/// Counts the matches by shared subscription, destination and interest.
fn matches(
    table: &RouteTable,
    topic: &TopicName,
) -> BTreeMap<(Option<TopicFilter>, Destination, Interest), usize> {
    let mut found = Matches::new();
    let mut counts = BTreeMap::new();
    table.matches(topic, &mut found);
    let shared = found.shared.iter().map(|group| (Some(group.filter.clone()), &group.members));
    for (group, routes) in shared.chain([(None, &found.plain)]) {
        routes
            .iter()
            .for_each(|&(to, interest)| *counts.entry((group.clone(), to, interest)).or_default() += 1);
    }
    counts
}

proptest! {
    #[test]
    fn compact_routes_never_miss_a_match_of_the_trie(
        mask in prop::sample::select(vec![u64::MAX, u64::MAX, 3 << 62, 1, 0]),
        before in prop::collection::vec(step(), 0..60),
        after in prop::collection::vec(step(), 0..120),
        topics in prop::collection::vec(topic(), 40),
    ) {
        let mut trie = RouteTable::new();
        let mut compact = RouteTable::new();
        before.into_iter().for_each(|step| run(step, &mut trie, &mut compact));
        compact.convert(RouteKey::new("cluster").with_mask(mask));
        let converted = (trie.clone(), compact.clone());
        after.into_iter().for_each(|step| run(step, &mut trie, &mut compact));
        for (trie, compact) in [(&converted.0, &converted.1), (&trie, &compact)] {
            prop_assert_eq!(compact.len(), trie.len());
            prop_assert!(compact.destinations().eq(trie.destinations()));
            for topic in &topics {
                let wanted = matches(trie, topic);
                let found = matches(compact, topic);
                let is_found = wanted.iter().all(|(route, count)| found.get(route) >= Some(count));
                prop_assert!(is_found, "{topic}: {found:?} lacks part of {wanted:?}");
                prop_assert!(mask != u64::MAX || found == wanted, "{topic}: {found:?} exceeds {wanted:?}");
            }
        }
        for to in trie.destinations() {
            trie.routes_of(to).for_each(|(filter, old)| change(&mut compact, to, filter, old, Interest::NONE));
        }
        prop_assert_eq!((compact.len(), compact.shapes(), compact.destinations().count()), (0, 0, 0));
    }
}

/// The target is 40 bytes. The bound here leaves room for the allocator, which rounds sizes up by at most a quarter.
#[test]
fn a_compact_route_takes_less_than_24_bytes_with_a_snapshot_held() {
    let key = RouteKey::new("cluster");
    let route = |number: usize| {
        let text = [format!("cmnd/device-{number}/#"), format!("config/device-{number}")];
        key.compact(&TopicFilter::new(text[number % 2].clone()).unwrap(), Interest::new(1)).unwrap()
    };
    let routes: Vec<_> = (0..60_000).map(route).collect();
    let mut table = RouteTable::new();
    let mut snapshot = RouteTable::new();
    let mut bytes = 0;
    table.convert(key);
    let batches = || routes.chunks(100).zip((0..9).map(Destination::Node).cycle());
    let additions = batches().map(|(batch, to)| (to, batch, &[][..]));
    let removals = batches().map(|(batch, to)| (to, &[][..], batch));
    for (to, added, removed) in additions.chain(removals) {
        let counted = allocation_counter::measure(|| {
            snapshot = table.clone();
            table.change_compact(to, added, removed);
        });
        bytes += counted.bytes_current;
        assert!(counted.count_total <= 400, "{} allocations for 100 routes", counted.count_total);
        if table.len() >= 20_000 {
            let per_route = usize::try_from(bytes).unwrap() / table.len();
            assert!(per_route < 24, "{per_route} bytes for each of {} routes", table.len());
            assert!(per_route.abs_diff(table.approximate_bytes() / table.len()) < 8);
        }
        if table.len() == routes.len() {
            println!("{:.1} bytes per route", bytes as f64 / table.len() as f64);
        }
    }
    assert!(table.is_empty() && snapshot.len() == 100);
}
