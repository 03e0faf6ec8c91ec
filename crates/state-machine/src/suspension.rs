//! The suspension of a node that is silent, stalled or partly unreachable.
//!
//! A suspended node gets no lease, but keeps its incarnation, routes, connections and votes. Takeovers of its clients
//! are recorded here. Every change increments the node's *suspension version*, and a resumption must name the current
//! one, so the node cannot resume without having closed those connections (P3). Start at [`Control::suspend`].

use imbl::Vector;

use crate::control::Control;
use crate::level::SUSPENSION;
use crate::limits::{MAX_CLIENT_ID, MAX_DEFERRED_KICK_BYTES};
use crate::records::{DeferKick, DeferredKick, Instability, Refusal, Resume, Suspend, Suspension};

/// What a deferred kick counts toward the limit in addition to its client ID, in bytes.
const KICK_OVERHEAD: usize = 32;

/// The suspension state of one incarnation.
#[derive(Debug, Clone, Default)]
pub(crate) struct SuspensionState {
    pub(crate) version: u64,
    pub(crate) current: Option<Suspension>,
    pub(crate) kicks: Vector<DeferredKick>,
    kick_bytes: usize,
}

impl SuspensionState {
    pub(crate) fn restore(version: u64, current: Option<Suspension>, kicks: Vec<DeferredKick>) -> Self {
        let kick_bytes = kicks.iter().map(size_of_kick).sum();
        Self { version, current, kicks: kicks.into(), kick_bytes }
    }

    fn is_full(&self) -> bool {
        self.kick_bytes >= MAX_DEFERRED_KICK_BYTES
    }
}

fn size_of_kick(kick: &DeferredKick) -> usize {
    kick.client_id.len() + KICK_OVERHEAD
}

impl Control {
    /// Suspends a node that is up.
    pub(crate) fn suspend(&mut self, suspend: &Suspend, now_ms: u64) -> Result<(), Refusal> {
        if self.level() < SUSPENSION {
            return Err(Refusal::Level);
        }
        let Suspend { id, incarnation, base, symptom, peer } = *suspend;
        let member = self.current_member(id, incarnation)?;
        if !member.node.up {
            return Err(Refusal::StaleIncarnation);
        }
        if member.suspension.version != base || member.suspension.current.is_some() {
            return Err(Refusal::StaleVersion);
        }
        let version = base + 1;
        let current = Some(Suspension { symptom, peer, since_ms: now_ms, version });
        member.suspension = SuspensionState { version, current, ..SuspensionState::default() };
        let previous_ms = member.instability.map_or(0, |instability| instability.last_ms);
        member.instability = Some(Instability { last_ms: now_ms, previous_ms, symptom, peer });
        Ok(())
    }

    /// Ends a suspension, if the node has applied all of it.
    pub(crate) fn resume(&mut self, resume: &Resume) -> Result<(), Refusal> {
        let state = self.suspended(resume.id, resume.incarnation)?;
        if state.version != resume.base {
            return Err(Refusal::StaleVersion);
        }
        *state = SuspensionState { version: state.version + 1, ..SuspensionState::default() };
        Ok(())
    }

    /// Records a takeover of a client whose node is still suspended.
    pub(crate) fn defer_kick(&mut self, defer: &DeferKick) -> Result<(), Refusal> {
        let kick = defer.kick.as_ref().ok_or(Refusal::Invalid)?;
        let state = self.suspended(defer.id, defer.incarnation)?;
        if state.is_full() || kick.client_id.len() > MAX_CLIENT_ID {
            return Err(Refusal::Limit);
        }
        state.version += 1;
        state.kick_bytes += size_of_kick(kick);
        state.kicks.push_back(kick.clone());
        Ok(())
    }

    fn suspended(&mut self, id: u64, incarnation: u64) -> Result<&mut SuspensionState, Refusal> {
        let state = &mut self.current_member(id, incarnation)?.suspension;
        if state.current.is_some() { Ok(state) } else { Err(Refusal::NotSuspended) }
    }

    /// Returns a node's current suspension. A suspended node is still up.
    #[must_use]
    pub fn suspension(&self, id: u64) -> Option<&Suspension> {
        self.nodes.get(&id)?.suspension.current.as_ref()
    }

    /// Returns whether a node is up and not suspended.
    #[must_use]
    pub fn is_active(&self, id: u64) -> bool {
        self.nodes.get(&id).is_some_and(|member| member.node.up && member.suspension.current.is_none())
    }

    /// Returns the suspension version of a node's current incarnation, which starts at 0.
    #[must_use]
    pub fn suspension_version(&self, id: u64) -> u64 {
        self.nodes.get(&id).map_or(0, |member| member.suspension.version)
    }

    /// Returns the takeovers of a suspended node's clients that were recorded after its suspension version `after`.
    pub fn deferred_kicks(&self, id: u64, after: u64) -> impl Iterator<Item = &DeferredKick> {
        self.nodes.get(&id).into_iter().flat_map(move |member| {
            let state = &member.suspension;
            let newer = usize::try_from(state.version.saturating_sub(after)).unwrap_or(usize::MAX);
            state.kicks.iter().rev().take(newer)
        })
    }

    /// Returns whether no more takeovers can be recorded for a node, so that it must be declared down (P8).
    #[must_use]
    pub fn has_too_many_deferred_kicks(&self, id: u64) -> bool {
        self.nodes.get(&id).is_some_and(|member| member.suspension.is_full())
    }

