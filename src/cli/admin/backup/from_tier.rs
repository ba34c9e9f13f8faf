//! `loggos restore --from-tier`: its checks, and the report of where each log ends.

use std::collections::BTreeMap;

use loggos_backup::{Contents, StoredTier};
use serde::Serialize;
use serde_json::json;

use super::objections::{Objection, named};
use super::{check_target, connect_to_target, failed, progress, write_plan};
use crate::cli::args::RestoreArgs;
use crate::cli::error::{CliError, Exit};
use crate::cli::output::write_rows;

#[derive(Serialize)]
struct LogReport<'a> {
    name: &'a str,
    first: u64,
    tail: u64,
    /// The old cluster had at least reached this position.
    last_known_tail: u64,
}

pub(super) fn restore(url: &str, args: &RestoreArgs) -> Result<(), CliError> {
    let mut tier = StoredTier::open(url, args.allow_gaps).map_err(failed)?;
    let selects = tier.has_transactions() && !args.allow_torn_transactions;
    let torn = selects.then(|| tier.leave_out_torn_transactions()).transpose().map_err(failed)?;
    let left_out = torn.and_then(Result::ok).unwrap_or(0);
    let plan = if args.without_retention { tier.plan().without_retention() } else { tier.plan() };
    let plan = plan.allowing_expiry(args.apply_retention);
    let target = connect_to_target(args)?.map(|(client, marker)| {
        tier.check_foreign_to(&client).map_err(failed)?;
        check_target(client, marker, &plan, args)
    });
    let target = target.transpose()?;
    let contents = plan.verify(progress("verified", u64::MAX)).map_err(failed)?;
    let gaps = tier.freeze_gaps();
    for gap in &gaps {
        note!("warning: the log {:?} lacks positions {} to {}", gap.log, gap.first, gap.end - 1);
    }
    let firsts = BTreeMap::from_iter(contents.logs.iter().map(|log| (&log.name, log.first)));
    if gaps.iter().any(|gap| firsts.get(&gap.log) == Some(&gap.first)) {
        note!(
            "Records at the start of a log may have been trimmed rather than lost, if the store \
             was full or is a replica that lacks the latest heads."
        );
    }
    let damage = tier.damage();
    for why in &damage {
        note!("warning: {why}");
    }
    if (!gaps.is_empty() || !damage.is_empty()) && !args.allow_gaps {
        let text = "the warnings above need a decision: bring back any objects that are missing or \
                    damaged, or add --allow-gaps to restore the tier as it is";
        return Err(CliError::new(Exit::Found, text));
    }
    let verb = if args.check { "would restore" } else { "restoring" };
    let (records, logs) = (contents.records(), log_reports(&tier, &contents));
    note!(
        "{verb} the tier of cluster {}: {records} records in {} logs",
        tier.cluster_id,
        logs.len()
    );
    let untiered: u64 = logs.iter().map(|log| log.last_known_tail - log.tail).sum();
    note!(
        "warning: a tier has no keys or access tokens, and none of the records that were still on \
         the disks (at least {untiered}); new records will reuse their positions"
    );
    let (mut objections, skew) = (objections_to(&tier, args), tier.skew(&contents));
    objections.extend(match torn {
        Some(Err(doubt)) => Some(Objection::torn(&doubt.to_string(), args)),
        Some(Ok(_)) => (!gaps.is_empty()).then(|| Objection::torn("records are missing", args)),
        // In the tier of an earlier version, only the gaps of aborted records reveal transactions.
        None if tier.has_transactions() || contents.has_aborts => {
            Some(Objection::torn("each log ends at its last tiered record", args))
        }
        None if skew.is_some() && tier.has_undescribed_records() => {
            Some(Objection::torn("the store lacks the head that describes its last upload", args))
        }
        None => None,
    });
    if left_out > 0 {
        let effect = format!(
            "{left_out} transactions are left out, because the tier may have only a part of each \
             (--allow-torn-transactions restores those parts)"
        );
        objections.push(Objection::gaps(effect, args));
    }
    objections.extend(skew.map(|why| Objection::skew(&why, args)));
    let mut output = write_plan(target, (&plan, &contents), objections, args)?;
    if args.json {
        output.json(&json!({
            "cluster_id": tier.cluster_id,
            "logs": logs,
            "gaps": gaps,
            "unplaced_objects": tier.unplaced_objects(),
            "transactions_left_out": left_out,
        }))?;
    } else {
        output.write(table(&logs).as_bytes())?;
    }
    output.flush()
}

fn objections_to(tier: &StoredTier, args: &RestoreArgs) -> Vec<Objection> {
    let mut found = Vec::new();
    if tier.lacks_keys() {
        let effect = "the cluster had keys, and only a backup has those";
        found.push(Objection::gaps(effect.to_owned(), args));
    }
    if let count @ 1.. = tier.unplaced_objects() {
        let effect = format!(
            "records in {count} newer objects are left out. They follow a gap, are unreadable, or \
             belong to an unknown log or another cluster"
        );
        found.push(Objection::gaps(effect, args));
    }
    let logs = tier.logs().map(|(_, log)| log);
    let tables = logs.filter(|log| log.compaction.is_some() && log.tiered_end < log.tail);
    if let names @ [_, ..] = &Vec::from_iter(tables.map(|log| log.config.name.as_str()))[..] {
        let effect = format!(
            "these compacted logs get back only the records that were tiered before their \
             compaction began, so keys may be missing, and older values and deleted keys may \
             return: {}",
            named(names)
        );
        found.push(Objection::gaps(effect, args));
    }
    found
}

fn log_reports<'a>(tier: &StoredTier, contents: &'a Contents) -> Vec<LogReport<'a>> {
    let stored: BTreeMap<_, _> = tier.logs().collect();
    let mut logs = Vec::from_iter(contents.logs.iter().map(|log| LogReport {
        name: &log.name,
        first: log.first,
        tail: log.tail,
        last_known_tail: stored[&log.log].tail.0.max(log.tail),
    }));
    logs.sort_by_key(|log| log.name);
    logs
}

fn table(logs: &[LogReport<'_>]) -> String {
    let mut rows = vec![["log", "first", "tail", "last known tail"].map(str::to_owned)];
    rows.extend(logs.iter().map(|log| {
        [
            log.name.to_owned(),
            log.first.to_string(),
            log.tail.to_string(),
            log.last_known_tail.to_string(),
        ]
    }));
    let mut text = String::new();
    write_rows(&rows, &mut text);
    text
}
