//! A follower that returns under load, and catches up from the log or from a snapshot.

use std::time::Instant;

use serde_json::json;

use super::replicas::{LARGE, Replicas};
use crate::error::Error;
use crate::report::lines::emit;

/// A follower has caught up when it is fewer slots than this behind.
const CAUGHT_UP_SLOTS: u64 = 100;
/// The load beside a returning follower is ended early, as soon as the follower has caught up.
const LOAD_S_MAX: f64 = 120.0;

pub fn away(replicas: &mut Replicas, seconds: f64) -> Result<(), Error> {
    let knee = replicas.load(4.0 * replicas.scale, "")?.per_s;
    emit("before", json!({ "per_s": knee }));
    let half = format!("--rate {}", (knee / 2.0) as u64);
    let trim_all = "trim --all";
    for (what, flags) in [("back under full load", ""), ("back at half the knee", &half)] {
        let node = kill_follower(replicas)?;
        replicas.load(seconds, flags)?;
        come_back(replicas, what, node, flags, false)?;
        replicas.cluster.ask(trim_all)?;
    }

    // Trimming what the follower has missed forces a snapshot.
    let node = kill_follower(replicas)?;
    replicas.fill(2.0 * replicas.scale, LARGE)?;
    replicas.cluster.ask(trim_all)?;
    emit("kept", json!({ "bytes": replicas.fill(5.0 * replicas.scale, LARGE)?.bytes }));
    come_back(replicas, "snapshot at half the knee", node, &half, true)
}

fn kill_follower(replicas: &mut Replicas) -> Result<u16, Error> {
    let [node] = replicas.cluster.status()?.followers()?;
    replicas.cluster.kill(node)?;
    Ok(node)
}

/// Starts `node` under load and waits until it has caught up. With `kill_other`, the other
/// follower is killed during the snapshot, and the next append is timed.
fn come_back(
    replicas: &mut Replicas,
    what: &str,
    node: u16,
    flags: &str,
    kill_other: bool,
) -> Result<(), Error> {
    let load = replicas.start_load(LOAD_S_MAX, flags)?;
    let before = replicas.cluster.status()?;
    let ([other], began, mut gap_s) = (before.followers()?, Instant::now(), None);
    replicas.cluster.serve(node)?;
    let after = loop {
        replicas.sleep(0.25)?;
        let status = replicas.cluster.status()?;
        let Some(own) = status.node(node) else { continue };
        if kill_other && gap_s.is_none() && own.snapshot.is_some() {
            replicas.cluster.kill(other)?;
            let killed = Instant::now();
            replicas.append("default", "x")?;
            gap_s = Some(killed.elapsed().as_secs_f64());
        }
        let behind = status.max(|node| node.applied) - own.applied;
        if behind < CAUGHT_UP_SLOTS && own.snapshot.is_none() {
            break status;
        }
    };
    let seconds = began.elapsed().as_secs_f64();
    drop(load);
    let appended = after.max(|node| node.tail).saturating_sub(before.max(|node| node.tail));
    let per_s = appended as f64 / seconds;
    emit(what, json!({ "seconds": seconds, "per_s": per_s, "append_after_kill_s": gap_s }));
    Ok(())
}
