//! The storage faults that the nemesis injects: damage on one node at a time, and full disks on any number of them.
//!
//! A fault lasts until its node is ready again with verified storage, rebuilt or not. Start at [`StorageFault::begin`].

use crate::net::HostId;
use crate::node::Node;
use crate::recorder::Recorder;
use crate::rng::Rng;
use crate::volume::{Directory, FileDamage, Volume};

/// How much older than the volume a restored snapshot is.
const SNAPSHOT_AGE_MS: std::ops::Range<u64> = 200..3_000;
/// How long a node runs with a damaged file before it is restarted, or how long it is down.
const PAUSE_MS: std::ops::Range<u64> = 50..3_000;

/// A kind of storage fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// A file of a stopped node is damaged.
    Stopped(FileDamage),
    /// A file of a running node is damaged.
    Running(FileDamage),
    RollBackVolume,
    RollBackFolder,
    RollBackDatabase,
    LoseDatabase,
    FailSync,
}

const KINDS: [Kind; 15] = [
    Kind::Stopped(FileDamage::FlipBit),
    Kind::Stopped(FileDamage::ZeroPage),
    Kind::Stopped(FileDamage::Truncate),
    Kind::Stopped(FileDamage::Delete),
    Kind::Running(FileDamage::FlipBit),
    Kind::Running(FileDamage::ZeroPage),
    Kind::Running(FileDamage::Truncate),
    Kind::Running(FileDamage::Delete),
    Kind::RollBackVolume,
    Kind::RollBackVolume,
    Kind::RollBackVolume,
    Kind::RollBackFolder,
    Kind::RollBackDatabase,
    Kind::LoseDatabase,
    Kind::FailSync,
];

enum Phase {
    /// The node keeps running until it is stopped and damaged. Holds a snapshot from when the fault began.
    Waiting(Box<Volume>),
    /// The node is about to be restarted.
    Restarting,
    /// The node has to recover by itself.
    Recovering,
}

/// The storage fault of one node.
pub(crate) struct StorageFault {
    pub(crate) host: HostId,
    kind: Kind,
    phase: Phase,
    due_ms: u64,
    rng: Rng,
}

impl StorageFault {
    /// Begins a random fault on a node.
    pub(crate) fn begin(node: &mut Node, now_ms: u64, mut rng: Rng, recorder: &mut Recorder) -> Self {
        let host = node.host;
        let kind = rng.pick(&KINDS).unwrap_or(Kind::FailSync);
        node.may_be_damaged = true;
        let (phase, pause) = match kind {
            Kind::Running(damage) => {
                recorder.fault(
                    now_ms,
                    format!("storage of running {host}: {}", node.volume.damage_file(damage, &mut rng)),
                );
                (Phase::Restarting, PAUSE_MS)
            }
            Kind::FailSync => {
                recorder.fault(now_ms, format!("the syncs of {host} fail"));
                let directory =
                    rng.pick(&[Directory::Log, Directory::Log, Directory::Queues]).unwrap_or(Directory::Log);
                node.volume.directory(directory).fail_syncs();
                (Phase::Restarting, PAUSE_MS)
            }
            _ => (Phase::Waiting(Box::new(node.volume.copy())), SNAPSHOT_AGE_MS),
        };
        Self { host, kind, phase, due_ms: now_ms + rng.within(pause), rng }
    }

    /// Takes the next step if it is due. Returns true when the node has recovered.
    pub(crate) fn advance(
        &mut self,
        node: &mut Node,
        now_ms: u64,
        recorder: &mut Recorder,
    ) -> anyhow::Result<bool> {
        if now_ms < self.due_ms {
            return Ok(false);
        }
        match std::mem::replace(&mut self.phase, Phase::Recovering) {
            Phase::Waiting(snapshot) => {
                if self.rng.percent(50) {
                    node.kill()
                } else {
                    node.crash(self.rng.fork())
                }
                let description = self.damage(&mut node.volume, *snapshot);
                recorder.fault(now_ms, format!("storage of stopped {}: {description}", self.host));
                (self.phase, self.due_ms) = (Phase::Restarting, now_ms + self.rng.within(PAUSE_MS));
            }
            Phase::Restarting => {
                recorder.fault(now_ms, format!("{} is restarted", self.host));
                node.crash(self.rng.fork());
                node.start(now_ms, self.rng.fork())?;
            }
            Phase::Recovering if node.is_verified() => {
                recorder.fault(now_ms, format!("repaired: the storage of {}", self.host));
                node.may_be_damaged = false;
                return Ok(true);
            }
            Phase::Recovering => self.due_ms = now_ms + 50,
        }
        Ok(false)
    }

    fn damage(&mut self, volume: &mut Volume, snapshot: Volume) -> String {
        match self.kind {
            Kind::Stopped(harm) => return volume.damage_file(harm, &mut self.rng),
            Kind::RollBackVolume => *volume = snapshot,
            Kind::RollBackFolder => {
                let directory = self.rng.pick(&Directory::ALL).unwrap_or(Directory::Log);
                volume.replace_directory(directory, &snapshot);
                return format!("{directory:?} is rolled back");
            }
            Kind::RollBackDatabase => volume.database = snapshot.database,
            Kind::LoseDatabase => volume.database = Default::default(),
            Kind::Running(_) | Kind::FailSync => {}
        }
        format!("{:?}", self.kind)
    }
}
