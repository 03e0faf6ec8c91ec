//! Tests of compact routes in the control group: the conversion at feature level 4, retries, snapshots, and the
//! differences that shard leaders publish.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use proptest::prelude::*;
use zwerm_routing::{CompactRoute, Destination, Interest, Matches, RouteKey, RouteTable};
use zwerm_state_machine::records::control_command::Command;
use zwerm_state_machine::records::{self, Bootstrap, CompactChanges, NodeDown, Refusal, Routes};
use zwerm_state_machine::{Control, RouteDifference, ShardRoute};
use zwerm_wire::{TopicFilter, TopicName};

use crate::commands::{apply, form, routes, shard_routes};

// The feature levels of the logs that these tests replay.
const COMPACT_ROUTES: u32 = 4;

const FILTERS: [&str; 6] = ["config/a", "cmnd/a/#", "+/a", "+/+/+", "$share/g/config/a", "$events/#"];
const TOPICS: [&str; 6] = ["config/a", "cmnd/a", "cmnd/a/power", "$events/connected/a", "$x/a", "other"];

fn filter(text: &str) -> TopicFilter {
    TopicFilter::new(text.to_owned()).unwrap()
}

/// Returns a cluster at level 3, in which node 1 and shard 0 have a route for each of [`FILTERS`].
fn unconverted() -> Control {
    let mut control = Control::new();
    let mut form = Bootstrap { level: COMPACT_ROUTES - 1, ..form() };
    form.nodes.iter_mut().for_each(|node| node.newest_level = COMPACT_ROUTES);
    apply(&mut control, Command::Bootstrap(form)).unwrap();
    apply(&mut control, Command::Routes(routes(1, 1, true, &FILTERS.map(|text| (text, 1))))).unwrap();
    let set = FILTERS.map(|text| (text, 1, 1));
    apply(&mut control, Command::ShardRoutes(shard_routes(0, 0, 1, false, &set))).unwrap();
    control
}

fn convert(mut control: Control) -> Control {
    let raise = control.next_level(COMPACT_ROUTES).unwrap();
    apply(&mut control, Command::RaiseLevel(raise)).unwrap();
    control
}

fn restored(control: &Control) -> Control {
    Control::decode_snapshot(&control.encode_snapshot()).unwrap()
}

/// Returns the sorted destinations of a topic's matching routes.
fn destinations(control: &Control, topic: &str) -> Vec<Destination> {
    let mut found = Matches::new();
    control.routes().matches(&TopicName::new(topic.to_owned()).unwrap(), &mut found);
    let shared = found.shared.iter().flat_map(|group| &group.members);
    let mut all: Vec<_> = found.plain.iter().chain(shared).map(|(destination, _)| *destination).collect();
    all.sort_unstable();
    all
}

fn compact(node: u64, version: u64, added: &[&str], removed: &[&str]) -> Routes {
    let key = RouteKey::new(&form().cluster_id);
    let [added, removed] = [added, removed].map(|texts| {
        texts.iter().map(|text| key.compact(&filter(text), Interest::new(1)).unwrap()).collect::<Vec<_>>()
    });
    Routes { compact: CompactChanges::new(&added, &removed), ..routes(node, version, false, &[]) }
}

#[test]
fn raising_the_level_converts_all_routes_in_one_step() {
    let before = unconverted();
    // One replica converts the routes that it applied, and another those from a level 3 snapshot.
    let after = convert(before.clone());
    let reopened = convert(restored(&before));
    assert_eq!(after.encode_snapshot(), reopened.encode_snapshot());
    for control in [&after, &restored(&after)] {
        assert_eq!(
            TOPICS.map(|topic| destinations(control, topic)),
            TOPICS.map(|topic| destinations(&before, topic))
        );
        assert_eq!((control.routes().len(), control.digest()), (2 * FILTERS.len(), after.digest()));
        assert!(control.routes().generation() > before.routes().generation());
        assert!(control.presence(1, false).is_some());
        for destination in [Destination::Node(1), Destination::Shard(0)] {
            let texts = control.routes().routes_of(destination).map(|(filter, _)| filter.as_str());
            assert!(texts.eq(["$events/#", "$share/g/config/a", "+/+/+"]));
        }
    }
    assert!(!after.encode_snapshot().windows(6).any(|window| window == b"cmnd/a"));
}

