//! `loggos lock` never leaves its command running beside the next holder.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::harness::{Cluster, assert_refused, loggos, run, secure, wait_for};

/// Prints the ids of the guard, of the command, and of an orphan in another session.
const SCRIPT: &str = "echo $PPID $$ $(setsid sleep 100 >/dev/null 2>&1 & echo $!); read line";

/// Returns once the command runs. `signals` is a flag of `env`.
fn hold(cluster: &Cluster, name: &str, signals: &str) -> (Child, [Pid; 3]) {
    let mut command = Command::new("env");
    command.args([signals, env!("CARGO_BIN_EXE_loggos"), "lock", name, "--ttl=5m", "--target"]);
    command.args([&cluster.targets(), "--", "sh", "-c", SCRIPT]).envs(secure::variables());
    let mut holder = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let line = BufReader::new(holder.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let ids = Vec::from_iter(line.split(' ').map(|id| Pid::from_raw(id.parse().unwrap()).unwrap()));
    assert!(ids.iter().copied().all(exists));
    (holder, ids.try_into().unwrap())
}

fn exists(process: Pid) -> bool {
    Path::new(&format!("/proc/{}", process.as_raw_nonzero())).exists()
}

/// Unlike `Child::wait`, this leaves standard input open.
fn exit_code(holder: &mut Child) -> Option<i32> {
    wait_for("the holder exits", || holder.try_wait().unwrap()).code()
}

#[test]
fn the_command_and_its_descendants_end_with_the_lock() {
    let cluster = Cluster::start_with_leader(1);
    for signal in [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM] {
        let (mut holder, processes) = hold(&cluster, "job", "--default-signal");
        kill_process(Pid::from_child(&holder), signal).unwrap();
        assert_eq!((exit_code(&mut holder), processes.map(exists)), (Some(143), [false; 3]));
    }

    let (mut holder, processes) = hold(&cluster, "job", "--default-signal");
    cluster.command("kv del job/ --prefix").unwrap();
    assert_eq!((exit_code(&mut holder), processes.map(exists)), (Some(4), [false; 3]));

    let (mut holder, processes @ [guard, ..]) = hold(&cluster, "job", "--default-signal");
    kill_process(guard, Signal::KILL).unwrap();
    assert_eq!((exit_code(&mut holder), processes.map(exists)), (Some(4), [false; 3]));

    let (mut holder, [_, command, orphan]) = hold(&cluster, "job", "--default-signal");
    holder.kill().unwrap();
    wait_for("both are killed", || (!exists(command) && !exists(orphan)).then_some(()));
    assert_eq!(exit_code(&mut holder), None);
}

#[test]
fn waiters_time_out_while_a_holder_under_nohup_finishes() {
    let cluster = Cluster::start_with_leader(1);
    let (mut holder, [guard, command, daemon]) = hold(&cluster, "job", "--ignore-signal=HUP");
    for process in [Pid::from_child(&holder), guard, command] {
        kill_process(process, Signal::HUP).unwrap();
    }
    let candidate = ["elect", "job", "me", "--timeout=2", "--target", &cluster.targets()];
    let mut candidate = loggos().args(candidate).stdout(Stdio::null()).spawn().unwrap();
    let waiter = ["lock", "job", "--timeout=3", "--target", &cluster.targets(), "--", "true"];
    assert_refused(&run(&waiter), 3, &["--timeout passed"]);
    assert_eq!(candidate.try_wait().unwrap(), None, "a campaign has no time limit");
    kill_process(Pid::from_child(&candidate), Signal::TERM).unwrap();
    exit_code(&mut candidate);
    assert_eq!(cluster.command("kv get job/ --prefix").unwrap().lines().count(), 1);

    holder.stdin.as_ref().unwrap().write_all(b"\n").unwrap();
    assert_eq!((exit_code(&mut holder), exists(daemon)), (Some(0), true));
    kill_process(daemon, Signal::KILL).unwrap();
}
