//! Tests of the placement and the voters of clusters with zones, through the moves that the leader would start.

use std::collections::BTreeMap;

use proptest::prelude::*;
use zwerm_state_machine::records::{Bootstrap, ControlCommand, Join, Leave, Moved, NodeDown, NodeUp};

use super::*;
use crate::placement::place;
use crate::zone_loss::zone_losses;
use crate::zones::tests::nodes;

fn apply(control: &mut Control, command: Command) {
    control.apply(&ControlCommand { at_ms: 1, ..ControlCommand::from(command) });
}

/// Returns the nodes of a layout, with IDs that depend on the seed.
fn seeded(layout: &str, seed: u64) -> Vec<Node> {
    let id = |id: u64| xxhash_rust::xxh3::xxh3_64_with_seed(&id.to_be_bytes(), seed);
    nodes(layout).into_iter().map(|node| Node { id: id(node.id), ..node }).collect()
}

fn formed(nodes: Vec<Node>, shards: u32, replicas: u32) -> Control {
    let placement = place_in_zones(&Zones::of(&nodes), shards, replicas, &[]);
    let form = Bootstrap { cluster_id: "c".into(), nodes, shards, placement, replicas, level: 4 };
    let mut control = Control::new();
    apply(&mut control, Command::Bootstrap(form));
    assert!(control.is_bootstrapped());
    control
}

fn join(control: &mut Control, node: &Node) {
    apply(control, Command::Join(Join { node: Some(node.clone()), ..Join::default() }));
    apply(control, Command::NodeUp(NodeUp { node: Some(node.clone()) }));
}

fn restart(control: &mut Control, node: &Node) {
    let incarnation = control.node(node.id).unwrap().incarnation + 1;
    apply(control, Command::NodeUp(NodeUp { node: Some(Node { incarnation, ..node.clone() }) }));
}

fn staying(control: &Control) -> Zones {
    Zones::of(control.nodes().filter(|node| !node.leaving))
}

/// Carries out moves until none is left, and returns the number of replicas that were copied. While all nodes are up, no
/// replacement may crowd a shard beyond the limit, unless it already was.
fn settle(control: &mut Control, gone: &BTreeSet<NodeId>) -> usize {
    let zones = Zones::of(control.nodes());
    let limit = staying(control).limit(control.replicas() as usize);
    let mut copied = 0;
    for _ in 0..2_000 {
        let moves = moves(control, gone);
        if moves.is_empty() {
            return copied;
        }
        for (shard, base, next) in moves {
            let old = &control.placement()[shard as usize].voters;
            if control.nodes().all(|node| node.up) && next.len() <= old.len() {
                assert!(zones.crowding(&next) <= zones.crowding(old).max(limit), "{old:?} -> {next:?}");
            }
            copied += next.iter().filter(|node| !old.contains(node)).count();
            apply(control, Command::Move(Move { shard, base, next }));
            apply(control, Command::Moved(Moved { shard, base: base + 1, voters_index: 0 }));
        }
    }
    panic!("placement does not converge: {:?}", control.placement());
}

/// Checks that each shard is spread as widely as possible, and that no single move would improve the balance.
fn check_spread(control: &Control) {
    let zones = staying(control);
    let replicas = control.replicas() as usize;
    let limit = zones.limit(replicas);
    let members = zones.nodes();
    let mut load: BTreeMap<NodeId, usize> = members.iter().map(|node| (*node, 0)).collect();
    for Placement { voters, .. } in control.placement() {
        assert_eq!(BTreeSet::from_iter(voters).len(), replicas.min(members.len()), "{voters:?}");
        assert!(zones.crowding(voters) <= limit, "{voters:?}");
        voters.iter().for_each(|node| *load.get_mut(node).unwrap() += 1);
    }
    for Placement { voters, .. } in control.placement().iter().filter(|_| zones.restricts(replicas)) {
        for (at, from) in voters.iter().enumerate() {
            for to in members.iter().filter(|to| !voters.contains(to) && load[to] + 2 <= load[from]) {
                let mut moved = voters.clone();
                moved[at] = *to;
                assert!(zones.crowding(&moved) > limit, "{from} could hand a replica to {to}: {load:?}");
            }
        }
    }
}

