//! Hosts that forbid io_uring: the same commands work there, on plain system calls, and say so.
//!
//! A seccomp filter on the test's thread denies the calls (`harness/seccomp.rs`). Every process
//! that the thread starts inherits it.

use loggos::wire::status::IoBackend;
use serde_json::Value;

use crate::harness::seccomp::deny_io_uring;
use crate::harness::{Cluster, IO_VARIABLE, json_output, loggos, run, scratch_dir, stderr};

/// How the one line for the user says why: a filter denies it, or the kernel lacks it anyway.
const REASONS: [&str; 2] = ["io_uring is not available: ", " is too old: io_uring "];
/// What else it says.
const COST: &str = "using plain system calls (--io posix): ";

/// Runs `test` on a thread for which, and for whose children, io_uring fails with `errno`.
fn without_io_uring<T: Send>(errno: i32, test: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| {
        let filtered = || {
            deny_io_uring(errno);
            test()
        };
        let thread = scope.spawn(filtered);
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn says_why(text: &str) -> bool {
    REASONS.iter().any(|reason| text.contains(reason))
}

/// The lines that say that io_uring is not used.
fn warnings(text: &str) -> Vec<&str> {
    text.lines().filter(|line| says_why(line) && line.contains(COST)).collect()
}

#[test]
fn bench_runs_and_names_its_backend() {
    let dir = scratch_dir();
    let data = dir.path().to_str().expect("a plain path");
    let output = without_io_uring(libc::EPERM, || {
        let flags = ["--preallocate-bytes", "0", "--duration", "1", "--warmup", "0.2", "--json"];
        run(&[&["bench", "--data", data], &flags[..]].concat())
    });
    let report = json_output(&output);
    assert_eq!(warnings(&stderr(&output)).len(), 1, "{}", stderr(&output));
    assert_eq!(
        (&report["cluster"]["io"], &report["host"]["io"]),
        (&"posix".into(), &"posix".into())
    );
    let appends = &report["appends"];
    assert!(appends["ok"].as_u64().unwrap() > 100, "{appends}");
    assert_eq!((&appends["failed"], &appends["unknown"]), (&0.into(), &0.into()));
}

#[test]
fn cluster_serves_on_plain_system_calls() {
    without_io_uring(libc::ENOSYS, || {
        let cluster = Cluster::start(3);
        let targets = cluster.targets();
        let file = cluster.dir.path().join("record");
        std::fs::write(&file, "a record").expect("the scratch folder can be written");
        let file = file.to_str().expect("a plain path");
        let append = run(&["append", "--target", &targets, "--file", file]);
        assert!(append.status.success(), "{}", stderr(&append));
        let read = run(&["read", "--target", &targets]);
        assert_eq!(String::from_utf8_lossy(&read.stdout), "a record\n", "{}", stderr(&read));
        cluster.wait_until_equal();
        for node in &cluster.nodes {
            let status = node.status().expect("it answers");
            assert_eq!(status.resources.io, Some(IoBackend::Posix));
            // None where the run of the tests has chosen already.
            let chooses = std::env::var_os(IO_VARIABLE).is_none();
            assert_eq!(warnings(&node.log()).len(), usize::from(chooses), "{}", node.log());
        }
        let status = run(&["status", "--target", &targets]);
        let status = String::from_utf8_lossy(&status.stdout).into_owned();
        assert!(status.contains("without io_uring (--io posix): node 1, 2, 3"), "{status}");
    });
}

#[test]
fn forced_io_uring_is_refused_with_the_reason() {
    let cluster = Cluster::formatted(1);
    let data = cluster.nodes[0].data.to_str().expect("a plain path");
    let refused = without_io_uring(libc::EPERM, || {
        loggos().args(["serve", "--io", "uring", "--data", data]).output().expect("it starts")
    });
    assert_eq!(refused.status.code(), Some(2), "{}", stderr(&refused));
    assert!(says_why(&stderr(&refused)), "{}", stderr(&refused));
}

#[test]
fn doctor_takes_it_as_advice() {
    let dir = scratch_dir();
    let data = dir.path().to_str().expect("a plain path");
    let diagnosis =
        json_output(&without_io_uring(libc::EPERM, || run(&["doctor", "--data", data, "--json"])));
    assert_eq!(diagnosis["io"], "posix");
    assert!(diagnosis["floor"]["durable_write"]["us_p50"].as_f64().unwrap() > 5.0, "{diagnosis}");
    let findings = diagnosis["findings"].as_array().expect("a list");
    let is_named = |finding: &&Value| {
        finding["text"].as_str().is_some_and(|text| text.contains("io_uring does not work"))
    };
    let found = findings.iter().find(is_named).expect("it is among the findings");
    assert_eq!(found["severity"], "advice");
}
