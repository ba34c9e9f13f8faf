//! `loggos inspect`: reads a stopped node's directory, verifies all of it, and reports its contents
//! and any damage. It never writes.
//!
//! `--json` prints one object:
//!
//! ```json
//! {"directory":"…","sound":true,
//!  "identity":{"cluster":"…","cluster_id":"…","incarnation":"…","node":1,
//!              "members":["1=HOST:PORT"],"group_count":1,"segment_bytes":0},
//!  "groups":[{"group":0,"folder":"group-0000","records":0,"records_not_known_chosen":0,
//!             "promised":{"round":0,"node":0},
//!             "vote":[{"sequence":1,"ballot":{…},"why":null},…],
//!             "chosen":0,"accepted":0,"entries":0,"marks":0,"superseded":0,"entries_lost":0,
//!             "entry_bytes":0,"value_bytes":0,"file_bytes":0,"torn_bytes":0,
//!             "checkpoints":[{"file":"…","slot":0,"sequence":0,"number":1,"state_bytes":0,
//!                             "why":null}],
//!             "segments":[{"segment":1,"file":"…","generation":1,"entries":0,"marks":0,
//!                          "slot_first":null,"slot_last":null,"ballot_lowest":null,
//!                          "ballot_highest":null,"entry_bytes":0,"value_bytes":0,"footer":"none",
//!                          "logs":[{"log":0,"first":0,"end":0,"records":0},…],"refused":0}]}],
//!  "damage":[{"file":"…","offset":0,"slot":null,"why":"…"}],"not_read":[{"what":"…","why":"…"}],
//!  "mended_at_start":[…]}
//! ```
//!
//! With placement on, `identity` also has `"replicas":[{"group":0,"replica":4,"stage":"live"},…]`,
//! and `groups` covers the live ones.
//!
//! `not_read` lists operating system errors (too many open files, no permission, an I/O error): the
//! rest of that group was not checked. `sound` is true when nothing is damaged and everything was
//! read.
//!
//! `checkpoints` lists the existing checkpoints; `why` explains why one is unusable, or is null. A
//! damaged checkpoint slows startup but does not count as log damage. `logs` and `refused`
//! (commands that added no records) come from the segment's index footer; without a valid footer
//! they are empty and 0.
//!
//! With `--records`, the summary is preceded by one line per record: group, slot, ballot, whether
//! it is known to be chosen, segment and offset of its entry, its log, its position there (null
//! when that is not known), whether its command is known to have been refused, its client's
//! timestamp, its headers, its value.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use loggos_base::records::{Piece, RecordParts, Records};
use loggos_base::{LogId, Position, SlotLayout};
use loggos_log::Damage;
use loggos_log::inspect::{
    GroupReport, InspectReport, InspectedSlot, NotRead, SegmentReport, inspect,
};
use loggos_protocol::sparse::{SparseBlock, Survivors};
use loggos_state::{BatchView, StateMachine};
use loggos_sys::shared::{DirectStorage, lock_data_dir_to_read};
use serde::Serialize;

use crate::cli::args::InspectArgs;
use crate::cli::client::printed::{PrintedHeader, PrintedValue, printed_headers};
use crate::cli::error::{CliError, Exit};
use crate::cli::output::Output;

/// The maximum number of logs listed per segment in text output. JSON lists all of them.
const LOGS_SHOWN_MAX: usize = 16;

/// What `loggos inspect --json` prints.
#[derive(Debug, Serialize)]
struct Printed<'a> {
    directory: String,
    /// Nothing is damaged, and everything was read.
    sound: bool,
    identity: &'a Option<loggos_log::inspect::IdentityReport>,
    groups: Vec<PrintedGroup<'a>>,
    damage: &'a [Damage],
    not_read: &'a [NotRead],
    mended_at_start: &'a [Damage],
}

#[derive(Debug, Serialize)]
struct PrintedGroup<'a> {
    /// Records in slots that are known to be chosen, including copies from segment compaction.
    records: u64,
    /// Records in slots that are accepted, and may or may not be chosen.
    records_not_known_chosen: u64,
    #[serde(flatten)]
    log: &'a GroupReport,
}