fn settled_voters(control: &Control, gone: &BTreeSet<NodeId>, voting: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let next = |voting| control_voters(control.nodes().filter(|node| !gone.contains(&node.id)), voting);
    let voters = next(voting);
    assert_eq!(next(&voters), voters, "the voters converge");
    voters
}

fn survives_any_zone(control: &Control, voters: &BTreeSet<NodeId>) -> bool {
    let losses = zone_losses(control, &Vec::from_iter(voters.iter().copied()));
    losses.iter().all(|loss| loss.shards == 0 && !loss.stops_control_group)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn every_change_of_members_or_zones_ends_spread_and_balanced(
        layout in "[aaabbcd-]{3,10}",
        new_zones in "[abc-]{10}",
        seed: u64,
        shards in 1..24_u32,
        replicas in prop::sample::select(vec![1, 3, 3, 5]),
    ) {
        let all = seeded(&layout, seed);
        let none = BTreeSet::new();
        let (first, later) = all.split_at(all.len() - 2);
        let mut control = formed(first.to_vec(), shards, replicas);
        assert_eq!(settle(&mut control, &none), 0, "a new cluster has nothing to move");
        let mut voters = BTreeSet::new();
        let mut check = |control: &mut Control| {
            settle(control, &none);
            check_spread(control);
            voters = settled_voters(control, &none, &voters);
            let zones = staying(control);
            let voters = Vec::from_iter(voters.iter().copied());
            assert!(voters.len() % 2 == 1);
            let has_three_domains = zones.nodes().len() >= 3 && zones.limit(3) == 1;
            assert_eq!(survives(voters.len(), zones.crowding(&voters)), has_three_domains, "{voters:?}");
        };
        check(&mut control);
        for node in later {
            join(&mut control, node);
            check(&mut control);
        }
        apply(&mut control, Command::Leave(Leave { id: all[0].id, dead: false }));
        check(&mut control);
        seeded(&new_zones, seed).iter().take(all.len()).for_each(|node| restart(&mut control, node));
        check(&mut control);
    }

    #[test]
    fn zones_that_rule_out_nothing_move_nothing(seed: u64, layout in "a{5}|-{5}|abcde|a-b-c") {
        let all = seeded(&layout, seed);
        let ids: Vec<NodeId> = all.iter().map(|node| node.id).collect();
        assert_eq!(formed(all, 16, 3).placement(), place(&ids, 16, 3, &[]));
    }
}

#[test]
fn equal_zones_share_replicas_and_leaders_evenly_and_a_join_moves_little() {
    let mut copied = 0;
    let mut needed = 0;
    for seed in 0..8 {
        let all = seeded("abcabcabcabca", seed);
        let mut control = formed(all[..12].to_vec(), 64, 3);
        for node in control.nodes() {
            let hosted = control.placement().iter().filter(|shard| shard.voters.contains(&node.id));
            let led = hosted.clone().filter(|shard| shard.voters[0] == node.id).count();
            assert!(hosted.count() == 16 && (5..=6).contains(&led), "seed {seed}");
        }
        join(&mut control, &all[12]);
        copied += settle(&mut control, &BTreeSet::new());
        needed += control.placement().iter().filter(|shard| shard.voters.contains(&all[12].id)).count();
    }
    println!("{copied} replicas were copied where {needed} would suffice");
    assert!(copied * 2 <= needed * 3, "{copied} replicas were copied where {needed} would suffice");
}

