//! Replays every input under `fuzz/corpus` through its fuzz target.

#![expect(unreachable_pub, reason = "the targets are public in the crate that they belong to")]

#[path = "../../../fuzz/src/kafka.rs"]
mod kafka;
#[path = "../../../fuzz/src/node.rs"]
mod node;
#[path = "../../../fuzz/src/tls.rs"]
mod tls;

use std::fs;
use std::path::{Path, PathBuf};

type Target = fn(&[u8]);

const TARGETS: [(&str, Target); 12] = [
    ("certificates", tls::certificates),
    ("client_protocol", node::client_protocol),
    ("kafka_batch", kafka::kafka_batch),
    ("kafka_request", kafka::kafka_request),
    ("log_recovery", node::log_recovery),
    ("server_protocol", node::server_protocol),
    ("stored_batch", kafka::stored_batch),
    ("tls_hello", tls::tls_hello),
    ("tls_records", tls::tls_records),
    ("tokens", tls::tokens),
    ("wire_fields", node::wire_fields),
    ("wire_stream", node::wire_stream),
];

fn list(folder: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> =
        fs::read_dir(folder).unwrap().map(|file| file.unwrap().path()).collect();
    paths.sort();
    paths
}

#[test]
fn no_input_of_the_corpus_fails() {
    let fuzz = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz");
    let programs = TARGETS.map(|(name, _)| fuzz.join(format!("fuzz_targets/{name}.rs")));
    assert_eq!(list(&fuzz.join("fuzz_targets")), programs, "every target is replayed");
    for (name, target) in TARGETS {
        let inputs = list(&fuzz.join("corpus").join(name));
        assert!(!inputs.is_empty(), "{name} has no corpus");
        for input in inputs {
            println!("{}", input.display());
            target(&fs::read(input).unwrap());
        }
    }
}
