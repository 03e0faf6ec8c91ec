//! Microbenchmarks of topic matching against 100,000 and one million filters, and the memory used by the larger table.

#![expect(clippy::expect_used, reason = "a benchmark that cannot be set up has nothing to measure")]

use std::hint::black_box;

use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, Criterion, criterion_group, criterion_main};
use zwerm_routing::{FilterTrie, Matches, RetainedIndex};
use zwerm_wire::{TopicFilter, TopicName};

/// Uses the broker's allocator, because memory layout determines the cost of lookups in a large table.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const DEVICES: u64 = 100_000;
const MILLION: u64 = 1_000_000;

fn name(text: &str) -> TopicName {
    TopicName::new(text).expect("a valid topic")
}

fn filter(text: &str) -> TopicFilter {
    TopicFilter::new(text).expect("a valid filter")
}

fn device(number: u64) -> String {
    format!("site/{}/device/{number}/state", number % 100)
}

/// Builds a trie with one filter per device.
fn filters(devices: u64) -> FilterTrie<u64, u8> {
    let mut trie = FilterTrie::new();
    for number in 0..devices {
        trie.insert(&filter(&device(number)), number, 1);
    }
    trie
}

/// Builds a trie with one filter per device and a few wildcard filters.
fn table() -> FilterTrie<u64, u8> {
    let mut trie = filters(DEVICES);
    for (key, text) in ["site/+/device/+/state", "site/7/#", "#", "other/+/device"].into_iter().enumerate() {
        trie.insert(&filter(text), DEVICES + key as u64, 1);
    }
    trie
}

/// Benchmarks one million filters. Their memory is measured as the growth of the resident set.
fn million(criterion: &mut Criterion) {
    let resident =
        || zwerm_bench::resident_bytes(std::process::id()).expect("the resident set size is readable");
    let before = resident();
    let trie = filters(MILLION);
    println!("{MILLION} filters take {} MiB", (resident() - before) >> 20);
    let mut group = criterion.benchmark_group("match one topic against 1,000,000 filters");
    // Each topic touches different memory, as traffic from many devices does.
    let topics: Vec<TopicName> = (0..4_096).map(|number| name(&device(number * 7_919 % MILLION))).collect();
    look_up(&mut group, "one match, a different topic each time", &trie, &topics);
    look_up(&mut group, "one match, always the same topic", &trie, &topics[7..8]);
    look_up(&mut group, "no match", &trie, &[name("site/9/nobody/asks")]);
    group.finish();
}

fn matches(criterion: &mut Criterion) {
    let trie = table();
    let mut group = criterion.benchmark_group("match one topic against 100,000 filters");
    look_up(&mut group, "four matches", &trie, &[name(&device(107))]);
    look_up(&mut group, "two matches", &trie, &[name("site/9/nobody/asks")]);
    group.finish();
}

/// Benchmarks lookups that cycle through `topics`.
fn look_up(
    group: &mut BenchmarkGroup<'_, WallTime>,
    what: &str,
    trie: &FilterTrie<u64, u8>,
    topics: &[TopicName],
) {
    let mut found = Matches::default();
    let mut topics = topics.iter().cycle();
    group.bench_function(what, |bencher| {
        bencher.iter(|| {
            found.clear();
            trie.matches(black_box(topics.next().expect("there are topics")), &mut found);
            black_box(found.plain.len())
        });
    });
}

fn changes(criterion: &mut Criterion) {
    let mut trie = table();
    let added = filter("site/5/device/new/state");
    criterion.bench_function("insert and remove a filter while a snapshot is held", |bencher| {
        bencher.iter(|| {
            let snapshot = trie.clone();
            trie.insert(&added, 1, 1);
            trie.remove(&added, &1);
            black_box(snapshot.len())
        });
    });
}

fn retained(criterion: &mut Criterion) {
    let mut index = RetainedIndex::new();
    for number in 0..DEVICES {
        index.insert(&name(&device(number)), number);
    }
    let mut group = criterion.benchmark_group("retained messages of 100,000 topics");
    for (what, text) in
        [("one topic", device(107)), ("1,000 by wildcard", "site/7/device/+/state".to_owned())]
    {
        let wanted = filter(&text);
        group.bench_function(what, |bencher| bencher.iter(|| index.matches(black_box(&wanted)).count()));
    }
    group.finish();
}

criterion_group!(benches, million, matches, changes, retained);
criterion_main!(benches);
