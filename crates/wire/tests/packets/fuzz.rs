//! Replays the committed fuzz corpus, and a fixed number of mutations of it, on stable Rust.
//!
//! `ZWERM_BLESS=1 cargo test -p zwerm-wire fuzz` writes the lines of `conformance.tsv` that the corpus
//! does not hold yet.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::path::Path;

use flate2::Compression;
use flate2::write::GzEncoder;

use crate::fuzz_corpus::{self, ARCHIVE, Corpus};
use crate::{cases, fuzz_body};

/// How many mutated inputs are tried; about two seconds in a debug build.
const MUTATIONS: usize = 200_000;

fn pack(corpus: &Corpus) -> Vec<u8> {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for (path, input) in corpus {
        let mut header = tar::Header::new_gnu();
        header.set_size(input.len() as u64);
        header.set_mode(0o644);
        archive.append_data(&mut header, path, input.as_slice()).unwrap();
    }
    archive.into_inner().unwrap().finish().unwrap()
}

/// Names a corpus file by the FNV-1a hash of its content.
fn name_of(input: &[u8]) -> String {
    let hash = input.iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    });
    format!("{hash:016x}")
}

#[test]
fn the_corpus_holds_every_line_of_the_table() {
    let mut corpus = fuzz_corpus::read();
    let mut missing = Vec::new();
    for case in cases::all() {
        let input = [&[fuzz_body::choice(case.protocol, case.role)], &*case.bytes].concat();
        let path = Path::new("corpus/decode").join(name_of(&input));
        if corpus.get(&path) != Some(&input) {
            corpus.insert(path, input);
            missing.push(case.line);
        }
    }
    if !missing.is_empty() {
        let bless = std::env::var_os("ZWERM_BLESS").is_some();
        assert!(bless, "run with ZWERM_BLESS=1: lines {missing:?} are not in the corpus");
        // Other tests read the archive meanwhile, so replace it atomically.
        let temporary = format!("{ARCHIVE}.new");
        std::fs::write(&temporary, pack(&corpus)).unwrap();
        std::fs::rename(temporary, ARCHIVE).unwrap();
    }
}

#[test]
fn an_empty_or_damaged_archive_is_rejected() {
    let corpus = Corpus::from([("corpus/decode/input".into(), vec![1, 2, 3])]);
    let mut packed = pack(&corpus);
    assert_eq!(fuzz_corpus::unpack(&packed).unwrap(), corpus);
    assert!(fuzz_corpus::unpack(&pack(&Corpus::new())).is_err());
    for length in 0..packed.len() {
        assert!(fuzz_corpus::unpack(&packed[..length]).is_err(), "truncated to {length} bytes");
    }
    let checksum = packed.len() - 8;
    packed[checksum] ^= 1;
    assert!(fuzz_corpus::unpack(&packed).is_err());
}

#[test]
fn corpus_violates_no_invariant() {
    let packets: usize = fuzz_corpus::read().values().map(|input| fuzz_body::run(input)).sum();
    assert!(packets > 150, "only {packets} inputs of the corpus are packets");
}

#[test]
fn no_mutation_of_the_corpus_breaks_the_decoder() {
    let seeds: Vec<Vec<u8>> = fuzz_corpus::read().into_values().collect();
    let accepted: Vec<Vec<u8>> = seeds.iter().filter(|input| fuzz_body::run(input) > 0).cloned().collect();
    let mut random = Random(0x9e37_79b9_7f4a_7c15);
    let mut packets = 0;
    for _ in 0..MUTATIONS {
        // Mutations of rejected inputs are usually rejected too, so valid packets reach more code.
        let refused_too = random.below(4) == 0;
        let mut input = random.pick(if refused_too { &seeds } else { &accepted }).clone();
        for _ in 0..=random.below(3) {
            mutate(&mut input, &seeds, &mut random);
        }
        packets += fuzz_body::run(&input);
    }
    // Mutations that are all refused at the first byte would test nothing.
    assert!(packets > MUTATIONS / 10, "only {packets} packets in {MUTATIONS} inputs");
}

fn mutate(input: &mut Vec<u8>, seeds: &[Vec<u8>], random: &mut Random) {
    if input.is_empty() {
        input.push(random.byte());
    }
    let at = random.below(input.len());
    match random.below(10) {
        0 | 1 => input[at] ^= 1 << random.below(8),
        2 | 3 => input[at] = random.byte(),
        4 => input[at] = *random.pick(&[0x00, 0x01, 0x7f, 0x80, 0xff]),
        5 => {
            input.insert(at, random.byte());
            fix_length(input, random);
        }
        6 => {
            input.remove(at);
            fix_length(input, random);
        }
        7 => {
            input.truncate(at);
            fix_length(input, random);
        }
        8 => input.extend_from_slice(random.pick(seeds).get(1..).unwrap_or_default()),
        _ => {
            let donor = random.pick(seeds);
            let from = random.below(donor.len());
            input.truncate(at);
            input.extend_from_slice(&donor[from..]);
            fix_length(input, random);
        }
    }
}

/// Usually corrects the remaining length, so that the decoder reaches the body.
fn fix_length(input: &mut [u8], random: &mut Random) {
    let body = input.len().saturating_sub(3);
    if (1..128).contains(&body) && random.below(8) > 0 {
        input[2] = body as u8;
    }
}

/// Marsaglia's xorshift: the same numbers on every machine.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    fn byte(&mut self) -> u8 {
        (self.next() >> 56) as u8
    }

    fn below(&mut self, bound: usize) -> usize {
        (self.next() >> 32) as usize % bound
    }

    fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        &from[self.below(from.len())]
    }
}
