//! Crash tests for the journal: the process is killed or loses power between any two disk operations. Mutation tests
//! check that breaking a safety rule is detected. Start at [`survives`].

use std::cell::Cell;
use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use super::tests::config;
use super::*;
use crate::CrashPoint;

/// A safety rule of the journal that a test can disable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rule {
    /// A file is reused only after a frame that excludes it is on disk.
    ReuseAfterExclusion,
    /// A segment is synced before the next one begins.
    SealWhenSynced,
    /// A file's directory entry is synced before the file is used.
    NameSynced,
    /// A frame has the next sequence number and the same segment as its predecessor.
    NumbersInOrder,
    /// A frame never follows one of a later generation.
    GenerationsInOrder,
    /// A value is accepted only if its checksum matches.
    ValuesChecked,
}

thread_local! {
    static BROKEN: Cell<Option<Rule>> = const { Cell::new(None) };
}

pub(super) fn is_broken(rule: Rule) -> bool {
    BROKEN.get() == Some(rule)
}

/// An operation on a journal.
#[derive(Debug, Clone)]
enum Step {
    /// Commits keys, each with the length of its value or `None` for a deletion.
    Commit(Vec<(u8, Option<u16>)>),
    Sync,
}

/// A process that opens the journal.
#[derive(Debug, Clone, Default)]
struct Process {
    steps: Vec<Step>,
    /// The number of disk operations after which the process is killed.
    calls: Option<u32>,
    /// If set, power is lost, and these flags select the unsynced changes that survive. Otherwise the process is only
    /// killed.
    written: Option<Vec<bool>>,
}

fn processes(steps: impl Strategy<Value = Vec<Step>>, calls: u32) -> impl Strategy<Value = Vec<Process>> {
    let written = prop::option::weighted(0.7, prop::collection::vec(any::<bool>(), 1..12));
    let process = (steps, prop::option::of(0..calls), written);
    prop::collection::vec(
        process.prop_map(|(steps, calls, written)| Process { steps, calls, written }),
        1..14,
    )
}

fn long_processes() -> impl Strategy<Value = Vec<Process>> {
    // With few distinct lengths, a frame often ends where a lost one did, so that stale frames appear to follow it.
    let len = prop_oneof![8 => Just(600), 4 => Just(60), 1 => Just(0), 1 => 0_u16..1_500];
    let write = (0_u8..12, prop::option::weighted(0.8, len));
    let step =
        prop_oneof![8 => prop::collection::vec(write, 1..3).prop_map(Step::Commit), 3 => Just(Step::Sync)];
    processes(prop::collection::vec(step, 0..40), 40)
}

/// Generates frames that end where lost ones did: a large frame plus the empty first frame of a generation is as long
/// as two small ones.
fn short_processes() -> impl Strategy<Value = Vec<Process>> {
    let len = prop::sample::select(vec![600, 1_213]);
    let commit = (0_u8..8, len).prop_map(|(key, len)| Step::Commit(vec![(key, Some(len))]));
    processes(prop::collection::vec(prop_oneof![6 => commit, 1 => Just(Step::Sync)], 0..10), 16)
}

type Map = BTreeMap<Bytes, Bytes>;

/// The states that a journal may validly recover to.
struct Model {
    /// The state at the last sync, and after each commit begun since.
    states: Vec<Map>,
    /// The bytes that values are made of.
    fill_bytes: std::iter::Cycle<std::ops::Range<u8>>,
}

impl Model {
    fn batch(&mut self, writes: &[(u8, Option<u16>)]) -> Batch {
        let mut batch = Batch::new();
        let mut state = self.states.last().unwrap().clone();
        let fill_byte = self.fill_bytes.next().unwrap();
        for &(key, len) in writes {
            if let Some(len) = len {
                let value = Bytes::from(vec![fill_byte; usize::from(len)]);
                batch.put([key], value.clone());
                state.insert(vec![key].into(), value);
            } else {
                batch.delete([key]);
                state.remove([key].as_slice());
            }
        }
        self.states.push(state);
        batch
    }

    /// Runs steps on a journal that was just opened.
    fn play(&mut self, journal: &Journal, steps: &[Step]) -> Result<(), StoreError> {
        let read = || journal.scan(&[], &[0xff], usize::MAX, false).map(Map::from_iter);
        let found = read()?;
        if !self.states.contains(&found) {
            return Err(StoreError::Damaged(
                "the recovered state did not exist at or after the last sync".to_owned(),
            ));
        }
        // A recovered state has been observed and is not synced again, so it must already be durable.
        self.states = vec![found];
        for step in steps {
            match step {
                Step::Commit(writes) => journal.commit(self.batch(writes))?,
                Step::Sync => {
                    journal.sync()?;
                    self.states.drain(..self.states.len() - 1);
                }
            }
            if self.states.last() != Some(&read()?) {
                return Err(StoreError::Damaged(format!("wrong state after {step:?}")));
            }
        }
        Ok(())
    }
}

