//! The reasons why a restore would give a wrong or incomplete result. Each needs a flag.

use loggos_backup::{Contents, Selection};

use crate::cli::args::RestoreArgs;
use crate::cli::error::CliError;

const NAMED_MAX: usize = 10;

pub(super) struct Objection {
    effect: String,
    /// The advice that names the flag, unless that was given.
    remedy: Option<&'static str>,
}

impl Objection {
    pub(super) fn gaps(effect: String, args: &RestoreArgs) -> Objection {
        Objection {
            effect,
            remedy: (!args.allow_gaps).then_some("add --allow-gaps to accept that"),
        }
    }

    pub(super) fn skew(why: &str, args: &RestoreArgs) -> Objection {
        Objection {
            effect: format!(
                "the result may have a write without an earlier one, such as a consumer's offset \
                 without its output, because {why}"
            ),
            remedy: (!args.allow_skew).then_some("add --allow-skew to accept that"),
        }
    }

    pub(super) fn torn(why: &str, args: &RestoreArgs) -> Objection {
        let remedy = "add --allow-torn-transactions to accept that";
        Objection {
            effect: format!("a transaction may be restored only in part, because {why}"),
            remedy: (!args.allow_torn_transactions).then_some(remedy),
        }
    }
}

pub(super) fn named(names: &[&str]) -> String {
    let first = names[..names.len().min(NAMED_MAX)].join(", ");
    match names.len().saturating_sub(NAMED_MAX) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

pub(super) fn of_selection(selection: &Selection<'_>, args: &RestoreArgs) -> Vec<Objection> {
    let (mut found, later) = (Vec::new(), selection.last_point().number);
    if let logs @ [_, ..] = &selection.incomplete_logs()[..] {
        let effect = format!(
            "these logs may lack records of the target time, because they were trimmed, compacted \
             or deleted between two points: {}. In a compacted log, older values and deleted keys \
             may then return. --point {later} has any later records",
            named(logs)
        );
        found.push(Objection::gaps(effect, args));
    }
    if let Some(what) = selection.unsaved() {
        let effect = format!(
            "{what} created and deleted between two points, so neither has it. It is left out, \
             together with any transactions that wrote to it"
        );
        found.push(Objection::gaps(effect, args));
    }
    if selection.is_too_late() {
        let effect = format!(
            "the set ends with point {later}, before the time of --until, and lacks whatever was \
             written since. Take another backup first, or omit --until"
        );
        found.push(Objection::gaps(effect, args));
    }
    if let Some(risk) = selection.history_warning() {
        found.push(Objection::gaps(format!("{risk}. A later backup repeats the comparison"), args));
    }
    if let Some(point) = selection.skewed_point() {
        found.push(Objection::skew(&format!("point {point} is no consistent cut"), args));
    }
    if let spaces @ [_, ..] = &selection.outdated_key_spaces()[..] {
        let effect = format!(
            "these key spaces have changed between two points, and lack the changes since the \
             last point before the target time: {}",
            named(spaces)
        );
        found.push(Objection::gaps(effect, args));
    }
    if let Some(point) = selection.point_without_commits() {
        let why = format!("point {point} lacks the commit times around the target time");
        found.push(Objection::torn(&why, args));
    }
    if let Some(point) = selection.unreadable_later_point().filter(|_| !args.without_tokens) {
        let remedy = "add --without-tokens to leave them out, or --allow-gaps to restore them";
        found.push(Objection {
            effect: format!("point {point} is unreadable, and may have revoked some access tokens"),
            remedy: (!args.allow_gaps).then_some(remedy),
        });
    }
    found
}

pub(super) fn of_contents(contents: &Contents, args: &RestoreArgs) -> Vec<Objection> {
    let mut found = Vec::new();
    if let misdated @ 1.. = contents.misdated_records {
        found.push(Objection {
            effect: format!(
                "{misdated} records are dated in the future, by this host's clock. They get the \
                 present time, and below feature level 7 so do the records after them"
            ),
            remedy: (!args.redate).then_some("correct the clock, or add --redate"),
        });
    }
    if let logs @ [_, ..] = &contents.expired_logs()[..] {
        let remedy = "add --without-retention to keep them, or --apply-retention to accept that";
        found.push(Objection {
            effect: format!("the retention deletes restored records at once in {}", named(logs)),
            remedy: (!args.apply_retention).then_some(remedy),
        });
    }
    found
}

/// Prints the objections. If the command `writes`, it fails unless each has its flag.
pub(super) fn settle(objections: Vec<Objection>, writes: bool) -> Result<(), CliError> {
    let mut open = Vec::new();
    for Objection { effect, remedy } in objections {
        match remedy {
            None => note!("warning: {effect}"),
            Some(remedy) if writes => open.push(format!("{effect}; {remedy}")),
            Some(remedy) => note!("warning: {effect}; for a restore, {remedy}"),
        }
    }
    if open.is_empty() {
        return Ok(());
    }
    Err(CliError::failed(format!("nothing was restored: {}", open.join("\nAlso, "))))
}
