//! Copies the store of a running cluster of one node, and moves the tier to the copy. Meanwhile the
//! node goes on uploading, and may lose power. Half of the copies have a missing or damaged object.
//!
//! - An intact copy is accepted, and a refusal leaves the URL as it was.
//! - After either outcome, the other store is removed. The node must then read all of its records
//!   without its cache, and upload again.

use std::time::Duration;

use loggos_base::rng::Rng;

use super::Original;
use crate::machines::tier_worker::PREFIXED_URL;
use crate::parts::coverage::Check;
use crate::plan::Plan;

const PREFIX: &str = "copy/";
const POLLS_MAX: u64 = 200;
/// The power is cut before one of this many polls, unless the move has ended by then.
const CUT_WITHIN_POLLS: u64 = 24;

/// Returns what has been checked, which is nothing if the take-over has left records missing.
pub(super) fn run(
    original: &mut Original,
    plan: &Plan,
    rng: &mut Rng,
) -> Result<Option<Check>, String> {
    if original.has_problem() {
        return Ok(None);
    }
    let (objects, is_spoiled) = (original.lone.bucket.objects_mut(), rng.below(2) == 0);
    let mut copy = objects.clone();
    if is_spoiled {
        let newest = objects.iter().rfind(|(name, _)| name.starts_with("group-0000/"));
        let (name, bytes) = newest.expect("it has uploaded");
        copy.remove(name);
        let flipped = [&[!bytes[0]], &bytes[1..]].concat();
        copy.extend((rng.below(2) == 0).then(|| (name.clone(), flipped.into())));
    }
    objects.extend(copy.into_iter().map(|(name, bytes)| (format!("{PREFIX}{name}"), bytes)));

    let url = format!("{PREFIXED_URL}{PREFIX}");
    let refusal = poll_move(original, &url, plan, rng)?;
    let has_moved =
        original.lone.node().machine().tier().is_some_and(|tier| tier.settings().url == url);
    if has_moved == refusal.is_some() || !has_moved && !is_spoiled {
        return Err(format!("spoiled: {is_spoiled}, moved: {has_moved}, refusal: {refusal:?}"));
    }
    original.lone.bucket.objects_mut().retain(|name, _| name.starts_with(PREFIX) == has_moved);
    original.lone = original.lone.start_copy(plan, rng, None)?;
    original.check_records()?;
    original.append(rng)?;
    original.wait_for_upload()?;
    Ok(Some(if has_moved { Check::MoveDrilled } else { Check::BadCopyDrilled }))
}

/// Polls as `loggos cluster set --tier` does. Returns the refusal, if any.
fn poll_move(
    original: &mut Original,
    url: &str,
    plan: &Plan,
    rng: &mut Rng,
) -> Result<Option<String>, String> {
    let (cut_at, mut switches) = (rng.below(CUT_WITHIN_POLLS), false);
    for poll in 0..POLLS_MAX {
        original.append(rng)?;
        original.lone.run_until(rng.between(Duration::ZERO, plan.core.election_timeout), |_| false);
        if poll == cut_at {
            original.lone = original.lone.start_copy(plan, rng, None)?;
        }
        let now = original.lone.now();
        match original.lone.server.node_mut().move_tier(now, 1, url, switches) {
            Ok(Ok(report)) if report.is_done => return report.loss.map_or(Ok(None), Err),
            Ok(Ok(report)) => switches |= report.is_verified,
            Ok(Err(refusal)) => return Ok(Some(refusal)),
            Err(_) => {}
        }
    }
    Err("the move does not end".to_owned())
}