/// A line of `--records --json`.
#[derive(Debug, Serialize)]
struct PrintedRecord<'a> {
    group: u16,
    slot: u64,
    ballot: String,
    chosen: bool,
    segment: u64,
    offset: u64,
    log: u32,
    /// Null when a slot before it is missing, or it is not known to be chosen, or it was refused.
    position: Option<u64>,
    /// Whether the record's command is known to have been rejected.
    refused: bool,
    /// A copy made by segment compaction. An earlier slot may still hold the original.
    relocated: bool,
    client_timestamp_ms: Option<u64>,
    headers: Vec<PrintedHeader<'a>>,
    #[serde(flatten)]
    value: PrintedValue<'a>,
}

/// Reads a stopped node's log and prints what it holds.
pub(crate) fn run(args: &InspectArgs) -> Result<(), CliError> {
    let data = args.data.display();
    let cannot = |error: &dyn std::fmt::Display| CliError::usage(format!("{data}: {error}"));
    if !args.data.is_dir() {
        return Err(CliError::usage(format!("{data} is not a directory")));
    }
    if !looks_like_data(&args.data).map_err(|error| cannot(&error))? {
        let text = "it is not formatted: run `loggos format` to create a data directory";
        return Err(cannot(&text));
    }
    let _lock = lock_data_dir_to_read(&args.data).map_err(CliError::usage)?;
    let mut storage = DirectStorage::new(&args.data).map_err(|error| cannot(&error))?;
    let mut output = Output::stdout();
    let mut records = RecordCount::default();
    let mut printing = Ok(());
    let report = inspect(&mut storage, &mut |slot| {
        let layout = records.count(slot);
        if args.records && printing.is_ok() {
            printing = print_records(&mut output, slot, layout.as_ref(), args.json);
        }
    });
    let report = report.map_err(|error| cannot(&error))?;
    printing?;
    let printed = to_printed(&args.data, &report, &records);
    if args.json {
        output.json(&printed)?;
    } else {
        output.write(to_text(&printed).as_bytes())?;
    }
    output.flush()?;
    verdict(&report).map_err(|(exit, what)| CliError::new(exit, format!("{data}: {what}")))
}

/// Chooses the exit code. Damage takes priority over read errors, because it is certain.
fn verdict(report: &InspectReport) -> Result<(), (Exit, String)> {
    let more = |count: usize| match count {
        0 => String::new(),
        count => format!("; and {count} more"),
    };
    if let [first, rest @ ..] = &report.damage[..] {
        return Err((Exit::Found, format!("damaged: {first}{}", more(rest.len()))));
    }
    if let [first, rest @ ..] = &report.not_read[..] {
        return Err((
            Exit::Failed,
            format!("some files could not be read: {first}{}", more(rest.len())),
        ));
    }
    Ok(())
}

