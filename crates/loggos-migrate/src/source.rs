//! The old cluster's history, put together from the directories of a quorum.
//!
//! An append is acknowledged once a quorum has accepted its slot, which is before any node records
//! the slot as chosen. The chosen watermarks therefore do not cover every acknowledged record. Like
//! phase 1 of Paxos, this takes the value with the highest ballot in each slot: any two quorums
//! share a node, so that is the chosen value if there is one. A slot that no directory holds cannot
//! have been chosen, and is skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use loggos_base::{DEFAULT_LOG_NAME, LogConfig, Token};

use super::directory::Directory;
use super::error::MigrateError;
use super::replay::{Appended, OldLog, Replay};
use super::segments::{Accepted, Segment, read_log};

/// The gateways keep S2's catalog and streams in logs with this prefix.
const S2_PREFIX: &str = "s2/";

/// The value that is migrated for a slot.
#[derive(Clone, Copy, Debug)]
struct Pick {
    accepted: Accepted,
    /// The index of the directory to read it from.
    directory: usize,
    /// Whether any node had recorded the slot as chosen.
    is_chosen: bool,
}

/// The picked values of one group, by slot.
type Slots = BTreeMap<u64, Pick>;

/// Everything that the old cluster held, verified and ready to be written.
#[derive(Debug)]
pub struct Source {
    directories: Vec<Directory>,
    groups: Vec<Slots>,
    /// The logs that were not deleted, under their new names.
    logs: Vec<OldLog>,
    /// The index in `logs` for each group and log number.
    indices: BTreeMap<(u16, u32), usize>,
}

impl Source {
    /// Reads the directories. `renames` has pairs of an old and a new log name.
    pub fn open(
        paths: &[PathBuf],
        renames: &[(String, String)],
        mut on_read: impl FnMut(u64),
    ) -> Result<Source, MigrateError> {
        let directories = Directory::open_quorum(paths)?;
        let (mut groups, mut logs, mut indices) = (Vec::new(), Vec::new(), BTreeMap::new());
        for group in 0..directories[0].identity.group_count {
            let slots = pick_values(&directories, group, &mut on_read)?;
            let replayed = replay(&directories, group, &slots, &mut on_read, |_| Ok(()))?;
            for (number, log) in replayed.into_logs() {
                if number != 0 || group == 0 {
                    indices.insert((group, number), logs.len());
                    logs.push(log);
                }
            }
            groups.push(slots);
        }
        rename(&mut logs, renames)?;
        check_names(&logs)?;
        Ok(Source { directories, groups, logs, indices })
    }

    pub fn cluster(&self) -> &str {
        &self.directories[0].identity.cluster
    }

    pub fn logs(&self) -> &[OldLog] {
        &self.logs
    }

    /// How many slots are migrated although no node had recorded them as chosen.
    pub fn recovered_slots(&self) -> usize {
        self.groups.iter().flat_map(Slots::values).filter(|pick| !pick.is_chosen).count()
    }

    /// Calls `visit` with the index in [`Source::logs`], the position and the bytes of every
    /// record. The records of each log come in order.
    pub(crate) fn for_each_record(
        &self,
        mut on_read: impl FnMut(u64),
        mut visit: impl FnMut(usize, u64, &[u8]) -> Result<(), MigrateError>,
    ) -> Result<(), MigrateError> {
        for (slots, group) in self.groups.iter().zip(0..) {
            replay(&self.directories, group, slots, &mut on_read, |append| {
                let Some(&index) = self.indices.get(&(group, append.log)) else { return Ok(()) };
                let mut records = append.records.into_iter().zip(append.first..);
                records.try_for_each(|(record, position)| visit(index, position, record))
            })?;
        }
        Ok(())
    }
}

