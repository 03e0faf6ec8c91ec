//! Warns about a stream that is valid, but costs more than its author may expect. Start at [`warnings`].

use zwerm_cluster::ClusterData;
use zwerm_connector::Definition;
use zwerm_state_machine::records::StreamSettings;

use super::definition::stream_settings;

/// The memory that each replica needs for a message of a stream; see docs/internals/performance.md.
const MEMORY_PER_MESSAGE: u64 = 110;
/// The size of a small encoded message, by which `max_bytes` also limits their number.
const MIN_MESSAGE_BYTES: u64 = 32;

/// The resources of a node, as far as they are known.
#[derive(Debug, Clone, Copy, Default)]
pub struct Capacity {
    /// Its memory limit.
    pub memory_bytes: Option<u64>,
    /// The size of the volume with its data.
    pub volume_bytes: Option<u64>,
}

/// Returns the warnings about a connector that has just been stored, if it is a stream.
pub(crate) fn warnings(cluster: &ClusterData, definition: &Definition, capacity: Capacity) -> Vec<String> {
    let Some(settings) = stream_settings(definition) else { return Vec::new() };
    let mut warnings = Vec::new();
    if definition.common.from.iter().any(|filter| filter.0.as_str() == "#") {
        warnings.push(
            "with the filter #, every QoS 1 and 2 message waits until this stream's shard has it on disk, and is \
             rejected while that disk is full; keep only the topics whose history you need"
                .to_owned(),
        );
    }
    let access = cluster.control.access();
    let unknown = settings.readers.iter().filter(|role| !access.policy.roles.contains_key(role.as_str()));
    warnings.extend(
        unknown.map(|role| format!("readers has {role:?}, which is not a role; see `zwerm ctl role list`")),
    );
    let control = cluster.control.state();
    let streams: Vec<_> =
        control.connectors().iter().filter_map(|connector| connector.stream.as_ref()).collect();
    warnings.extend(capacity.warnings(&streams));
    warnings
}

impl Capacity {
    fn warnings(self, streams: &[&StreamSettings]) -> impl Iterator<Item = String> {
        let messages =
            |stream: &&StreamSettings| stream.max_messages.min(stream.max_bytes / MIN_MESSAGE_BYTES);
        let memory = streams.iter().map(messages).sum::<u64>().saturating_mul(MEMORY_PER_MESSAGE);
        let disk: u64 = streams.iter().map(|stream| stream.max_bytes).sum();
        let of_memory = self.memory_bytes.filter(|limit| memory > limit / 4).map(|limit| {
            format!(
                "all streams together can take {} MiB of memory on a node, which is more than a quarter of its {} MiB; \
                 lower max_messages",
                memory >> 20,
                limit >> 20
            )
        });
        let of_disk = self.volume_bytes.filter(|size| disk > size / 2).map(|size| {
            format!(
                "all streams together can take {} MiB of disk on a node, which is more than half of its {} MiB; lower \
                 max_bytes",
                disk >> 20,
                size >> 20
            )
        });
        of_memory.into_iter().chain(of_disk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_streams_count_together() {
        let stream =
            StreamSettings { max_messages: 1_000_000, max_bytes: 256 << 20, ..StreamSettings::default() };
        let capacity = Capacity { memory_bytes: Some(512 << 20), volume_bytes: Some(1 << 30) };
        assert_eq!([1, 2, 3].map(|count| capacity.warnings(&vec![&stream; count]).count()), [0, 1, 2]);
        assert_eq!(Capacity::default().warnings(&[&stream; 9]).count(), 0);
    }
}