fn looks_like_data(data: &Path) -> std::io::Result<bool> {
    for entry in std::fs::read_dir(data)? {
        let name = entry?.file_name();
        let name = name.to_string_lossy();
        if name.starts_with("identity.toml") || name.starts_with("group-") {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Counts records per group, replaying commands as long as slots are contiguous from the first.
#[derive(Debug, Default)]
struct RecordCount {
    groups: BTreeMap<u16, GroupCount>,
}

#[derive(Debug)]
struct GroupCount {
    chosen: u64,
    accepted: u64,
    /// `None` after a missing or unrecognised slot, because later results may depend on it.
    machine: Option<StateMachine>,
}

impl Default for GroupCount {
    fn default() -> GroupCount {
        GroupCount { chosen: 0, accepted: 0, machine: Some(StateMachine::new()) }
    }
}

impl RecordCount {
    /// Counts a slot's records, and returns their positions if known.
    fn count(&mut self, slot: &InspectedSlot<'_>) -> Option<SlotLayout> {
        let group = self.groups.entry(slot.group.0).or_default();
        let carried = BatchView::parse(slot.value).map_or(0, |view| view.records());
        if !slot.chosen {
            group.accepted += u64::from(carried);
            return None;
        }
        group.machine.take_if(|machine| machine.applied().next() != slot.slot);
        let machine = group.machine.as_mut();
        let layout = match machine.map(|m| m.apply(slot.slot, slot.value, &mut Vec::new())) {
            Some(Ok(layout)) => Some(layout),
            // This version cannot apply the value. A replica of this version would stop here.
            Some(Err(_)) => {
                group.machine = None;
                slot.layout.cloned()
            }
            None => slot.layout.cloned(),
        };
        group.chosen += u64::from(layout.as_ref().map_or(carried, SlotLayout::records));
        layout
    }
}

/// The uncompressed records of a command. The caller reports invalid bytes at its end.
fn plain_records(mut block: &[u8]) -> Result<Survivors, CliError> {
    let (mut all, mut next) = (Survivors::default(), 0_u32);
    for piece in Piece::all(block) {
        let start = next;
        next = start.saturating_add(piece.records());
        block = &block[piece.framed().len()..];
        if let Some(survivors) = SparseBlock::parse(piece.framed()).and_then(|of| of.decode()) {
            survivors
                .iter()
                .for_each(|(offset, record)| all.push(start.saturating_add(offset), record));
            continue;
        }
        match piece {
            Piece::Record(framed) => all.plain.extend_from_slice(framed),
            Piece::Compressed(block) => {
                block.decompress(&mut all.plain).map_err(CliError::failed)?
            }
        }
        all.offsets.extend(start..next);
    }
    all.push(next, block);
    Ok(all)
}

fn print_records(
    output: &mut Output,
    slot: &InspectedSlot<'_>,
    layout: Option<&SlotLayout>,
    as_json: bool,
) -> Result<(), CliError> {
    let spans = layout.map(|layout| &layout.spans[..]).unwrap_or_default();
    let mut next: BTreeMap<LogId, Position> =
        spans.iter().map(|span| (span.log, span.first)).collect();
    let commands = BatchView::parse(slot.value).into_iter().flat_map(|view| view.commands());
    for (index, command) in commands.enumerate() {
        if command.records == 0 {
            continue;
        }
        let relocation = command.relocation();
        let refused = layout.is_some_and(|layout| layout.is_refused(index));
        let Survivors { offsets, plain } = plain_records(
            relocation.as_ref().map_or(command.record_block(), |copies| copies.records),
        )?;
        let next = next.get_mut(&command.log).filter(|_| !refused);
        let first = next.map(|next| std::mem::replace(next, next.plus(command.records.into())));
        for (record, offset) in Records::new(&plain).zip(offsets) {
            let record = record.map_err(CliError::failed)?;
            let RecordParts { headers, client_timestamp_ms, body } =
                record.parts().map_err(CliError::failed)?;
            let position = first.map(|first| first.plus(offset.into()));
            let line = PrintedRecord {
                group: slot.group.0,
                slot: slot.slot.0,
                ballot: slot.ballot.to_string(),
                chosen: slot.chosen,
                segment: slot.segment,
                offset: slot.offset,
                log: command.log.0,
                position: position.map(|position| position.0),
                refused,
                relocated: relocation.is_some(),
                client_timestamp_ms,
                headers: printed_headers(headers),
                value: PrintedValue::new(body),
            };
            if as_json {
                output.json(&line)?;
            } else {
                output.line(&record_line(&line))?;
            }
        }
    }
    Ok(())
}

fn record_line(record: &PrintedRecord<'_>) -> String {
    let position = record.position.map_or("-".to_owned(), |position| position.to_string());
    let log = if record.log == 0 { String::new() } else { format!("\tlog {}", record.log) };
    let mut line = format!(
        "{position}{log}\tslot {}\tballot {}\tsegment {:x} at {}\t{}{}\t{}",
        record.slot,
        record.ballot,
        record.segment,
        record.offset,
        if record.chosen { "chosen" } else { "accepted" },
        if record.refused { ", refused" } else { "" },
        record.value,
    );
    if let Some(timestamp_ms) = record.client_timestamp_ms {
        line.push_str(&format!("\tclient timestamp {timestamp_ms}"));
    }
    for PrintedHeader { name, value } in &record.headers {
        line.push_str(&format!("\t{name:?}={value}"));
    }
    line
}

fn to_printed<'a>(data: &Path, report: &'a InspectReport, records: &RecordCount) -> Printed<'a> {
    let group = |log: &'a GroupReport| {
        let count = records.groups.get(&log.group);
        PrintedGroup {
            records: count.map_or(0, |count| count.chosen),
            records_not_known_chosen: count.map_or(0, |count| count.accepted),
            log,
        }
    };
    Printed {
        directory: data.display().to_string(),
        sound: report.is_sound(),
        identity: &report.identity,
        groups: report.groups.iter().map(group).collect(),
        damage: &report.damage,
        not_read: &report.not_read,
        mended_at_start: &report.mended_at_start,
    }
}

