//! The route changes of several nodes and shards in one log entry.
//!
//! A batch has the same effect as its commands would have in consecutive entries. Each is applied or ignored on its own,
//! and gets its own reply. Start at [`RouteBatch::decoded`].

use prost::Message as _;

use crate::records::control_command::Command;
use crate::records::{ControlCommand, RouteBatch};

impl ControlCommand {
    /// Returns whether the command changes the routes of one node or shard, and so may be part of a [`RouteBatch`].
    #[must_use]
    pub fn is_route_change(&self) -> bool {
        matches!(self.command, Some(Command::Routes(_) | Command::ShardRoutes(_)))
    }
}

impl RouteBatch {
    /// Returns the commands in order. Anything but a route change becomes an empty command, which is ignored.
    pub fn decoded(&self) -> impl Iterator<Item = ControlCommand> {
        let decode = |bytes: &bytes::Bytes| ControlCommand::decode(bytes.clone()).ok();
        self.commands
            .iter()
            .map(move |bytes| decode(bytes).filter(ControlCommand::is_route_change).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Control;
    use crate::records::{Node, NodeDown, Route, Routes};

    #[test]
    fn batch_equals_its_route_changes_and_ignores_everything_else() {
        let node = Node { id: 9, incarnation: 1, ..Node::default() };
        let mut separate = Control::reseed("c", 1, node, 1).unwrap();
        let mut batched = separate.clone();
        let incarnation = separate.node(9).unwrap().incarnation;
        let routes = |version, filter: &str| {
            let set = vec![Route { filter: format!("$share/g/{filter}"), members: 1, ..Route::default() }];
            let routes = Routes { node: 9, incarnation, version, set, ..Routes::default() };
            ControlCommand::from(Command::Routes(routes))
        };
        let changes = [routes(1, "a"), routes(1, "stale"), routes(2, "invalid/#/"), routes(3, "b")];
        for change in &changes {
            separate.apply(change);
        }
        let down = ControlCommand::from(Command::NodeDown(NodeDown { id: 9, incarnation }));
        let encoded = changes.iter().chain([&down]).map(|command| command.encode_to_vec().into());
        let commands = [bytes::Bytes::from_static(b"\xff")].into_iter().chain(encoded).collect();
        batched.apply(&Command::RouteBatch(RouteBatch { commands }).into());
        assert_eq!((batched.routes_version(9), batched.digest()), (3, separate.digest()));
    }
}
