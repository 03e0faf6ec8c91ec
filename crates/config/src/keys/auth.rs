//! The keys of `[auth]`.

use super::key::{Key, key};
use crate::Config;

pub(super) const KEYS: &[Key<Config>] = &[
    key(
        "users_file",
        |c| &mut c.auth.users_file,
        "Password file of users that may connect to this node, in addition to the users of the cluster. It has one \
         `name:credential` per line, and `zwerm passwd` writes it. These users authenticate with a password, or with \
         SCRAM-SHA-256 or SCRAM-SHA-512 (enhanced authentication, MQTT 5.0 section 4.12). The file is reloaded when \
         it changes. A listener can have its own file.",
    ),
    key(
        "policy_file",
        |c| &mut c.auth.policy_file,
        "The [access control policy](../guides/users-and-roles.md#loading-the-policy-from-a-file) of the whole \
         cluster, for teams that keep it in Git: a TOML file, or a directory whose `*.toml` files are read as one. \
         `zwerm ctl policy show` prints the format. Give all nodes the same policy. Each change is applied once, and \
         `zwerm ctl` cannot modify entries that come from the file. A missing or invalid file is logged and changes \
         nothing. Until a policy file has been applied in the cluster, the node is not ready and accepts no clients.",
    ),
    key(
        "require_policy",
        |c| &mut c.auth.require_policy,
        "Reject all clients until the cluster has a user or a changed role, for example from `zwerm ctl policy \
         apply`. Without this key, a new cluster allows everything until then. The node reports that it is ready in \
         the meantime. `zwerm import` sets this key.",
    ),
    key(
        "include_mount_point",
        |c| &mut c.auth.include_mount_point,
        "Whether rules in tokens, ACL rows and the HTTP service see topics with the client's [mount \
         point](../guides/mount-points.md), as in Mosquitto. By default they see topics as the client does. \
         Roles always see the full topic.",
    ),
];
