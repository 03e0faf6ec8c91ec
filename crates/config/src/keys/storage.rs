//! The keys of `[storage]`.

use super::key::{Key, key, within};
use crate::Config;

pub(super) const KEYS: &[Key<Config>] = &[
    key(
        "sync",
        |c| &mut c.storage.sync,
        "When a write counts as durable and may be acknowledged. With `fsync`, it must have reached the disk. With \
         `os`, it only has to reach the operating system. That is faster, but a failure of the machine, as opposed \
         to the process, can lose acknowledged data. `zwerm status` and `zwerm_store_sync_info` report the active \
         mode.",
    ),
    within(
        8 << 20,
        1 << 40,
        &key(
            "cache_size",
            |c| &mut c.storage.cache_size,
            "The size of the database's page cache. Queued messages are stored in journals, which do not use it \
             and are read through the operating system's cache. The default is at most 1/32 of `limits.memory`, \
             and the cache never takes more than a quarter.",
        ),
    ),
    within(
        0,
        366 * 86_400,
        &key(
            "scrub_interval",
            |c| &mut c.storage.scrub_interval,
            "Seconds between background integrity checks (scrubs) of all stored data. With 0, the data is checked \
             only at startup and by `zwerm ctl node verify`.",
        ),
    ),
    within(
        64 << 10,
        1 << 40,
        &key(
            "scrub_rate",
            |c| &mut c.storage.scrub_rate,
            "Rate limit for the reads of an integrity check, in bytes per second.",
        ),
    ),
    key(
        "warn_free",
        |c| &mut c.storage.warn_free,
        "The free space on the volume below which the server log and `zwerm status` show a warning that lists the \
         largest queues. `auto` is 20% of the volume and at most 10 GiB. It is always at least 1.5 times `min_free`.",
    ),
    key(
        "min_free",
        |c| &mut c.storage.min_free,
        "The free space on the volume below which this node counts as full; see [Disk \
         space](../operations/disk-space.md). `auto` is 10% of the volume and at most 1 GiB. It is always at least \
         the reserve that the node needs to keep running: 16 MiB plus an eighth of the volume, up to 256 MiB.",
    ),
    key(
        "ballast",
        |c| &mut c.storage.ballast,
        "Size of the file `ballast` in the data directory, which the node deletes to keep running when something \
         else fills the volume. `auto` is a sixteenth of the volume, from 12 to 64 MiB. With 0 there is no such \
         file.",
    ),
    key(
        "when_full",
        |c| &mut c.storage.when_full,
        "What happens when a majority of a shard's replicas are full. With `reject`, messages that would be stored \
         are rejected (MQTT 5) or wait (MQTT 3.x). With `trim_largest_queues`, the oldest messages of the largest \
         queues are dropped, even though they were acknowledged. Use the same value on all nodes.",
    ),
];
