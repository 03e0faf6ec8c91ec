//! Replays the corpus in `fuzz/`, and mutations of it, on stable Rust.

mod fuzz_body;
#[path = "../../../wire/tests/packets/fuzz_corpus.rs"]
mod fuzz_corpus;

/// The maximum number of mutations of each input. A short input gets as many as it has bytes.
const MAX_MUTATIONS: usize = 200;

#[test]
fn corpus_and_its_mutations_satisfy_the_invariants() {
    let mut inputs: Vec<Vec<u8>> = fuzz_corpus::read().into_values().collect();
    inputs.sort();
    let packets: usize = inputs.iter().map(|input| fuzz_body::run(input)).sum();
    assert!(packets > inputs.len() / 4, "only {packets} packets in {} inputs", inputs.len());
    for (number, input) in inputs.iter().enumerate() {
        for mutation in 0..MAX_MUTATIONS.min(input.len()) {
            let mut mutated = input.clone();
            let position = (mutation * 7 + number) % mutated.len();
            // Take the byte from the same position in another input, where it is likely to be plausible.
            let other = &inputs[(number + mutation + 1) % inputs.len()];
            mutated[position] = other.get(position).copied().unwrap_or(b'"');
            fuzz_body::run(&mutated);
        }
    }
}