#[test]
fn a_cluster_that_learns_its_zones_keeps_most_replicas() {
    let mut control = formed(seeded("------", 1), 64, 3);
    seeded("aabbcc", 1).iter().for_each(|node| restart(&mut control, node));
    assert!(!survives_any_zone(&control, &BTreeSet::new()));
    let zones = staying(&control);
    let needed = control.placement().iter().filter(|shard| zones.crowding(&shard.voters) > 1).count();
    let copied = settle(&mut control, &BTreeSet::new());
    assert!(survives_any_zone(&control, &BTreeSet::new()));
    assert!(copied * 2 <= needed * 3, "{copied} replicas were copied where {needed} would suffice");
}

#[test]
fn a_lost_zone_is_replaced_only_when_it_is_overdue_and_regains_its_share() {
    for seed in 0..8 {
        let all = seeded("aabbcc", seed);
        let none = BTreeSet::new();
        let mut control = formed(all.clone(), 16, 3);
        let voters = settled_voters(&control, &none, &none);
        assert!(voters.len() == 5 && survives_any_zone(&control, &voters));
        let lost: BTreeSet<NodeId> = all[..2].iter().map(|node| node.id).collect();
        for &id in &lost {
            apply(&mut control, Command::NodeDown(NodeDown { id, incarnation: 1 }));
        }
        assert_eq!(settle(&mut control, &none), 0, "the zone may return soon");
        let waiting = settled_voters(&control, &none, &voters);
        assert!(waiting.len() == 5 && survives_any_zone(&control, &waiting));

        settle(&mut control, &lost);
        let is_whole = |shard: &Placement| shard.voters.iter().filter(|id| !lost.contains(id)).count() == 3;
        assert!(control.placement().iter().all(is_whole));
        let voters = settled_voters(&control, &lost, &waiting);
        assert!(voters.len() == 3 && voters.is_disjoint(&lost));

        all[..2].iter().for_each(|node| restart(&mut control, node));
        settle(&mut control, &none);
        check_spread(&control);
        assert!(survives_any_zone(&control, &settled_voters(&control, &none, &voters)));
    }
}

#[test]
fn the_control_group_has_fewer_voters_if_only_that_survives_a_zone() {
    for (layout, voting, wanted) in [
        ("aaabc", &[1, 2, 3, 4, 5][..], &[1, 4, 5][..]),
        ("aaabbcc", &[1, 2, 3, 4, 5], &[1, 2, 4, 5, 6]),
        ("aabc", &[1, 2, 3], &[1, 3, 4]),
        ("aaaabb", &[1, 2, 3, 4, 5], &[1, 2, 3, 5, 6]),
        ("aaaaaa", &[2, 3, 4, 5, 6], &[2, 3, 4, 5, 6]),
    ] {
        let found = control_voters(nodes(layout).iter(), &voting.iter().copied().collect());
        assert_eq!(found, wanted.iter().copied().collect(), "{layout}");
    }
}

#[test]
fn a_move_that_was_planned_with_older_zones_keeps_the_cluster_dependent() {
    let none = BTreeSet::new();
    let mut only_the_move_depends = 0;
    for seed in 0..64 {
        let mut control = formed(seeded("aabbbb", seed), 3, 3);
        let relabeled = seeded("aabbcc", seed);
        restart(&mut control, &relabeled[4]);
        let running = moves(&control, &none);
        for (shard, base, next) in running.clone() {
            apply(&mut control, Command::Move(Move { shard, base, next }));
        }
        restart(&mut control, &relabeled[5]);
        let was_reported_safe = survives_any_zone(&control, &none);
        let zones = staying(&control);
        let was_spread = control.placement().iter().all(|shard| zones.crowding(&shard.voters) == 1);
        for (shard, base, _) in running {
            apply(&mut control, Command::Moved(Moved { shard, base: base + 1, voters_index: 0 }));
        }
        let is_safe = survives_any_zone(&control, &none);
        assert_eq!(was_reported_safe, was_spread && is_safe, "seed {seed}");
        only_the_move_depends += usize::from(was_spread && !is_safe);
    }
    assert!(only_the_move_depends > 0, "no seed has the case");
}