#[test]
fn commands_that_cross_the_conversion_are_applied_exactly_once() {
    let mut control = unconverted();
    let early = Command::Routes(compact(2, 1, &["other"], &[]));
    assert_eq!(apply(&mut control, early), Err(Refusal::Level));
    let mut control = convert(control);
    let digest = control.digest();
    for (command, refusal) in [
        (Command::Routes(routes(1, 1, true, &FILTERS.map(|text| (text, 1)))), Refusal::StaleVersion),
        (Command::Routes(routes(1, 2, false, &[("$share/g/b", 1), ("other", 1)])), Refusal::Level),
        (Command::ShardRoutes(shard_routes(0, 0, 1, false, &[("config/a", 1, 1)])), Refusal::StaleVersion),
        (Command::ShardRoutes(shard_routes(0, 1, 2, false, &[("config/a", 0, 0)])), Refusal::Level),
    ] {
        assert_eq!((apply(&mut control, command), control.digest()), (Err(refusal), digest));
    }
    let again = Command::Routes(compact(1, 2, &["other"], &["cmnd/a/#"]));
    assert_eq!(apply(&mut control, again.clone()), Ok(()));
    assert_eq!(apply(&mut control, again), Err(Refusal::StaleVersion));
    assert_eq!(destinations(&control, "other"), [Destination::Node(1)]);
    assert_eq!(destinations(&control, "cmnd/a/b/c"), [Destination::Shard(0)]);
    let truncated = CompactChanges { added: vec![0; 9].into(), ..CompactChanges::default() };
    let truncated = Routes { compact: Some(truncated), ..routes(1, 3, false, &[]) };
    assert_eq!(apply(&mut control, Command::Routes(truncated)), Err(Refusal::Invalid));
}

#[test]
fn a_full_list_or_a_lost_node_drops_only_its_own_routes_and_replicas_agree() {
    let mut control = convert(unconverted());
    apply(&mut control, Command::Routes(Routes { full: true, ..compact(1, 2, &["other"], &[]) })).unwrap();
    apply(&mut control, Command::Routes(compact(3, 1, &["other"], &[]))).unwrap();
    assert_eq!(destinations(&control, "cmnd/a/power"), [Destination::Shard(0); 2]);
    let mut replica = restored(&control);
    for control in [&mut control, &mut replica] {
        apply(control, Command::NodeDown(NodeDown { id: 1, incarnation: 1 })).unwrap();
        apply(control, Command::Routes(compact(2, 1, &["other"], &[]))).unwrap();
        assert_eq!(destinations(control, "other"), [Destination::Node(2), Destination::Node(3)]);
    }
    assert_eq!(control.encode_snapshot(), replica.encode_snapshot());
}

fn shard_state() -> impl Strategy<Value = zwerm_state_machine::Routes> {
    let filters = ["a", "b", "c", "a/#", "b/#", "+/a", "+/+/+", "$share/g/a", "$exclusive/a"].map(filter);
    let route = (1_u64..3, any::<bool>()).prop_map(|(since, queues_qos0)| ShardRoute {
        members: 1,
        online: 0,
        since,
        queues_qos0,
    });
    prop::collection::vec((prop::sample::select(filters.to_vec()), route), 0..12)
        .prop_map(FromIterator::from_iter)
}

/// Applies a command to a table, whose key can force collisions.
fn apply_to(table: &mut RouteTable, command: &records::ShardRoutes) {
    for route in &command.set {
        let records::ShardRoute { members, since, queues_qos0, .. } = *route;
        let interest = Interest { since, queues_qos0, ..Interest::new(members) };
        table.set(Destination::Shard(0), &filter(&route.filter), interest);
    }
    let CompactChanges { added, removed } = command.compact.clone().unwrap_or_default();
    let [added, removed] = [added, removed].map(|bytes| CompactRoute::decode_all(&bytes).unwrap());
    table.change_compact(Destination::Shard(0), &added, &removed);
}

proptest! {
    #[test]
    fn shard_leaders_never_drop_a_route_that_stays(
        mask in prop::sample::select(vec![None, Some(u64::MAX), Some(1), Some(0)]),
        // Each new state, and after how many commands its leader is replaced.
        states in prop::collection::vec((shard_state(), 0_usize..12), 1..8),
        per_command in 1_usize..4,
    ) {
        let mut table = RouteTable::new();
        mask.into_iter().for_each(|mask| table.convert(RouteKey::new("cluster").with_mask(mask)));
        let mut old = zwerm_state_machine::Routes::new();
        for (new, replaced_after) in states {
            let split = |difference: RouteDifference| difference.commands(0, 0, 1, |_| per_command);
            let mut commands = split(RouteDifference::between(&old, &new, table.key()));
            commands.truncate(replaced_after);
            for is_successor in [false, true] {
                if is_successor {
                    commands = split(RouteDifference::from_table(&table, 0, &new));
                }
                for command in &commands {
                    apply_to(&mut table, command);
                    let mut kept = old.keys().filter(|filter| new.contains_key(*filter));
                    prop_assert!(kept.all(|filter| table.interest(Destination::Shard(0), filter).members == 1));
                }
            }
            prop_assert_eq!(table.len(), new.len());
            prop_assert!(new.keys().all(|filter| table.interest(Destination::Shard(0), filter).members == 1));
            prop_assert_eq!(RouteDifference::from_table(&table, 0, &new), RouteDifference::default());
            let mut direct = RouteTable::new();
            table.key().into_iter().for_each(|key| direct.convert(key));
            let all = RouteDifference::between(&zwerm_state_machine::Routes::new(), &new, table.key());
            split(all).iter().for_each(|command| apply_to(&mut direct, command));
            prop_assert_eq!(direct.encode_compact(), table.encode_compact());
            old = new;
        }
    }
}
