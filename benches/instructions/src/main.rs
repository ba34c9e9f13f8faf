//! Counts the instructions that a server executes for an append or a read, from the received bytes
//! to the reply, and compares them with `counts.txt`. Other programs on the host cannot disturb the
//! result. It needs valgrind.
//!
//! ```text
//! cargo run --release -p instructions            fails if a count has risen by more than 2%
//! cargo run --release -p instructions -- --save  writes counts.txt
//! ```
//!
//! The profiles stay beside the executable, for `callgrind_annotate`.

mod client;
mod cluster;
mod loads;
mod memory_io;

use std::error::Error;
use std::process::{Command, ExitCode};
use std::{env, fs};

use loads::{LOADS, Load};

const COUNTS_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/counts.txt");
const RISE_MAX: f64 = 1.02;
const ROLES: [&str; 2] = ["leader", "follower"];
/// Valgrind would count every byte of a `rep movsb` as an instruction.
const TUNABLES: &str = "glibc.cpu.x86_rep_movsb_threshold=1000000000:\
                        glibc.cpu.x86_rep_stosb_threshold=1000000000";

type Outcome<T> = Result<T, Box<dyn Error>>;

fn main() -> ExitCode {
    let args = Vec::from_iter(env::args().skip(1));
    let result = match Vec::from_iter(args.iter().map(String::as_str))[..] {
        [] => compare(),
        ["--save"] => save(),
        ["--run", load, role] => run(load, role),
        _ => Err("the only option is --save".into()),
    };
    if let Err(error) = result {
        eprintln!("instructions: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Runs a load under callgrind, and prints how many appends or reads were counted.
fn run(load: &str, role: &str) -> Outcome<()> {
    let load = LOADS.iter().find(|known| known.name == load).ok_or("there is no such load")?;
    print!("{}", load.run(role == "follower"));
    Ok(())
}

/// The instructions per append or read for this load and role.
fn count(load: &str, role: &str) -> Outcome<u64> {
    let executable = env::current_exe()?;
    let profile = executable.with_file_name(format!("callgrind.{load}.{role}"));
    let output = Command::new("valgrind")
        .args(["--quiet", "--tool=callgrind", "--toggle-collect=*counted_turn*"])
        .arg(format!("--callgrind-out-file={}", profile.display()))
        .arg(executable)
        .args(["--run", load, role])
        .env("GLIBC_TUNABLES", TUNABLES)
        .output()
        .map_err(|error| format!("cannot run valgrind: {error}"))?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into());
    }
    let operations: u64 = String::from_utf8(output.stdout)?.parse()?;
    let profile = fs::read_to_string(profile)?;
    let total = profile.lines().find_map(|line| line.strip_prefix("totals: "));
    let total: u64 = total.ok_or("the profile has no total")?.parse()?;
    Ok(total.checked_div(operations).filter(|count| *count > 0).ok_or("nothing was counted")?)
}

/// The count of every case, by its name.
fn count_all() -> Outcome<Vec<(String, u64)>> {
    if cfg!(debug_assertions) {
        return Err("the counts are those of a release build: add --release".into());
    }
    // The clients read from the leader, so a follower is counted only for appends.
    let roles = |load: &Load| if load.is_of_appends() { &ROLES[..] } else { &ROLES[..1] };
    let cases = LOADS.iter().flat_map(|load| roles(load).iter().map(|role| (load.name, role)));
    cases.map(|(load, role)| Ok((format!("{load:<17}{role:<9}"), count(load, role)?))).collect()
}

fn save() -> Outcome<()> {
    let lines = count_all()?.into_iter().map(|(case, count)| format!("{case}{count:>6}\n"));
    let text = String::from_iter(lines);
    print!("{text}");
    Ok(fs::write(COUNTS_PATH, text)?)
}

fn compare() -> Outcome<()> {
    let saved = fs::read_to_string(COUNTS_PATH)?;
    let mut has_risen = false;
    for (case, count) in count_all()? {
        let before = saved.lines().find_map(|line| line.strip_prefix(&case));
        let before: f64 = before.ok_or("counts.txt lacks a case")?.trim().parse()?;
        let ratio = count as f64 / before;
        println!("{case}{count:>6} instructions, {ratio:.3} of the saved count");
        has_risen |= ratio > RISE_MAX;
    }
    if has_risen {
        let text = "a count has risen by more than 2%. If that is intended, or the compiler has \
                    changed, run this with --save";
        return Err(text.into());
    }
    Ok(())
}
