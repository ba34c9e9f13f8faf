//! The product's `shared/{spsc,channel,wake}.rs` on loom's types, under every order of the
//! threads' steps, and of their effects, that the memory model permits.
//!
//! `cargo run --release` runs each model on the product, which must pass, and then on mutants of it
//! (`build.rs`), each of which must fail. A model ends the process when it fails, so each runs in
//! one of its own.

#![allow(dead_code, reason = "of each variant only the models are used")]

mod sync;

use std::process::{Command, ExitCode};
use std::time::Instant;

include!(concat!(env!("OUT_DIR"), "/variants.rs"));

/// Ends a process whose model has failed. (A panic's own way would run destructors that loom does
/// not stand any more.)
const FAILED: i32 = 3;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [] => run_all(),
        [variant, model] => {
            std::panic::set_hook(Box::new(|panic| {
                eprintln!("{panic}");
                std::process::exit(FAILED);
            }));
            let found = RUNS.iter().find(|run| (run.variant, run.model) == (variant, model));
            (found.expect("a run of the table").call)();
            ExitCode::SUCCESS
        }
        _ => panic!("no arguments, or a variant and a model"),
    }
}

fn run_all() -> ExitCode {
    let mut wrong = 0;
    for Run { variant, model, complaint, .. } in RUNS {
        let started = Instant::now();
        let this = std::env::current_exe().expect("the program knows where it is");
        let ended = Command::new(this).args([variant, model]).output().expect("it starts again");
        let said = String::from_utf8_lossy(&ended.stderr);
        let (is_right, what) = match complaint {
            None => (ended.status.success(), "passes"),
            Some(complaint) => {
                (ended.status.code() == Some(FAILED) && said.contains(complaint), "is caught")
            }
        };
        let verdict = if is_right { what } else { "WRONG" };
        let seconds = started.elapsed().as_secs_f64();
        println!("{model:18} {variant:30} {verdict:10} {seconds:6.1} s");
        if !is_right {
            wrong += 1;
            println!("{}: {said}", ended.status);
        }
    }
    ExitCode::from(u8::from(wrong > 0))
}

/// One variant under one model.
struct Run {
    variant: &'static str,
    model: &'static str,
    call: fn(),
    /// What the failing model says; `None`: it passes.
    complaint: Option<&'static str>,
}

macro_rules! runs {
    ($($variant:ident under $model:ident: $complaint:expr,)*) => {
        &[$(Run {
            variant: stringify!($variant),
            model: stringify!($model),
            call: $variant::models::$model,
            complaint: $complaint,
        },)*]
    };
}

const LOST_WAKE: Option<&str> = Some("deadlock");

const RUNS: &[Run] = runs! {
    product under no_wake_is_lost: None,
    product under askers_are_heard: None,
    sleep_checked_before_the_push under no_wake_is_lost: LOST_WAKE,
    sleep_checked_relaxed under no_wake_is_lost: LOST_WAKE,
    sleep_announced_relaxed under no_wake_is_lost: LOST_WAKE,
    sleep_ended_by_a_store under no_wake_is_lost: LOST_WAKE,
    sleep_announced_after_the_look under no_wake_is_lost: LOST_WAKE,
    wake_arrives_after_the_look under askers_are_heard: LOST_WAKE,
};