fn pick_values(
    directories: &[Directory],
    group: u16,
    on_read: &mut impl FnMut(u64),
) -> Result<Slots, MigrateError> {
    let (mut slots, mut chosen) = (Slots::new(), 0);
    for (index, directory) in directories.iter().enumerate() {
        let log = read_log(directory, group, on_read)?;
        chosen = log.chosen.max(chosen);
        for (slot, accepted) in log.slots {
            let offered = Pick { accepted, directory: index, is_chosen: slot <= log.chosen };
            let pick = slots.entry(slot).or_insert(offered);
            if contradict(pick, &offered) {
                return Err(MigrateError::DifferentClusters {
                    first: directories[pick.directory].path.clone(),
                    second: directory.path.clone(),
                    why: format!("they disagree on slot {slot} of group {group}"),
                });
            }
            pick.is_chosen |= offered.is_chosen;
            if accepted.ballot > pick.accepted.ballot {
                (pick.accepted, pick.directory) = (accepted, index);
            }
        }
    }
    match (1..=chosen).find(|slot| !slots.contains_key(slot)) {
        Some(slot) => Err(MigrateError::MissingSlot { group, slot }),
        None => Ok(slots),
    }
}

/// Whether Paxos rules out that both values came from one cluster. Format 2 identifies a cluster
/// only by name, so this is the only way to detect two identically formatted clusters.
fn contradict(a: &Pick, b: &Pick) -> bool {
    let (low, high) = if a.accepted.ballot <= b.accepted.ballot { (a, b) } else { (b, a) };
    let value = |pick: &Pick| (pick.accepted.size, pick.accepted.checksum);
    value(low) != value(high) && (low.is_chosen || low.accepted.ballot == high.accepted.ballot)
}

/// Applies a group's values in slot order, and passes each effective append to `visit`.
fn replay(
    directories: &[Directory],
    group: u16,
    slots: &Slots,
    on_read: &mut impl FnMut(u64),
    mut visit: impl FnMut(Appended<'_>) -> Result<(), MigrateError>,
) -> Result<Replay, MigrateError> {
    let mut state = Replay::new();
    let mut open: Vec<Option<Segment>> = directories.iter().map(|_| None).collect();
    for (&slot, Pick { accepted, directory: index, .. }) in slots {
        let directory = &directories[*index];
        let segment = match &mut open[*index] {
            Some(segment) if segment.number == accepted.segment => segment,
            other => other.insert(Segment::open(directory, group, accepted.segment)?),
        };
        let path = || directory.segment_path(group, accepted.segment);
        let changed = || MigrateError::damaged(&path(), "it changed during the migration");
        let value = segment.value(accepted)?.ok_or_else(changed)?;
        on_read(value.len() as u64);
        let unknown = || MigrateError::UnknownCommand { path: path(), slot };
        state.apply(value).ok_or_else(unknown)?.into_iter().try_for_each(&mut visit)?;
    }
    Ok(state)
}

fn rename(logs: &mut [OldLog], renames: &[(String, String)]) -> Result<(), MigrateError> {
    let refuse = |name: &str, why| Err(MigrateError::Rename { name: name.to_owned(), why });
    let mut new_names = BTreeMap::new();
    for (old, new) in renames {
        if old == DEFAULT_LOG_NAME {
            return refuse(old, "every cluster has this log");
        }
        if new_names.insert(old, new).is_some() {
            return refuse(old, "it is named in more than one --rename");
        }
    }
    for log in logs {
        if let Some(new) = new_names.remove(&log.name) {
            log.name.clone_from(new);
        }
    }
    new_names.keys().next().map_or(Ok(()), |old| refuse(old, "the old cluster has no such log"))
}

/// The old version allowed some names that are now invalid or reserved.
fn check_names(logs: &[OldLog]) -> Result<(), MigrateError> {
    let mut names = BTreeSet::new();
    for OldLog { name, .. } in logs {
        let why = if let Err(why) = LogConfig::named(name).validate() {
            why
        } else if name.starts_with(Token::AUDIT_PREFIX) {
            "it is reserved for the audit log"
        } else if name.starts_with(S2_PREFIX) {
            "it is reserved for the S2 API"
        } else if !names.insert(name) {
            "two logs would have it"
        } else {
            continue;
        };
        return Err(MigrateError::Name { name: name.clone(), why });
    }
    Ok(())
}
