//! The store holds every tiered record, and in the end nothing else.
//!
//! Properties:
//! - When a commit is chosen, its root reaches every retained record below each log's first local
//!   position exactly once, with the chosen bytes and timestamp. An aborted record is a gap.
//! - In the order of their originals, the objects hold increasing positions of each log.
//! - No object is ever replaced with other bytes, so each chunk needs to be read only once.
//! - No object is deleted while it is needed, or within the grace period after a commit needed it.
//! - Records leave the disks only once a head describes them, and a single history marks no fork.
//! - At rest, lost indexes have been rebuilt, and the highest head describes the tier.
//! - At rest, with a short erasure period, no object in use holds a deleted record.
//! - At rest, every object leads to a retained record, with the two exceptions that safe deletion
//!   requires: another attempt at a version that is still needed, which a rebuild could choose, and
//!   objects from before the lineage, which the leader must report as unknown.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use loggos_base::{GroupId, LogId, Position};
use loggos_io::tier::ObjectId;
use loggos_tier::{object_name, parse_object_name};

use super::Violation;
use super::values::Values;
use crate::model::batch::{Command, TierCommand};
use crate::model::heads::{Head, read_heads};
use crate::model::objects::{Chunk, Entry, Key, read_footer, read_root};
use crate::model::transactions::Resolution;
use crate::model::{Model, Step};
use crate::parts::bucket::{Bucket, StoreRequest};
use crate::parts::coverage::{Branch, Check, Coverage};
use crate::parts::time::Time;

const NAME: &str = "tier";

/// The reference state against which a manifest is checked.
pub(super) struct Truth<'a> {
    pub model: &'a Model,
    pub values: &'a Values,
    pub bucket: &'a Bucket,
}

/// The objects of one group.
#[derive(Default)]
pub(super) struct TierObjects {
    group: GroupId,
    pages: BTreeMap<Chunk, Rc<[Entry]>>,
    /// The blocks that have been compared, with the records that they hold.
    blocks: BTreeMap<Chunk, Range<Key>>,
    /// The indexes in the chosen root. The next merge reads them even if their records are trimmed.
    top: Vec<ObjectId>,
    /// For each object that the root reaches: the ends of the blocks that are read through it.
    reached: BTreeMap<ObjectId, Vec<Key>>,
    /// The last commit up to which each object was needed.
    needed_at: BTreeMap<ObjectId, Time>,
    /// The version with which the lineage began.
    lineage_from: Option<u64>,
}

/// Whether any record below this end of a block is retained.
fn is_retained(model: &Model, (log, end): Key) -> bool {
    model.tiered(log).is_some_and(|tiered| tiered.start < end)
}

/// Whether a restore from this head would find every tiered record.
fn describes(head: &Head, model: &Model) -> bool {
    let has_log = |log| {
        let tiered = model.tiered(log).expect("it is listed");
        let covers = |held: &Range<_>| held.start <= tiered.start && held.end == tiered.end;
        tiered.is_empty() || head.tiered.get(&log).is_some_and(covers)
    };
    model.tier().is_some_and(|tier| tier.root == head.root)
        && model.listing().all(|(log, _)| has_log(log))
}

fn check_erased(name: &str, model: &Model, bucket: &Bucket) -> Result<(), String> {
    for block in read_footer(bucket.object(name).expect("it is not lost"))? {
        let (log, start) = block.keys.start;
        if !is_retained(model, (log, start.plus(1))) {
            return Err(format!("{name} still holds the deleted record {start} of log {log}"));
        }
    }
    Ok(())
}

impl TierObjects {
    pub(super) fn new(group: GroupId) -> TierObjects {
        TierObjects { group, ..TierObjects::default() }
    }

