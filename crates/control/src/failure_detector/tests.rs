//! Tests of the failure detector, with a leader that commits each decision at once.

use zwerm_state_machine::records::control_command::Command;
use zwerm_state_machine::records::{Bootstrap, ControlCommand, NodeDown, NodeUp};

use super::*;
use crate::placement::place;

const TICK: Duration = Duration::from_millis(100);

/// Node 1, which leads nodes 1 to N.
struct Leader {
    detector: FailureDetector,
    control: Control,
    index: u64,
}

/// What a node sends in one tick.
#[derive(Clone, Copy)]
enum Sends<'a> {
    Nothing,
    Healthy,
    Stalled,
    OldIndex,
    Unreachable(&'a [NodeId]),
    Refused(NodeId),
    ProbedBy(&'a [NodeId]),
}
use Sends::{Healthy, Nothing, OldIndex, ProbedBy, Refused, Stalled, Unreachable};

impl Leader {
    fn new(nodes: u64, level: u32) -> Self {
        let ids: Vec<NodeId> = (1..=nodes).collect();
        let node =
            |id: &NodeId| Node { id: *id, incarnation: 1, up: true, newest_level: level, ..Node::default() };
        let nodes = ids.iter().map(node).collect();
        let placement = place(&ids, 1, 3, &[]);
        let form = Bootstrap { cluster_id: "c".into(), nodes, shards: 1, placement, level, replicas: 0 };
        let mut control = Control::new();
        control.apply(&Command::Bootstrap(form).into());
        Self { detector: FailureDetector::new(1, LeaseConfig::default()), control, index: 1 }
    }

    /// Runs for some ticks, and returns each decision with the number of its tick.
    async fn run(&mut self, ticks: u32, nodes: &[Sends<'_>]) -> Vec<(u32, String)> {
        let mut log = Vec::new();
        for tick in 0..ticks {
            for (id, sends) in (1..).zip(nodes) {
                self.receive(id, *sends);
            }
            log.extend(self.decide().into_iter().map(|text| (tick, text)));
            self.detector.clock.allow(TICK);
            tokio::time::advance(TICK).await;
        }
        log
    }

    fn receive(&mut self, id: NodeId, sends: Sends<'_>) {
        let suspension_version = self.control.suspension_version(id);
        let mut condition = NodeCondition { suspension_version, ..NodeCondition::default() };
        let mut applied = self.index;
        match sends {
            Nothing => return,
            Healthy => {}
            Stalled => condition.disk_stall_ms = 2_000,
            OldIndex => applied = 0,
            Unreachable(peers) => condition.unreachable = peers.to_vec(),
            Refused(peer) => condition.refused = vec![peer],
            ProbedBy(peers) => condition.inactive_probers = peers.to_vec(),
        }
        let is_down = self.control.node(id).is_some_and(|node| !node.up);
        self.detector.record(id, 1 + u64::from(is_down), applied, Some(condition));
    }

    /// Returns the node to hand over to, if all nodes are voters and answer.
    fn successor(&self) -> Option<NodeId> {
        self.detector.successor(&self.control, |_| true, |_| true)
    }

    fn decide(&mut self) -> Vec<String> {
        let decisions = self.detector.decide(&self.control, self.index);
        let commit = |decision| {
            let (text, command) = match decision {
                Decision::Suspend(it) => {
                    (format!("suspend {} {:?}", it.id, it.symptom()), Command::Suspend(it))
                }
                Decision::Resume(it) => (format!("resume {}", it.id), Command::Resume(it)),
                Decision::Down { id, incarnation } => {
                    (format!("down {id}"), Command::NodeDown(NodeDown { id, incarnation }))
                }
            };
            self.control.apply(&ControlCommand::from(command));
            self.index += 1;
            text
        };
        decisions.into_iter().map(commit).collect()
    }
}

fn log(expected: &[(u32, &str)]) -> Vec<(u32, String)> {
    expected.iter().map(|(tick, text)| (*tick, (*text).to_owned())).collect()
}

#[tokio::test(start_paused = true)]
async fn each_symptom_suspends_a_node_and_the_failure_timeout_declares_it_down() {
    type Case<'a> = (&'a [Sends<'a>], &'a [(u32, &'a str)]);
    let cases: &[Case<'_>] = &[
        (&[Healthy, Healthy, Healthy], &[]),
        (&[Healthy, Nothing, Healthy], &[(19, "suspend 2 Silence"), (120, "down 2")]),
        (&[Healthy, Stalled, Healthy], &[(0, "suspend 2 Disk"), (101, "down 2")]),
        (&[Stalled, Healthy, Healthy], &[(0, "suspend 1 Disk"), (101, "down 1")]),
        (&[Healthy, OldIndex, Healthy], &[(19, "suspend 2 Lag"), (120, "down 2")]),
        (&[Healthy, Unreachable(&[3]), Healthy], &[(19, "suspend 3 Link"), (120, "down 3")]),
        (&[Healthy, Unreachable(&[1]), Healthy], &[(19, "suspend 2 Link"), (120, "down 2")]),
        (
            &[Healthy, Unreachable(&[4, 5]), Healthy, Healthy, Healthy],
            &[(19, "suspend 2 Link"), (120, "down 2")],
        ),
        // A crash is recognized only if every active node sees it.
        (&[Refused(2), Nothing, Refused(2)], &[(19, "down 2")]),
        (&[Refused(2), Nothing, Healthy], &[(19, "suspend 2 Silence"), (120, "down 2")]),
        // Only a minority is suspended, and a leader is never silent.
        (&[Stalled, Stalled, Stalled], &[]),
        (&[Healthy, Stalled, Stalled], &[]),
        (&[Stalled], &[]),
        (&[Nothing], &[]),
    ];
    for (number, (nodes, expected)) in cases.iter().enumerate() {
        let mut leader = Leader::new(nodes.len() as u64, OLDEST);
        assert_eq!(leader.run(200, nodes).await, log(expected), "case {number}");
    }
}

#[tokio::test(start_paused = true)]
async fn before_the_level_is_raised_a_silent_node_is_declared_down_at_once() {
    let mut leader = Leader::new(5, OLDEST - 1);
    assert_eq!(leader.run(200, &[Healthy, Nothing, Healthy, Healthy, Healthy]).await, log(&[(19, "down 2")]));
}

#[tokio::test(start_paused = true)]
async fn node_resumes_even_if_it_returns_at_the_last_moment() {
    let mut leader = Leader::new(3, OLDEST);
    assert_eq!(leader.run(119, &[Healthy, Nothing, Healthy]).await, log(&[(19, "suspend 2 Silence")]));
    assert_eq!(leader.run(10, &[Healthy, Healthy, Unreachable(&[2])]).await, []);
    assert_eq!(leader.run(200, &[Healthy; 3]).await, log(&[(5, "resume 2")]));
}

#[tokio::test(start_paused = true)]
async fn a_later_report_corrects_which_end_of_a_link_is_suspended() {
    let mut leader = Leader::new(3, OLDEST);
    let first = [Healthy, Healthy, Unreachable(&[2])];
    assert_eq!(leader.run(20, &first).await, log(&[(19, "suspend 3 Link")]));
    let both = [Unreachable(&[2]), Healthy, Unreachable(&[2])];
    assert_eq!(leader.run(90, &both).await, log(&[(0, "suspend 2 Link"), (6, "resume 3")]));

    // A node that cannot reach the leader either is no substitute.
    let mut leader = Leader::new(3, OLDEST);
    leader.run(20, &first).await;
    assert_eq!(leader.run(90, &[Unreachable(&[2, 3]), Healthy, Unreachable(&[2])]).await, []);
}

#[tokio::test(start_paused = true)]
async fn the_obstacle_to_two_nodes_is_suspended_in_their_place() {
    let mut leader = Leader::new(5, OLDEST);
    let one = [Healthy, Unreachable(&[4]), Healthy, Healthy, Healthy];
    assert_eq!(leader.run(30, &one).await, log(&[(19, "suspend 4 Link")]));
    let two = [Healthy, Unreachable(&[4, 5]), Healthy, Healthy, Healthy];
    let exchange = [(0, "suspend 5 Link"), (1, "suspend 2 Link"), (7, "resume 4"), (7, "resume 5")];
    assert_eq!(leader.run(90, &two).await, log(&exchange));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_down_counts_as_one_of_the_two() {
    let mut leader = Leader::new(5, OLDEST);
    let one = [Healthy, Unreachable(&[4]), Healthy, Healthy, Healthy];
    assert_eq!(leader.run(200, &one).await, log(&[(19, "suspend 4 Link"), (120, "down 4")]));
    let two = [Healthy, Unreachable(&[4, 5]), Healthy, Healthy, Healthy];
    let exchange = [(0, "suspend 5 Link"), (1, "suspend 2 Link"), (7, "resume 5")];
    assert_eq!(leader.run(90, &two).await, log(&exchange));
    assert!(leader.detector.has_recovered(4, 2));
}

#[tokio::test(start_paused = true)]
async fn two_nodes_that_cannot_reach_each_other_replace_no_third() {
    let mut leader = Leader::new(5, OLDEST);
    let triangle = [Healthy, Unreachable(&[4, 5]), Healthy, Unreachable(&[5]), Healthy];
    assert_eq!(leader.run(110, &triangle).await, log(&[(19, "suspend 5 Link"), (20, "suspend 4 Link")]));
}

#[tokio::test(start_paused = true)]
async fn nodes_that_have_just_returned_replace_no_third() {
    let mut leader = Leader::new(5, OLDEST);
    leader.run(30, &[Healthy, Healthy, Healthy, Nothing, Nothing]).await;
    assert_eq!(leader.run(18, &[Healthy, Unreachable(&[4, 5]), Healthy, Healthy, Healthy]).await, []);
}

#[tokio::test(start_paused = true)]
async fn the_leader_hands_over_if_its_links_alone_keep_two_nodes_suspended() {
    let (both, lost) = (ProbedBy(&[4, 5]), Unreachable(&[4, 5]));
    let table = [
        ([lost, Healthy, Healthy, Healthy, Healthy], Some(2)),
        ([lost, Healthy, Healthy, OldIndex, OldIndex], Some(2)),
        ([lost, Healthy, both, Nothing, Nothing], Some(3)),
        ([Healthy, both, both, Nothing, Nothing], Some(2)),
        // One node is no majority of a shard.
        ([Unreachable(&[4]), Healthy, Healthy, Healthy, Healthy], None),
        ([lost, ProbedBy(&[4]), ProbedBy(&[4]), Nothing, Nothing], None),
        // They have failed, or would be suspended under another leader too.
        ([lost, Healthy, Healthy, Nothing, Nothing], None),
        ([lost, both, lost, Nothing, Nothing], None),
        ([both, both, both, Nothing, Nothing], None),
    ];
    for (number, (nodes, expected)) in table.into_iter().enumerate() {
        let mut leader = Leader::new(5, OLDEST);
        leader.run(30, &nodes).await;
        assert_eq!(leader.successor(), expected, "case {number}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_leader_keeps_leading_while_a_partition_heals() {
    let (both, lost) = (ProbedBy(&[4, 5]), Unreachable(&[4, 5]));
    let mut leader = Leader::new(5, OLDEST);
    leader.run(30, &[lost, lost, lost, Nothing, Nothing]).await;
    let partly_healed = [lost, both, both, Nothing, Nothing];
    leader.run(18, &partly_healed).await;
    assert_eq!(leader.successor(), None);
    leader.run(1, &partly_healed).await;
    assert_eq!(leader.successor(), Some(2));
}

#[tokio::test(start_paused = true)]
async fn the_leader_does_not_hand_over_to_a_node_that_would_yield() {
    let mut leader = Leader::new(5, OLDEST);
    leader.run(30, &[Unreachable(&[4, 5]), Healthy, Healthy, Healthy, Healthy]).await;
    let damaged = Node { damaged: true, ..leader.control.node(2).unwrap().clone() };
    leader.control.apply(&Command::NodeUp(NodeUp { node: Some(damaged) }).into());
    assert_eq!(leader.successor(), Some(3));
}

#[tokio::test(start_paused = true)]
async fn pause_of_the_leader_is_not_blamed_on_others() {
    let mut leader = Leader::new(3, OLDEST);
    leader.run(10, &[Healthy; 3]).await;
    tokio::time::advance(Duration::from_secs(60)).await;
    assert_eq!(leader.run(30, &[Healthy, Nothing, Healthy]).await, log(&[(18, "suspend 2 Silence")]));
}

#[tokio::test(start_paused = true)]
async fn node_that_is_down_recovers_only_when_its_link_does() {
    let mut leader = Leader::new(3, OLDEST);
    leader.run(200, &[Healthy, Unreachable(&[3]), Healthy]).await;
    assert!(!leader.control.node(3).unwrap().up && !leader.detector.has_recovered(3, 2));
    leader.run(6, &[Healthy; 3]).await;
    assert!(leader.detector.has_recovered(3, 2));
}

#[tokio::test(start_paused = true)]
async fn the_leader_hands_over_only_if_most_nodes_answer_it_but_cannot_reach_it() {
    let table: [(_, &[NodeId], _); 4] = [
        ([Healthy, Nothing, Nothing], &[2, 3], Some(2)),
        ([Healthy, Nothing, Nothing], &[2], None),
        ([Healthy, Nothing, Healthy], &[2, 3], None),
        ([Stalled, Nothing, Nothing], &[2, 3], None),
    ];
    for (nodes, responding, expected) in table {
        let mut leader = Leader::new(3, OLDEST);
        let successor =
            |it: &Leader| it.detector.successor(&it.control, |_| true, |id| responding.contains(&id));
        leader.run(18, &nodes).await;
        assert_eq!(successor(&leader), None, "they have not been silent for long enough");
        leader.run(1, &nodes).await;
        assert_eq!(successor(&leader), expected);
    }
}
