//! Replays the committed fuzz corpus on stable Rust.

use crate::{fuzz_body, fuzz_corpus};

#[test]
fn corpus_violates_no_invariant() {
    let corpus = fuzz_corpus::read();
    let open = corpus.values().filter(|input| fuzz_body::run(input) > 0).count();
    assert!(open > 100, "only {open} of {} sessions were opened", corpus.len());
}