fn to_text(printed: &Printed<'_>) -> String {
    let mut text = String::new();
    write_text(&mut text, printed).expect("writing to a string does not fail");
    text
}

fn write_text(out: &mut String, printed: &Printed<'_>) -> std::fmt::Result {
    match printed.identity {
        Some(id) => {
            let cluster_id =
                if id.cluster_id.is_empty() { "not yet founded" } else { &id.cluster_id };
            writeln!(out, "node {} of cluster {} ({cluster_id})", id.node, id.cluster)?;
            writeln!(out, "incarnation {}", id.incarnation)?;
            if id.replicas.is_none() {
                writeln!(out, "members {}", id.members.join(", "))?;
            } else {
                writeln!(out, "placement is on; the control group is group {}", id.group_count)?;
            }
            for held in id.replicas.iter().flatten() {
                let stage = format!("{:?}", held.stage).to_lowercase();
                writeln!(out, "replica {} of group {}: {stage}", held.replica, held.group)?;
            }
        }
        None => writeln!(out, "the identity cannot be read")?,
    }
    for group in &printed.groups {
        write_group(out, group)?;
    }
    writeln!(out)?;
    for note in printed.mended_at_start {
        writeln!(out, "mended at the next start: {note}")?;
    }
    for damage in printed.damage {
        writeln!(out, "DAMAGED: {damage}")?;
    }
    for not_read in printed.not_read {
        writeln!(out, "NOT READ: {not_read}")?;
    }
    if printed.sound {
        writeln!(out, "every checksum matches; nothing is damaged")?;
    }
    Ok(())
}

fn write_group(out: &mut String, group: &PrintedGroup<'_>) -> std::fmt::Result {
    use loggos_loadgen::report::bytes;
    let log = group.log;
    let ballot = |ballot: Option<loggos_log::inspect::BallotReport>| {
        ballot.map_or("-".to_owned(), |b| format!("{}.{}", b.round, b.node))
    };
    writeln!(out, "\ngroup {}", log.group)?;
    let mut row = |name: &str, value: String| writeln!(out, "  {name:<12}{value}");
    row("promised", ballot(Some(log.promised)))?;
    row("slots", format!("chosen to {}, accepted to {}", log.chosen, log.accepted))?;
    let unknown = match group.records_not_known_chosen {
        0 => String::new(),
        count => format!(", and {count} not known to be chosen"),
    };
    row("records", format!("{}{unknown}", group.records))?;
    row(
        "entries",
        format!(
            "{}, {} of them sync entries, {} superseded",
            log.entries, log.sync_entries, log.superseded
        ),
    )?;
    if log.entries_lost > 0 {
        row("lost", format!("{} entries", log.entries_lost))?;
    }
    let (values, entries) = (bytes(log.value_bytes as f64), bytes(log.entry_bytes as f64));
    let (files, torn) = (bytes(log.file_bytes as f64), log.torn_bytes);
    row("bytes", format!("{values} of values, {entries} of entries, {files} of files"))?;
    if torn > 0 {
        row("torn tail", format!("{torn} bytes"))?;
    }
    for found in &log.checkpoints {
        let slot = found.slot.map_or("-".to_owned(), |slot| slot.to_string());
        let state = found.state_bytes.map_or("-".to_owned(), |state| bytes(state as f64));
        let useless =
            found.why.as_deref().map_or(String::new(), |why| format!("; of no use: {why}"));
        row("checkpoint", format!("{}: slot {slot}, {state} of state{useless}", found.file))?;
    }
    writeln!(
        out,
        "  {:<18}{:>4}{:>10}{:>22}{:>12}{:>12}  footer",
        "segment", "gen", "entries", "slots", "ballots to", "bytes"
    )?;
    for segment in &log.segments {
        let slots = match (segment.slot_first, segment.slot_last) {
            (Some(first), Some(last)) => format!("{first}-{last}"),
            _ => "-".to_owned(),
        };
        writeln!(
            out,
            "  {:<18}{:>4}{:>10}{slots:>22}{:>12}{:>12}  {}",
            format!("{:x}", segment.segment),
            segment.generation.map_or("-".to_owned(), |generation| generation.to_string()),
            segment.entries,
            ballot(segment.ballot_highest),
            bytes(segment.entry_bytes as f64),
            format!("{:?}", segment.footer).to_lowercase(),
        )?;
        write_logs(out, segment)?;
    }
    Ok(())
}

