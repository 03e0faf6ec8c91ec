//! Gives one user a role with a small queue limit, so that the queues of its sessions overflow and no others do.

use std::sync::Arc;

use anyhow::{Context as _, bail};
use tokio::sync::oneshot::error::TryRecvError;
use zwerm_access::{Change, Origin, Role, RoleLimits, User};
use zwerm_cluster::ChangeAccess;

use super::World;
use crate::client::{SMALL_QUEUE_MESSAGES, SMALL_QUEUE_USER};

const ROLE: &str = "small-queue";

impl World {
    /// Adds the user and its role, and waits until they are in effect. No client runs meanwhile.
    pub(super) fn add_small_queue_user(&mut self) -> anyhow::Result<()> {
        let limits =
            RoleLimits { max_queued_messages: Some(SMALL_QUEUE_MESSAGES.into()), ..RoleLimits::default() };
        let user = User { roles: vec![ROLE.to_owned()], ..User::default() };
        let changes = vec![
            Change::Role(ROLE.into(), Some(Arc::new(Role { limits, ..Role::default() }))),
            Change::User(SMALL_QUEUE_USER.into(), Some(Arc::new(user))),
        ];
        self.change_policy(changes).context("failed to add the user with a small queue")
    }

    /// Changes the access policy, and waits until that is in effect. No client runs meanwhile.
    pub(super) fn change_policy(&mut self, changes: Vec<Change>) -> anyhow::Result<()> {
        let change = |base| ChangeAccess { changes, base, origin: Origin::Api, by: "limits".to_owned() };
        let mut response = self.nodes[0].change_access(change).context("the first node is not running")?;
        loop {
            match response.try_recv() {
                Ok(result) => return Ok(result.map(drop)?),
                Err(TryRecvError::Empty) => self.step(false)?,
                Err(TryRecvError::Closed) => {
                    bail!("the node stopped during the change")
                }
            }
        }
    }
}
