//! The keys of `[cluster]`.

use zwerm_state_machine::level::NEWEST;

use super::key::{Key, key, within};
use crate::Config;

pub(super) const KEYS: &[Key<Config>] = &[
    key(
        "listen",
        |c| &mut c.cluster.listen,
        "The address on which this node accepts connections from other nodes (gRPC).",
    ),
    key(
        "advertise",
        |c| &mut c.cluster.advertise,
        "The `host:port` at which other nodes reach this node. The default is `listen`. It is required when `listen` \
         is a wildcard address such as 0.0.0.0.",
    ),
    key(
        "peers",
        |c| &mut c.cluster.peers,
        "The `host:port` of other nodes. The list may include this node. Host names are resolved again for every \
         connection attempt.",
    ),
    key(
        "secret_file",
        |c| &mut c.cluster.secret_file,
        "File with the cluster secret. Nodes that share the secret authenticate each other with it, trust no other \
         peers, and encrypt their traffic with TLS 1.3. The secret must be random: one line of at least 32 letters, \
         digits and symbols. A secret on a second line is also accepted, so you can [rotate the \
         secret](../operations/securing-a-cluster.md#rotating-the-cluster-secret) without downtime. The file is \
         checked for changes every two seconds.",
    ),
    key(
        "cert",
        |c| &mut c.cluster.cert,
        "PEM file with this node's certificate, for [mutual TLS between \
         nodes](../operations/securing-a-cluster.md#with-certificates-mutual-tls) instead of `secret_file`. The \
         certificate needs the usages `server auth` and `client auth`. This file, `key` and `ca` are checked for \
         changes every two seconds.",
    ),
    key(
        "key",
        |c| &mut c.cluster.key,
        "PEM file with the private key for `cert`, without a passphrase. RSA, EC (P-256 or P-384) and Ed25519 keys \
         are supported.",
    ),
    key(
        "ca",
        |c| &mut c.cluster.ca,
        "With `cert`: PEM file with the certificate authorities (CAs) that sign node certificates.",
    ),
    key(
        "peer_names",
        |c| &mut c.cluster.peer_names,
        "With `ca`: DNS names or URIs. A node's certificate must contain one of them. `*` matches one whole label or \
         path segment, as in `\"*.zwerm-headless.mqtt.svc.cluster.local\"` or \
         `\"spiffe://example.org/ns/*/sa/zwerm\"`.",
    ),
    key(
        "allow_plaintext",
        |c| &mut c.cluster.allow_plaintext,
        "With `true`, nodes communicate in plaintext, without TLS or authentication, and **anyone who can reach \
         `listen` gains full control of the cluster**. It is required when `listen` is not a loopback address and \
         neither `secret_file` nor `cert` is set. With `\"accept\"`, the node uses TLS with the peers that support \
         it and plaintext with the others, for [migrating from plaintext to \
         TLS](../operations/securing-a-cluster.md#migrating-from-plaintext-to-tls).",
    ),
    within(
        0,
        1_000,
        &key(
            "bootstrap_expect",
            |c| &mut c.cluster.bootstrap_expect,
            "A new cluster is bootstrapped once, when this many empty nodes have discovered each other. A node with \
             data never bootstraps a cluster, and an empty node that finds an existing cluster joins it instead. \
             With 0, the node only joins.",
        ),
    ),
    within(
        1,
        1_024,
        &key(
            "shards",
            |c| &mut c.cluster.shards,
            "The number of shards. It is fixed when the cluster is bootstrapped, and the key is ignored afterward. \
             `zwerm restore --shards` [changes it](../operations/backup.md#changing-the-number-of-shards).",
        ),
    ),
    within(
        1,
        7,
        &key(
            "replicas",
            |c| &mut c.cluster.replicas,
            "The replication factor of a new cluster: 1, 3, 5 or 7 replicas of each shard, or one per node if there \
             are fewer nodes. Three replicas tolerate one failed node at a time, and five tolerate two. The key is \
             ignored after bootstrap; use `zwerm ctl cluster replicas` to change the factor.",
        ),
    ),
    within(
        1,
        NEWEST as u64,
        &key(
            "max_level",
            |c| &mut c.cluster.max_level,
            "The highest feature level to which the cluster may rise. Setting it to the current level before an \
             [upgrade](../operations/upgrades.md) keeps a rollback possible. A value below 7 counts as 7. The default \
             is the newest level that this version supports.",
        ),
    ),
    within(
        100,
        1_000_000,
        &key(
            "snapshot_entries",
            |c| &mut c.cluster.snapshot_entries,
            "The number of log entries after which a Raft group takes a snapshot and purges its log. Unless the value is \
             below the default, a group with a large state also waits until that log is as large as its previous \
             snapshot. A tenth of this number is kept for followers that lag slightly; a follower that lags further is \
             sent the snapshot. An entry is a batch of commands. A lower value means less to replay at a restart, but \
             more disk writes. The default is lower if `limits.memory` requires that.",
        ),
    ),
    within(
        0,
        64,
        &key(
            "commit_interval_ms",
            |c| &mut c.cluster.commit_interval_ms,
            "Milliseconds for which a retained message, or one for a persistent session, may wait to share its commit \
             with others. A higher value saves CPU time and disk writes, and adds latency. Messages wait only on a busy \
             node, and seldom if their publisher waits for each acknowledgment. With 0, none waits. An acknowledgment \
             always follows the commit. Set the same value on all nodes.",
        ),
    ),
    within(
        1,
        3_600,
        &key(
            "failure_timeout",
            |c| &mut c.cluster.failure_timeout,
            "Seconds that a node may be suspended before it is declared down. A node that is paused, has a stalled \
             disk or cannot reach another node is suspended after about 2 seconds, and its clients stay connected. \
             When it is declared down, they are disconnected and their wills are published. Until then, QoS 1 and 2 \
             messages for its clean sessions may not be acknowledged. A crashed process is declared down after 2 \
             seconds, whatever the value. Set the same value on all nodes, because that of the control group's \
             leader counts.",
        ),
    ),
    within(
        0,
        604_800,
        &key(
            "replace_after",
            |c| &mut c.cluster.replace_after,
            "Seconds that a node may be down before its replicas are moved to other nodes, so that another failure \
             does not make its shards unavailable. This requires more nodes than replicas. When the node returns, it \
             is assigned its share of replicas again. With 0, replicas are never moved for this reason.",
        ),
    ),
    key(
        "kubernetes_statefulset",
        |c| &mut c.cluster.kubernetes_statefulset,
        "The name of the StatefulSet that this node's pod belongs to. On SIGTERM, the node queries the Kubernetes \
         API to find out whether its pod is being removed. If so, it leaves the cluster before it shuts down. If the \
         key is empty, the node only shuts down.",
    ),
    within(
        1,
        86_400,
        &key(
            "leave_grace",
            |c| &mut c.cluster.leave_grace,
            "With `kubernetes_statefulset`: the timeout, in seconds, for handing over this node's shards when it \
             leaves. After that, the other nodes finish without it. While the Kubernetes API does not respond, the \
             node keeps serving and retries for up to half of this time.",
        ),
    ),
    within(
        0,
        86_400,
        &key(
            "quorum_grace",
            |c| &mut c.cluster.quorum_grace,
            "Seconds that the node keeps serving after SIGTERM if other nodes are down or lagging and a shard would \
             lose its quorum without this node. It does not wait if all nodes are shutting down, or if the quorum is \
             already lost. Add this time to the kill timeout of the process supervisor.",
        ),
    ),
];