/// Prints the position ranges of logs other than log 0, and any rejected commands.
fn write_logs(out: &mut String, segment: &SegmentReport) -> std::fmt::Result {
    let others = segment.logs.iter().filter(|log| log.log != 0);
    for log in others.clone().take(LOGS_SHOWN_MAX) {
        let (records, first, last) = (log.records, log.first, log.end - 1);
        writeln!(out, "    log {}: {records} records, positions {first}-{last}", log.log)?;
    }
    if let Some(more) = others.count().checked_sub(LOGS_SHOWN_MAX).filter(|more| *more > 0) {
        writeln!(out, "    and {more} more logs")?;
    }
    match segment.refused {
        0 => Ok(()),
        refused => writeln!(out, "    {refused} commands refused"),
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::records::push_record;
    use loggos_base::{AppendConditions, Ballot, Batch, BlockPool, GroupId, NodeId, Slot};
    use loggos_log::inspect::LogReport;
    use loggos_state::{BatchBuilder, Command};

    use super::*;

    fn batch(records: &[&[u8]]) -> Batch {
        let mut builder = BatchBuilder::new(BlockPool::new(0));
        let mut block = Vec::new();
        records.iter().for_each(|record| push_record(&mut block, record));
        builder.push(&Command::append(LogId(0), records.len() as u32, &block));
        builder.seal(0)
    }

    fn slot(slot: u64, chosen: bool, value: &[u8]) -> InspectedSlot<'_> {
        let ballot = Ballot { round: 2, node: NodeId(1) };
        let (group, slot) = (GroupId(0), Slot(slot));
        let layout = None;
        InspectedSlot { group, slot, ballot, chosen, segment: 1, offset: 4096, value, layout }
    }

    #[test]
    fn positions_follow_until_a_slot_is_missing() {
        let mut count = RecordCount::default();
        let value = batch(&[b"a", b"b"]);
        let simple = |first, records| Some(SlotLayout::simple(Position(first), records));
        assert_eq!(count.count(&slot(1, true, value.value())), simple(0, 2));
        assert_eq!(count.count(&slot(2, true, b"")), simple(2, 0));
        assert_eq!(count.count(&slot(3, true, b"")), simple(2, 0));
        assert_eq!(count.count(&slot(4, true, value.value())), simple(2, 2));
        let mut twice = BatchBuilder::new(BlockPool::new(0));
        let conditions = AppendConditions { if_tail: Some(Position(4)), ..Default::default() };
        let block = b"\x01\0\0\0x";
        (0..2).for_each(|_| {
            twice.push(&Command { conditions, ..Command::append(LogId(0), 1, block) })
        });
        let mut once = SlotLayout::simple(Position(4), 1);
        once.refuse(1);
        assert_eq!(count.count(&slot(5, true, twice.seal(0).value())), Some(once));
        // After a missing slot, positions are known only from a segment footer.
        assert_eq!(count.count(&slot(7, true, value.value())), None);
        assert_eq!(count.count(&slot(9, false, value.value())), None);
        let group = &count.groups[&0];
        assert_eq!((group.chosen, group.accepted), (7, 2));
        let mut told = SlotLayout::simple(Position(40), 1);
        told.refuse(0);
        let told_slot = InspectedSlot { layout: Some(&told), ..slot(8, true, value.value()) };
        assert_eq!(count.count(&told_slot), Some(told.clone()));
        assert_eq!(count.groups[&0].chosen, 8);
        // The same applies after a value that this version does not understand.
        let mut count = RecordCount::default();
        assert_eq!(count.count(&slot(1, true, b"no batch")), None);
        assert_eq!(count.count(&slot(2, true, value.value())), None);
    }

    #[test]
    fn other_logs_and_refusals_of_a_segment_are_shown_where_there_are_any() {
        let log = |log| LogReport { log, first: 5, end: 9, records: 3 };
        let plain = SegmentReport { logs: vec![log(0)], ..SegmentReport::default() };
        let mut text = String::new();
        write_logs(&mut text, &plain).unwrap();
        assert_eq!(text, "");
        let logs = (0..20).map(log).collect();
        write_logs(&mut text, &SegmentReport { logs, refused: 2, ..plain }).unwrap();
        assert!(text.contains("log 16: 3 records, positions 5-8\n    and 3 more logs"), "{text}");
        assert!(!text.contains("log 17") && text.ends_with("2 commands refused\n"), "{text}");
    }

    #[test]
    fn text_names_the_damage_and_json_has_the_documented_fields() {
        let mut report = InspectReport::default();
        let log = GroupReport { chosen: 7, torn_bytes: 4096, ..GroupReport::default() };
        report.groups.push(log);
        let why = "the value's checksum does not match".to_owned();
        let file = "group-0000/segment-1.log".to_owned();
        report.damage.push(Damage { file, offset: 8192, slot: Some(3), why });
        let printed = to_printed(Path::new("data"), &report, &RecordCount::default());
        let text = to_text(&printed);
        assert!(
            text.contains("DAMAGED: group-0000/segment-1.log at offset 8192 (slot 3)"),
            "{text}"
        );
        assert!(text.contains("torn tail") && !text.contains("nothing is damaged"), "{text}");
        let json = serde_json::to_value(&printed).unwrap();
        for pointer in [
            "/identity",
            "/groups/0/records",
            "/groups/0/chosen",
            "/groups/0/promised",
            "/groups/0/checkpoints",
            "/groups/0/segments",
            "/groups/0/torn_bytes",
            "/damage/0/offset",
            "/not_read",
            "/mended_at_start",
        ] {
            assert!(json.pointer(pointer).is_some(), "{pointer} is missing in {json}");
        }
        assert_eq!(json["sound"], false);
    }

    #[test]
    fn what_the_system_refuses_is_no_damage_and_not_sound_either() {
        let mut report = InspectReport::default();
        assert_eq!(verdict(&report), Ok(()));
        let what = "opening group-0000/segment-1.log".to_owned();
        report.not_read.push(NotRead { what, why: "Too many open files".to_owned() });
        let printed = to_printed(Path::new("data"), &report, &RecordCount::default());
        let text = to_text(&printed);
        assert!(text.contains("NOT READ: opening group-0000/segment-1.log: Too many"), "{text}");
        assert!(!text.contains("DAMAGED") && !text.contains("nothing is damaged"), "{text}");
        let json = serde_json::to_value(&printed).unwrap();
        assert_eq!((&json["sound"], json["not_read"][0]["why"].is_string()), (&false.into(), true));
        assert_eq!(verdict(&report).unwrap_err().0, Exit::Failed);
        let why = "the value's checksum does not match".to_owned();
        report.damage.push(Damage { file: "segment-2.log".to_owned(), offset: 0, slot: None, why });
        let (exit, what) = verdict(&report).unwrap_err();
        assert_eq!((exit, what.starts_with("damaged: segment-2.log")), (Exit::Found, true));
    }
}
