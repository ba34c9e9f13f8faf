//! The programs under `examples/` run against a real cluster and print the expected output.
//!
//! `cargo test` builds them before it runs these tests. With `--test it`, run
//! `cargo build --examples` first.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::harness::Cluster;

/// Each program, with something that it must say.
const EXAMPLES: [(&str, &str); 10] = [
    ("append_and_read", "second"),
    ("conditional_append", "incremented 20 times"),
    ("embedded", "start 2: the log ends at 2"),
    ("fencing", "the old primary is shut out by token 2"),
    ("follow", "event 19"),
    ("lock", "two visits are 1 apart"),
    ("own_runtime", "appended at position"),
    ("registry", "1 of 2 workers are left"),
    ("state_machine", "knows of 3 seats, and there are 3 mails"),
    ("transaction", "paid 1 time"),
];

#[test]
fn every_example_runs() {
    let cluster = Cluster::start_with_leader(3);
    let folder = Path::new(env!("CARGO_BIN_EXE_loggos")).with_file_name("examples");
    for (name, promised) in EXAMPLES {
        let mut program = Command::new(folder.join(name));
        program.args(cluster.addresses());
        program.env("TMPDIR", cluster.dir.path()).stdin(Stdio::null());
        let output = program.output().expect("`cargo build --examples` has built it");
        let (said, why) =
            (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        assert!(output.status.success() && said.contains(promised), "{name}: {said}\n{why}");
    }
}

#[test]
fn every_example_is_short_and_tried() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples");
    let mut found = BTreeSet::new();
    for entry in std::fs::read_dir(folder).expect("the examples can be listed") {
        let path = entry.expect("the examples can be listed").path();
        let text = std::fs::read_to_string(&path).expect("an example is text");
        assert!(text.lines().count() < 80, "{} has 80 lines or more", path.display());
        found.insert(path.file_stem().expect("it has a name").to_string_lossy().into_owned());
    }
    let tried: BTreeSet<String> = EXAMPLES.iter().map(|(name, _)| (*name).to_owned()).collect();
    assert_eq!(found, tried);
}