    /// Returns the last suspensions of a node, or `None` if it has had none since it last stopped or crashed.
    #[must_use]
    pub fn instability(&self, id: u64) -> Option<&Instability> {
        self.nodes.get(&id)?.instability.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::control_command::Command;
    use crate::records::control_reply::Reply;
    use crate::records::{Bootstrap, ControlCommand, Node, NodeDown, NodeUp, Placement, Symptom};

    fn node(incarnation: u64) -> Node {
        Node { id: 1, incarnation, up: true, newest_level: SUSPENSION, ..Node::default() }
    }

    fn control(level: u32) -> Control {
        let placement = vec![Placement { voters: vec![1], ..Placement::default() }];
        let nodes = vec![node(1)];
        let form = Bootstrap { cluster_id: "c".into(), nodes, shards: 1, placement, level, replicas: 0 };
        let mut control = Control::new();
        apply(&mut control, 1, Command::Bootstrap(form)).unwrap();
        control
    }

    fn apply(control: &mut Control, at_ms: u64, command: Command) -> Result<(), Refusal> {
        match control.apply(&ControlCommand { at_ms, ..command.into() }).reply.unwrap() {
            Reply::Applied(_) => Ok(()),
            Reply::Ignored(ignored) => Err(ignored.reason()),
        }
    }

    fn suspend(base: u64) -> Command {
        Command::Suspend(Suspend { id: 1, incarnation: 1, base, symptom: Symptom::Link.into(), peer: 2 })
    }

    fn resume(base: u64) -> Command {
        Command::Resume(Resume { id: 1, incarnation: 1, base })
    }

    fn kick(client_id: &str) -> Command {
        let kick = Some(DeferredKick { client_id: client_id.to_owned(), epoch: 7 });
        Command::DeferKick(DeferKick { id: 1, incarnation: 1, kick })
    }

    #[test]
    fn node_resumes_only_when_it_has_applied_every_takeover() {
        let mut control = control(SUSPENSION);
        assert_eq!(apply(&mut control, 2, kick("a")), Err(Refusal::NotSuspended));
        for command in [suspend(0), kick("a"), kick("b")] {
            apply(&mut control, 3, command).unwrap();
        }
        assert!(control.node(1).unwrap().up && !control.is_active(1));
        let after = |version| control.deferred_kicks(1, version).map(|kick| kick.client_id.as_str());
        assert!(after(0).eq(["b", "a"]) && after(2).eq(["b"]) && after(3).next().is_none());
        assert_eq!(apply(&mut control, 4, resume(2)), Err(Refusal::StaleVersion));
        apply(&mut control, 5, resume(3)).unwrap();
        assert!(control.is_active(1) && control.deferred_kicks(1, 0).next().is_none());
        assert_eq!(apply(&mut control, 6, kick("c")), Err(Refusal::NotSuspended));
        assert_eq!(apply(&mut control, 6, suspend(0)), Err(Refusal::StaleVersion), "a late duplicate");
        apply(&mut control, 7, suspend(4)).unwrap();
        let instability = control.instability(1).unwrap();
        assert_eq!((instability.previous_ms, instability.last_ms), (3, 7));
    }

    #[test]
    fn suspension_survives_new_metadata_and_snapshots_but_not_its_incarnation() {
        let mut control = control(SUSPENSION);
        let draining = Command::NodeUp(NodeUp { node: Some(Node { draining: true, ..node(1) }) });
        for command in [suspend(0), kick("a"), draining] {
            apply(&mut control, 2, command).unwrap();
        }
        let restored = Control::decode_snapshot(&control.encode_snapshot()).unwrap();
        assert_eq!(restored.digest(), control.digest());
        assert_eq!(restored.suspension(1).map(Suspension::symptom), Some(Symptom::Link));
        assert_eq!((restored.suspension_version(1), restored.deferred_kicks(1, 0).count()), (2, 1));
        let down = Command::NodeDown(NodeDown { id: 1, incarnation: 1 });
        for end in [down, Command::NodeUp(NodeUp { node: Some(node(2)) })] {
            let mut control = restored.clone();
            apply(&mut control, 3, end).unwrap();
            assert_eq!((control.suspension(1), control.suspension_version(1)), (None, 0));
            assert!(control.instability(1).is_some());
            assert_eq!(apply(&mut control, 4, suspend(0)), Err(Refusal::StaleIncarnation));
        }
    }

    #[test]
    fn a_suspension_that_has_ended_is_forgotten_when_the_node_goes_down() {
        let mut control = control(SUSPENSION);
        for command in [suspend(0), resume(1), Command::NodeDown(NodeDown { id: 1, incarnation: 1 })] {
            apply(&mut control, 2, command).unwrap();
        }
        assert_eq!(control.instability(1), None);
    }

    #[test]
    fn takeovers_are_bounded() {
        let mut control = control(SUSPENSION);
        apply(&mut control, 2, suspend(0)).unwrap();
        let client_id = "c".repeat(1_024 - KICK_OVERHEAD);
        let accepted = (0..).take_while(|_| apply(&mut control, 3, kick(&client_id)).is_ok()).count();
        assert_eq!(accepted, MAX_DEFERRED_KICK_BYTES / 1_024);
        let restored = Control::decode_snapshot(&control.encode_snapshot()).unwrap();
        assert!(restored.has_too_many_deferred_kicks(1));
    }

    #[test]
    fn suspension_needs_its_feature_level() {
        assert_eq!(apply(&mut control(SUSPENSION - 1), 2, suspend(0)), Err(Refusal::Level));
    }
}
