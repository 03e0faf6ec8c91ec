//! The code that prost generates from `proto/*.proto` is checked in under `crates/*/src/generated`, so that building
//! zwerm needs no protobuf compiler. This test regenerates the code and compares it.

use std::fs;
use std::path::Path;

use prost_build::Config;
use zwerm_harness::repository;

/// Each proto file, and the crate that contains its generated code.
const GENERATED: [(&str, &str); 4] =
    [("archive", "cluster"), ("peer", "peers"), ("raft", "raft"), ("records", "state-machine")];
/// This message contains credentials, so it gets no derived `Debug` that could put them in a log.
const REDACTED_MESSAGE: &str = ".zwerm.records.v1.AccessUser";

/// Returns the file name and the code generated for a proto file.
fn generate(protos: &Path, proto: &str) -> (String, String) {
    let descriptors = protox::compile([format!("{proto}.proto")], [protos]).unwrap();
    let out = tempfile::tempdir().unwrap();
    let mut config = Config::new();
    config.bytes(["."]).skip_debug([REDACTED_MESSAGE]).out_dir(out.path());
    // Many messages have neither, and should not pay for their size.
    config.boxed(".zwerm.records.v1.Message.properties");
    config.boxed(".zwerm.records.v1.Message.moved");
    config.service_generator(tonic_prost_build::configure().service_generator());
    config.compile_fds(descriptors).unwrap();
    let name = format!("zwerm.{proto}.v1.rs");
    let text = fs::read_to_string(out.path().join(&name)).unwrap();
    (name, text)
}

#[test]
fn generated_code_matches_the_proto_files() {
    let root = repository();
    for (proto, crate_name) in GENERATED {
        let (name, text) = generate(&root.join("proto"), proto);
        let checked_in = root.join("crates").join(crate_name).join("src/generated").join(name);
        let is_same = fs::read_to_string(&checked_in).is_ok_and(|checked_in| checked_in == text);
        // Rewriting an unchanged file would make Cargo rebuild nearly every crate.
        if !is_same && std::env::var_os("ZWERM_BLESS").is_some() {
            fs::write(&checked_in, text).unwrap();
            continue;
        }
        assert!(
            is_same,
            "{} does not match proto/{proto}.proto; regenerate it with ZWERM_BLESS=1 cargo test --workspace \
             --test compat generated_code",
            checked_in.display(),
        );
    }
}
