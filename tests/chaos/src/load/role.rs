//! The roles of the clients that are pinned to a node in order to measure it.
//!
//! A client ID has the form `ROLE-NODE-NUMBER`, so the history shows both the role and the node. Start at `Role::of`.

use crate::network::Side;

/// What a pinned client measures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Role {
    /// It publishes to subscribers of all kinds, which move between the nodes.
    Probe,
    /// It publishes to a persistent session only.
    PersistentProbe,
    /// It publishes to a clean session on every node.
    CleanProbe,
    /// It connects, subscribes and leaves.
    Newcomer,
    /// It has a will and never leaves.
    Resident,
}

impl Role {
    const ALL: [Self; 5] =
        [Self::Probe, Self::PersistentProbe, Self::CleanProbe, Self::Newcomer, Self::Resident];

    fn name(self) -> &'static str {
        match self {
            Self::Probe => "probe",
            Self::PersistentProbe => "persistent_probe",
            Self::CleanProbe => "clean_probe",
            Self::Newcomer => "newcomer",
            Self::Resident => "resident",
        }
    }

    /// Returns the ID of a client with this role.
    pub(crate) fn client_id(self, node: Side, number: u32) -> String {
        format!("{}-{node}-{number}", self.name())
    }

    /// Returns the role and the node of a client, or `None` if it is not pinned.
    pub(crate) fn of(client_id: &str) -> Option<(Self, Side)> {
        let mut parts = client_id.split('-');
        let name = parts.next()?;
        let role = Self::ALL.into_iter().find(|role| role.name() == name)?;
        Some((role, parts.next()?.parse().ok()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_id_shows_the_role_and_the_node() {
        for role in Role::ALL {
            assert_eq!(Role::of(&role.client_id(3, 17)), Some((role, 3)));
        }
        assert_eq!(Role::of("follower-3"), None);
    }
}