    /// Checks the tier commits in a slot when it is first applied.
    pub(super) fn chosen(
        &mut self,
        now: Time,
        steps: &[Step<'_>],
        truth: &Truth<'_>,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        let with_lineage = truth.model.tier().filter(|tier| !tier.lineage.is_empty());
        self.lineage_from = self.lineage_from.or(with_lineage.map(|tier| tier.version));
        for step in steps {
            let Command::Tier(TierCommand::Commit { base_version, .. }) = step.command else {
                continue;
            };
            if !step.adds {
                coverage.hit(Branch::TierCommitStale);
                continue;
            }
            self.note_needed(now, truth.model);
            self.check_manifest(truth, coverage).map_err(|why| {
                let (group, version) = (self.group.0, base_version + 1);
                Violation::new(NAME, format!("group {group}, version {version}: {why}"))
            })?;
            self.note_needed(now, truth.model);
            coverage.hit(Check::ManifestChecked);
        }
        Ok(())
    }

    fn note_needed(&mut self, now: Time, model: &Model) {
        for object in self.reached.keys() {
            if self.has_records(object, model) {
                self.needed_at.insert(*object, now);
            }
        }
    }

    fn has_records(&self, object: &ObjectId, model: &Model) -> bool {
        self.reached.get(object).is_some_and(|ends| ends.iter().any(|end| is_retained(model, *end)))
    }

    fn check_manifest(&mut self, truth: &Truth<'_>, coverage: &mut Coverage) -> Result<(), String> {
        let tier = truth.model.tier().expect("a commit has counted");
        let root = read_root(&tier.root)?;
        let (before, mut found) = (std::mem::take(&mut self.reached), Vec::new());
        self.top = root.iter().map(|entry| entry.chunk.object).collect();
        root.iter().try_for_each(|entry| self.visit(entry, &mut found, truth, coverage))?;
        let adds_objects = self.top.iter().any(|index| index.version == tier.version);
        if adds_objects && !tier.lineage.is_empty() {
            if !read_heads(truth.bucket, self.group).any(|head| describes(&head, truth.model)) {
                return Err("no head describes it".to_owned());
            }
            coverage.hit(Check::HeadChecked);
        }
        // Load only newly reached objects: `check_change` would have caught the deletion of an
        // older one.
        let new = self.reached.keys().filter(|object| !before.contains_key(object));
        new.chain(&self.top).try_for_each(|object| self.load(*object, truth).map(drop))?;

        // Backups and restores read the objects in this order.
        found.sort_unstable_by_key(|(object, keys)| (object.original(), keys.start));
        let mut covered = BTreeMap::<LogId, Range<Position>>::new();
        for (_, Range { start: (log, start), end: (_, end) }) in found {
            let range = covered.entry(log).or_insert(start..start);
            if range.end != start {
                return Err(format!("in log {log}, a block from {start} follows {range:?}"));
            }
            range.end = end;
        }
        for (log, _) in truth.model.listing() {
            let tiered = truth.model.tiered(log).expect("it is listed");
            let held = covered.get(&log);
            let covers = |held: &Range<_>| held.start <= tiered.start && held.end == tiered.end;
            if !held.map_or(tiered.is_empty(), covers) {
                return Err(format!("log {log} has tiered {tiered:?}, and the store has {held:?}"));
            }
        }
        Ok(())
    }

    fn load<'a>(&self, object: ObjectId, truth: &Truth<'a>) -> Result<&'a [u8], String> {
        let name = object_name(self.group, object);
        let found = truth.bucket.object(&name).or(truth.bucket.lost_object(&name));
        Ok(found.ok_or_else(|| format!("{name} is missing"))?)
    }

    /// Adds the retained blocks that a read can find through this entry to `found`.
    fn visit(
        &mut self,
        Entry { keys, chunk }: &Entry,
        found: &mut Vec<(ObjectId, Range<Key>)>,
        truth: &Truth<'_>,
        coverage: &mut Coverage,
    ) -> Result<(), String> {
        if keys.start.0 == keys.end.0 && !is_retained(truth.model, keys.end) {
            return Ok(());
        }
        let before = found.len();
        if chunk.is_page() {
            let page =
                self.page(*chunk, truth, coverage).map_err(|why| format!("{chunk:?}: {why}"))?;
            let is_within = |of: &&Entry| keys.start <= of.keys.start && of.keys.end <= keys.end;
            for entry in page.iter().filter(is_within) {
                self.visit(entry, found, truth, coverage)?;
            }
        } else {
            let held =
                self.block(*chunk, truth, coverage).map_err(|why| format!("{chunk:?}: {why}"))?;
            if held != *keys {
                return Err(format!("{chunk:?} holds {held:?}, not {keys:?}"));
            }
            found.push((chunk.object, held));
        }
        let ends = found[before..].iter().map(|(_, keys)| keys.end);
        if ends.len() > 0 {
            self.reached.entry(chunk.object).or_default().extend(ends);
        }
        Ok(())
    }

    fn page(
        &mut self,
        chunk: Chunk,
        truth: &Truth<'_>,
        coverage: &mut Coverage,
    ) -> Result<Rc<[Entry]>, String> {
        if let Some(page) = self.pages.get(&chunk) {
            return Ok(page.clone());
        }
        let page = chunk.read_page(self.load(chunk.object, truth)?)?;
        if !page.is_sorted_by(|one, next| one.keys.end <= next.keys.start) {
            return Err("its entries are out of order".to_owned());
        }
        for older in page.iter().filter(|of| of.chunk.object.version < chunk.object.version) {
            let refers = older.chunk.is_page();
            coverage.hit(if refers { Branch::MergeReferred } else { Branch::MergeCopied });
        }
        Ok(self.pages.entry(chunk).or_insert(page.into()).clone())
    }

    /// Compares a block with the chosen records, and returns which of them it holds.
    fn block(
        &mut self,
        chunk: Chunk,
        truth: &Truth<'_>,
        coverage: &mut Coverage,
    ) -> Result<Range<Key>, String> {
        if let Some(held) = self.blocks.get(&chunk) {
            return Ok(held.clone());
        }
        let ((log, first), records) = chunk.read_block(self.load(chunk.object, truth)?)?;
        for (position, stored) in (first.0..).map(Position).zip(&records) {
            let content = truth.values.log(log).get(position.0 as usize).copied();
            let chosen = match truth.model.resolution(log, position) {
                Resolution::Undecided => {
                    return Err(format!("record {position} of log {log} is open"));
                }
                Resolution::Aborted(_) => None,
                _ => content.zip(truth.model.timestamp(log, position)),
            };
            if content.is_none() || chosen != *stored {
                return Err(format!(
                    "record {position} of log {log} is {stored:?}, not {chosen:?}"
                ));
            }
        }
        coverage.add(Check::TieredRecordChecked, records.len() as u64);
        coverage.add(Branch::BlockRewritten, chunk.object.rewrite_of.is_some().into());
        coverage.add(Branch::RelocatedTiered, truth.model.was_relocated(log, first).into());
        let held = (log, first)..(log, first.plus(records.len() as u64));
        Ok(self.blocks.entry(chunk).or_insert(held).clone())
    }

    /// Checks a change that is about to take effect. `archive` has every object so far.
    pub(super) fn check_change(
        &self,
        change: &StoreRequest,
        (model, archive): (&Model, &Bucket),
        (now, grace): (Time, Duration),
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        let bad = |name, what| Err(Violation::new(NAME, format!("{name} is {what}")));
        match change {
            StoreRequest::Put(name, new) if archive.object(name).is_some_and(|old| old != new) => {
                bad(name, "written again with other bytes")
            }
            StoreRequest::Put(name, _) if name.ends_with("/fork") => {
                bad(name, "written without a fork")
            }
            // Each commit and the check at rest show that a complete head remains.
            StoreRequest::Delete(name)
                if ["heads", "commits"]
                    .iter()
                    .any(|of| name.starts_with(&format!("{of}-{:04}/", self.group.0))) =>
            {
                Ok(())
            }
            StoreRequest::Delete(name) => {
                coverage.hit(Check::DeletionChecked);
                let object = name.rsplit('/').next().and_then(parse_object_name);
                let Some(object) = object.filter(|of| object_name(self.group, *of) == *name) else {
                    return bad(name, "deleted by a group that does not own it");
                };
                if self.top.contains(&object) || self.has_records(&object, model) {
                    bad(name, "deleted while the chosen root needs it")
                } else if model.tier().is_none_or(|tier| tier.version < object.version) {
                    bad(name, "deleted while its upload can still be committed")
                } else if self.needed_at.get(&object).is_some_and(|at| now < *at + grace) {
                    bad(name, "deleted within its grace period")
                } else {
                    Ok(())
                }
            }
            _ => Ok(()),
        }
    }

    /// Checks the store once the cluster is idle. `unknown_objects` is the count that the leader
    /// reports.
    pub(super) fn check_at_rest(
        &self,
        model: &Model,
        bucket: &Bucket,
        unknown_objects: u64,
    ) -> Result<(), String> {
        let name = |object: &ObjectId| object_name(self.group, *object);
        let needed = Vec::from_iter(self.reached.keys().filter(|of| self.has_records(of, model)));
        if let Some(lost) = needed.iter().find(|object| bucket.object(&name(object)).is_none()) {
            return Err(format!("{} is lost, and has not been rebuilt", name(lost)));
        }
        let top = read_heads(bucket, self.group).next();
        if self.lineage_from.is_some() && !top.is_some_and(|head| describes(&head, model)) {
            return Err("the highest head does not describe the tier".to_owned());
        }
        // The operator sets only short periods, and rewrites need heads.
        if self.lineage_from.is_some()
            && model.tier().is_some_and(|tier| tier.settings.erasure_ms.is_some())
        {
            let mut records = needed.iter().filter(|object| object.part > 0);
            records.try_for_each(|object| check_erased(&name(object), model, bucket))?;
        }
        let is_kept = |object: &ObjectId| {
            needed.iter().filter(|other| other.version == object.version).any(|other| {
                *other == object || other.nonce != object.nonce && other.part.min(object.part) > 0
            })
        };
        let folder = format!("group-{:04}", self.group.0);
        let unused = bucket.names(&folder).filter_map(parse_object_name).filter(|of| !is_kept(of));
        for (count, object) in (1..).zip(unused) {
            if count > unknown_objects
                || self.lineage_from.is_some_and(|from| object.version > from)
            {
                return Err(format!("{} is an orphan", name(&object)));
            }
        }
        Ok(())
    }
}
