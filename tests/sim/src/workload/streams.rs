//! Two streams of the topics that the other clients publish to, and their readers. One stream keeps everything, and the
//! limits of the other overtake its readers.

use serde_json::{Value, json};
use zwerm_wire::QoS;

use crate::client::{ReaderPlan, StreamReader};
use crate::net::HostId;
use crate::rng::Rng;

const FIRST_READER_HOST: HostId = 16_000;

/// The definition of a stream.
#[derive(Debug, Clone)]
pub(crate) struct StreamPlan {
    pub(crate) name: &'static str,
    pub(crate) filters: &'static [&'static str],
    /// Its limits, as settings.
    pub(crate) limits: Value,
    /// The number of the newest messages that they never remove.
    pub(crate) keeps: u64,
}

impl StreamPlan {
    /// Returns a stream whose limits no run reaches. It has the topic that the ACL denies at times.
    pub(crate) fn complete() -> Self {
        Self { name: "all", filters: &["t/#", "f/#"], limits: json!({}), keeps: 1_000_000 }
    }
}

/// The streams of a run, and their readers.
#[derive(Default)]
pub(crate) struct StreamWorkload {
    pub(crate) streams: Vec<StreamPlan>,
    pub(crate) readers: Vec<StreamReader>,
}

/// Returns the streams and readers of a run, which depend on the seed alone.
pub(crate) fn streams(seed: u64) -> StreamWorkload {
    let mut rng = Rng::new(seed.rotate_left(12)).fork();
    let count = rng.within(1..120);
    let (limits, keeps) = match rng.within(0..4) {
        0 => (json!({ "max_age": "1s" }), 0),
        // No message of the workload is too large for this.
        1 => (json!({ "max_bytes": 100_000 }), 1),
        _ => (json!({ "max_messages": count }), count),
    };
    let streams = vec![StreamPlan::complete(), StreamPlan { name: "tail", filters: &["t/#"], limits, keeps }];
    let mut readers = Vec::new();
    for stream in &streams {
        for start in [None, None, Some("-2s")] {
            let plan = ReaderPlan {
                stream: stream.name,
                start,
                qos: if rng.percent(70) { QoS::AtLeastOnce } else { QoS::AtMostOnce },
                online_ms: if rng.percent(75) { 100..4_000 } else { ReaderPlan::FOREVER_MS },
                offline_ms: 1..if rng.percent(50) { 50 } else { 4_000 },
            };
            let number = readers.len() as u64;
            readers.push(StreamReader::new(
                &format!("reader{number}"),
                FIRST_READER_HOST + number,
                plan,
                rng.fork(),
            ));
        }
    }
    StreamWorkload { streams, readers }
}