/// Checks that every start recovers the state after some commit, no older than the last sync.
fn survives(processes: &[Process], config: JournalConfig) -> Result<(), String> {
    let crash_point = CrashPoint::default();
    let disk = Arc::new(MemoryDisk::with_crash_point(&crash_point));
    Journal::create(disk.clone(), config).unwrap();
    // Few distinct values produce many duplicates.
    let fill_bytes = if config.dedup_from.is_some() { 0..3 } else { 0..u8::MAX };
    let mut model = Model { states: vec![Map::new()], fill_bytes: fill_bytes.cycle() };
    for (number, process) in processes.iter().chain([&Process::default()]).enumerate() {
        crash_point.crash_after(process.calls.unwrap_or(u32::MAX));
        match Journal::open(disk.clone(), config).and_then(|journal| model.play(&journal, &process.steps)) {
            Err(StoreError::Io { .. }) if crash_point.has_crashed() => {}
            ended => ended.map_err(|error| format!("process {number}: {error}"))?,
        }
        if let Some(written) = &process.written {
            let mut written = written.iter().cycle();
            disk.crash(|| *written.next().unwrap());
        }
    }
    if disk.bytes() < 200_000 { Ok(()) } else { Err(format!("{} bytes remain on disk", disk.bytes())) }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 800, failure_persistence: None, ..Default::default() })]

    #[test]
    fn crash_loses_only_unsynced_commits(
        processes in prop_oneof![long_processes(), short_processes()], writes_summaries: bool, one_copy: bool, is_rarely_synced: bool
    ) {
        let config = JournalConfig { writes_summaries, dedup_from: one_copy.then_some(60), is_rarely_synced, ..config() };
        prop_assert_eq!(survives(&processes, config), Ok(()));
    }
}

#[test]
fn each_broken_rule_is_detected() {
    use Rule::*;
    for rule in
        [ReuseAfterExclusion, SealWhenSynced, NameSynced, NumbersInOrder, GenerationsInOrder, ValuesChecked]
    {
        let mut runner = TestRunner::deterministic();
        let processes = prop_oneof![long_processes(), short_processes()];
        let mut cases = (0..20_000).map(|_| processes.new_tree(&mut runner).unwrap().current());
        BROKEN.set(Some(rule));
        let found = cases.find(|processes| survives(processes, config()).is_err());
        BROKEN.set(None);
        let found = found.unwrap_or_else(|| panic!("breaking {rule:?} was not detected"));
        assert_eq!(survives(&found, config()), Ok(()), "the failure is not caused by {rule:?}");
    }
}

#[test]
fn file_created_by_a_killed_process_keeps_later_synced_data() {
    // The second commit begins a new segment.
    let steps = |key| vec![Step::Commit(vec![(key, Some(3_000))]), Step::Sync];
    for calls in 0..16 {
        let killed = Process { steps: [steps(0), steps(1)].concat(), calls: Some(calls), written: None };
        let cut = Process { steps: steps(2), calls: None, written: Some(vec![false]) };
        assert_eq!(survives(&[killed, cut], config()), Ok(()), "killed after {calls} calls");
    }
}

#[test]
fn lost_segment_stays_lost_after_a_crash_while_clearing_it() {
    let put = |len| Step::Commit(vec![(0, Some(len))]);
    // The first power loss keeps the head of a frame, and the second keeps the rest of its value.
    let processes = [
        Process {
            steps: vec![put(4_500), put(1_000)],
            calls: None,
            written: Some(vec![true, true, false, true]),
        },
        Process { calls: Some(1), ..Process::default() },
        Process {
            steps: vec![put(1), put(1), put(1_000)],
            calls: None,
            written: Some(vec![false, true, false, false]),
        },
    ];
    assert_eq!(survives(&processes, JournalConfig { dedup_from: Some(60), ..config() }), Ok(()));
}

#[test]
fn first_frame_of_a_generation_is_not_durable_before_earlier_frames() {
    let process = |lengths: [u16; 2]| Process {
        steps: (0..).zip(lengths).map(|(key, len)| Step::Commit(vec![(key, Some(len))])).collect(),
        ..Process::default()
    };
    for calls in 0..5 {
        // The third process would reuse the generation of the second, and end its segment right before that one's
        // frame.
        let cut = Process { steps: Vec::new(), calls: Some(calls), written: Some(vec![false, false, true]) };
        let processes = [process([600, 600]), cut, process([1_213, 4_000])];
        assert_eq!(survives(&processes, config()), Ok(()), "power loss after {calls} calls");
    }
}
