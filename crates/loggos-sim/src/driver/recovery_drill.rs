//! Runs `loggos recover` on a copy of one node's disk, as if all other members were permanently
//! lost.
//!
//! A recovery may lose acknowledged records, which would trip the other checks. So the drill starts
//! the survivor in isolation, and the run continues unaffected. It happens at a random moment, when
//! a node has just installed a snapshot, when one first fetches old slots after a snapshot, when
//! such a node first stores an upload's commit, and right after a node has given up a segment.
//!
//! Properties of the survivor:
//!
//! - It becomes the only member, and leads.
//! - Its status names the records that were reported as lost before the recovery, except for
//!   those with copies in slots that it had accepted but did not know to be chosen.
//! - Once these are abandoned it holds every record, so members can be added again.
//! - It needs no slot that it has removed, unless its disk has been full. After a snapshot, it may
//!   have removed the originals of records whose copies it had yet to fetch.
//! - If records are missing, it completes an upload that it had accepted, which may hold them.
//! - A record is missing if its newest copy is. It is lost only if the disk has no older copy
//!   either, or if a later sweep could have changed that copy. The survivor restores the others,
//!   and brings back no record that compaction by key had removed.
//! - The kept positions can be read. Exactly the lost records are marked, and the others that it
//!   had applied have their content and their timestamp.
//! - It ends the open transactions, and keeps the outcomes that it had applied.
//! - It reads tiered records, and changes nothing in the old cluster's store. Its copy of the store
//!   keeps deleted objects, as if the recovery took place within the grace period.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_base::{Abandonment, ClusterId, Founding, GroupId, LogId, Position, Slot, Span};
use loggos_log::DataDir;
use loggos_node::node::{Gaps, Node, NodeFailure};
use loggos_state::{BatchView, KeptRun, Tier, TierChange};

use crate::checks::{Checker, Violation};
use crate::machines::cluster::{Cluster, Phase, had_no_room};
use crate::machines::lone_node::{LoneNode, ReadRecord};
use crate::machines::node::{SimNode, new_pool, open_unaudited};
use crate::model::transactions::Resolution;
use crate::parts::changelog;
use crate::parts::coverage::Check;
use crate::parts::fault_class::Fault;
use crate::parts::time::Time;
use crate::plan::{Plan, Stream};

const NAME: &str = "recover";
const GROUP: GroupId = GroupId(0);
/// The randomly timed drill runs with a chance of one in this number, and in every run with
/// transactions.
const DRAWN_ONE_IN: u64 = 4;
/// The most drills in one run that follow the removal of a segment.
const REMOVALS_MAX: u32 = 100;
/// How long each step may take, without faults.
const STEP_WITHIN: Duration = Duration::from_mins(1);
/// The maximum number of evenly spaced positions read from each log.
const READS_MAX: u64 = 12;

/// When the drills of a run take place.
pub(crate) struct RecoveryDrill {
    drawn_at: Option<Time>,
    has_met_gaps: bool,
    has_met_upload: bool,
    removals_left: u32,
    /// By node, the last slot that its log had given up after its previous turn.
    removed: BTreeMap<usize, Slot>,
    /// By node, the number of snapshots that it had installed after its previous turn.
    installed: BTreeMap<usize, u64>,
}

impl RecoveryDrill {
    pub(crate) fn new(plan: &Plan) -> RecoveryDrill {
        let rng = &mut Stream::Drill.rng(plan.seed);
        let at = Time::default() + rng.between(Duration::ZERO, plan.safety);
        let is_drawn = rng.below(DRAWN_ONE_IN) == 0 || plan.faults.has(Fault::Transactions);
        let drawn_at = is_drawn.then_some(at);
        RecoveryDrill {
            drawn_at,
            has_met_gaps: false,
            has_met_upload: false,
            removals_left: REMOVALS_MAX,
            removed: BTreeMap::new(),
            installed: BTreeMap::new(),
        }
    }

    /// Runs the drill on this node, which has just taken a turn, if it is time.
    ///
    /// # Errors
    /// The first violation.
    pub(crate) fn after_turn(
        &mut self,
        cluster: &mut Cluster,
        index: usize,
    ) -> Result<(), Violation> {
        let (node, now) = (cluster.node(index), cluster.now());
        let Some(process) = node.process().filter(|_| cluster.phase() == Phase::Safety) else {
            return Ok(());
        };
        let running = process.group(0).node();
        let is_drawn = self.drawn_at.is_some_and(|at| at <= now);
        let snapshots = running.report().counters().snapshots;
        // The node still has its segments from before the snapshot, which may hold older copies.
        let has_installed = self.installed.insert(index, snapshots.installed).unwrap_or(0)
            < snapshots.installed
            && running.kept_slots().missing_slots() > 0;
        let has_gaps = !self.has_met_gaps
            && snapshots.backfilled > 0
            && running.kept_slots().missing_slots() > 0;
        let has_upload = !self.has_met_upload
            && tier_version(running).is_some()
            && running.kept_slots().missing_slots() > 0
            && has_accepted_upload(running, running.watermarks().durable);
        // The disk may not show yet that the slot which has freed the segment is chosen.
        let removed = running.kept_slots().removed_through();
        let has_removed = self.removals_left > 0
            && self.removed.insert(index, removed).is_some_and(|before| before < removed);
        let is_due = is_drawn || has_installed || has_gaps || has_upload || has_removed;
        if !is_due || node.disk_health().is_damaged() || has_newer_leader(cluster) {
            return Ok(());
        }
        self.drawn_at.take_if(|_| is_drawn);
        self.has_met_gaps |= has_gaps;
        self.has_met_upload |= has_upload;
        self.removals_left -= u32::from(has_removed);
        let _span = tracing::info_span!("drill", node = node.id().0).entered();
        let violation = |why| Violation::new(NAME, format!("node {} at {now}: {why}", node.id()));
        let Some(mut survivor) = Survivor::recover(node, cluster.plan()).map_err(violation)? else {
            return Ok(());
        };
        survivor.lone.connect_tier(&cluster.plan().tier);
        survivor.lone.bucket = cluster.store().archive().clone();
        let had_gaps = !survivor.missing().is_empty();
        let had_older_copies = survivor.missing() != survivor.lost();
        survivor.check(&cluster.checkers()[0]).map_err(violation)?;
        if survivor.lone.bucket != *cluster.store().archive() {
            return Err(violation("it has changed the old cluster's store".to_owned()));
        }
        cluster.hit(Check::RecoveryDrilled);
        cluster.count(Check::RecoveryNeededRemoved, survivor.needed_removed.into());
        cluster.count(Check::RecoveryHadGaps, had_gaps.into());
        cluster.count(Check::RecoveryRestored, had_older_copies.into());
        cluster.count(Check::RecoveryCompletedUpload, survivor.needed_upload.is_some().into());
        Ok(())
    }
}

/// Whether a node may have accepted an unknown command, which would make it exit.
pub(super) fn has_newer_leader(cluster: &Cluster) -> bool {
    cluster.plan().faults.has(Fault::NewerCommand)
}

fn tier_version(node: &Node) -> Option<u64> {
    node.machine().tier().map(Tier::version)
}

/// Whether the values that directly follow the node's applied slots, up to `last`, commit the
/// tier's next upload.
fn has_accepted_upload(node: &Node, last: Slot) -> bool {
    let is_next = |change| match change {
        TierChange::Commit(commit) => Some(commit.base_version) == tier_version(node),
        _ => false,
    };
    let slots = (node.machine().applied().next().0..=last.0).map(Slot);
    slots.map_while(|slot| node.core().accepted_value(slot)).any(|value| {
        BatchView::parse(value.value()).is_ok_and(|batch| {
            batch.commands().filter_map(|command| TierChange::of(&command)).any(is_next)
        })
    })
}

/// Every single position in these gaps.
fn positions(gaps: &[(LogId, Range<u64>)]) -> BTreeSet<(LogId, Position)> {
    gaps.iter().flat_map(|(log, gap)| gap.clone().map(|at| (*log, Position(at)))).collect()
}

/// The node after `loggos recover`, and what that command has reported.
pub(super) struct Survivor {
    pub lone: LoneNode,
    gaps: Gaps,
    /// The records that counted as lost when they were abandoned. A sweep that follows makes older
    /// copies unusable, even if their records have been restored by then.
    abandoned: Option<Vec<(LogId, Range<u64>)>>,
    /// The last slot that it had applied.
    applied: Slot,
    pub tails: BTreeMap<LogId, Position>,
    runs: BTreeMap<LogId, Vec<KeptRun>>,
    /// All copies of records that were on its disk.
    stored: Vec<(Slot, Span)>,
    /// The tier's version, if records were missing and the next upload had been accepted.
    needed_upload: Option<u64>,
    /// Whether the state that it had applied needed slots that it had removed.
    needed_removed: bool,
    /// Whether its disk has been full. It may then free a segment for a slot that it cannot write.
    had_no_room: bool,
}

impl Survivor {
    /// Performs `loggos recover` on a copy of the disk, and starts the node. Returns `None` if the
    /// command would refuse.
    pub(super) fn recover(node: &SimNode, plan: &Plan) -> Result<Option<Survivor>, String> {
        let mut io = node.copy_io();
        let opened = open_unaudited(&mut io, plan, GROUP, new_pool());
        let mut stopped = match opened.and_then(|node| node.check().map(|()| node)) {
            Err(NodeFailure::Removed { .. }) => return Ok(None),
            opened => opened.map_err(|failure| format!("it does not open: {failure}"))?,
        };
        let identity = stopped.identity();
        let abandoned = identity.member_ids().into_iter().filter(|id| *id != node.id());
        let decision = Abandonment { abandoned: abandoned.collect(), survivors: vec![node.id()] };
        let is_removed = stopped.held_configurations().iter().any(|of| of.has_removed(node.id()));
        let can_survive = identity.is_admitted() && !identity.is_witness() && !is_removed;
        let Some(founding) = identity.founding.clone() else { return Ok(None) };
        if !can_survive || decision.abandoned.is_empty() {
            return Ok(None);
        }
        let gaps = stopped.find_gaps(&mut io).map_err(|error| error.to_string())?;
        let stored = stopped.stored_spans(&mut io).map_err(|error| error.to_string())?;
        let applied = stopped.machine().applied();
        let logs = stopped.machine().logs();
        let tails = logs.by_name_after("").map(|(id, log)| (id, log.tail)).collect();
        let runs = logs.ids().into_iter().map(|id| (id, logs.runs(id).collect())).collect();
        let needed_upload = tier_version(&stopped).filter(|_| {
            gaps.kept(logs).next().is_some() && has_accepted_upload(&stopped, Slot(u64::MAX))
        });
        let needed_removed =
            stopped.machine().first_needed_slot() <= stopped.kept_slots().removed_through();
        let founding = Founding { cluster: ClusterId(!founding.cluster.0), ..founding };
        DataDir::write_founding(&mut io, &founding, &decision)
            .map_err(|error| error.to_string())?;

        io.disk.kill(&mut Rng::new(plan.seed));
        let lone = LoneNode::start(io.disk, io.port, plan, |_| {})?;
        Ok(Some(Survivor {
            lone,
            gaps,
            abandoned: None,
            applied,
            tails,
            runs,
            stored,
            needed_upload,
            needed_removed,
            had_no_room: had_no_room(node),
        }))
    }

    /// The records that were reported as missing and have not been trimmed.
    fn missing(&self) -> Vec<(LogId, Range<u64>)> {
        self.gaps.kept(self.lone.node().machine().logs()).collect()
    }

    /// The missing records that were reported to have no older copy.
    fn lost(&self) -> Vec<(LogId, Range<u64>)> {
        self.gaps.lost(self.lone.node().machine().logs()).collect()
    }

    /// Checks that a missing record counts as lost exactly if the disk had no usable copy of it.
    fn check_lost(&self) -> Result<(), String> {
        let (logs, lost) = (self.lone.node().machine().logs(), self.lost());
        let stored = self.stored.iter().map(|(slot, span)| {
            (span.log, span.first.max(logs.unswept_from(span.log, *slot)).0..span.end().0)
        });
        let stored = positions(&Vec::from_iter(stored));
        let mut expected = positions(&self.missing());
        expected.retain(|record| !stored.contains(record));
        if positions(&lost) != expected {
            return Err(format!("{lost:?} count as lost, but these have no copy: {expected:?}"));
        }
        Ok(())
    }

    /// Works the gaps out again, now that the accepted slots are applied. They may differ from the
    /// reported ones only by records that those slots have relocated.
    fn update_gaps(&mut self) -> Result<(), String> {
        let reported = self.missing();
        if reported.is_empty() {
            return Ok(());
        }
        let gaps = self.lone.server.node_mut().find_gaps(&mut self.lone.io);
        self.gaps = gaps.map_err(|error| error.to_string())?;
        let missing = self.missing();
        let (before, after) = (positions(&reported), positions(&missing));
        let was_relocated = |&(log, position): &(LogId, Position)| {
            // An old run can only lose its front: to a trim, the tier or a relocation. Two runs can
            // have the same slot, and then merge.
            let is_old = |run: KeptRun| {
                let mut old_runs = self.runs[&log].iter();
                old_runs.any(|old| {
                    old.first <= run.first && KeptRun { first: old.first, ..run } == *old
                })
            };
            let mut runs = self.lone.node().machine().logs().runs(log);
            runs.find(|run| position < run.end).is_some_and(|run| !run.is_original && !is_old(run))
        };
        if !after.is_subset(&before) || !before.difference(&after).all(was_relocated) {
            return Err(format!("{reported:?} were reported as missing, and {missing:?} are"));
        }
        Ok(())
    }

    /// Checks that the accepted slots have made the removed ones needless again.
    fn check_removals(&self) -> Result<(), String> {
        let node = self.lone.node();
        let (needed, removed) =
            (node.machine().first_needed_slot(), node.kept_slots().removed_through());
        if needed <= removed && !self.missing().is_empty() && !self.had_no_room {
            return Err(format!("it needs slot {needed}, but has removed those up to {removed}"));
        }
        Ok(())
    }

    fn wait_until(&mut self, what: &str, is_reached: fn(&Node) -> bool) -> Result<(), String> {
        let is_reached = self.lone.run_until(STEP_WITHIN, |lone| is_reached(lone.node()));
        is_reached.then_some(()).ok_or_else(|| format!("it does not {what}"))
    }

    pub(super) fn wait_until_alone(&mut self) -> Result<(), String> {
        self.wait_until("lead alone", |node| {
            node.leads() && node.identity().member_ids().len() == 1
        })?;
        self.wait_until("end its transactions", |node| {
            node.machine().logs().transactions().open().next().is_none()
        })
    }

    fn check(&mut self, checker: &Checker) -> Result<(), String> {
        self.wait_until_alone()?;
        // The state machine itself rejects the upload of a log that has just been cleaned.
        let logs = self.lone.node().machine().logs();
        self.needed_upload.take_if(|_| logs.ids().into_iter().any(|log| logs.refuses_uploads(log)));
        if self.needed_upload.is_some() && self.needed_upload == tier_version(self.lone.node()) {
            return Err("it has dropped an upload that may hold its missing records".to_owned());
        }
        self.update_gaps()?;
        self.check_removals()?;
        self.check_lost()?;
        let status = self.lone.node().report().status(self.lone.now()).damage;
        let named = status.lost.iter().map(|lost| lost.first..lost.last + 1);
        let (missing, lost) = (self.missing(), self.lost());
        let reported = lost.iter().map(|(_, gap)| gap.clone()).take(status.lost.len().max(1));
        if !named.eq(reported) {
            return Err(format!("{lost:?} were lost, and its status has {:?}", status.lost));
        }
        self.abandoned = Some(lost.clone());
        if let Some(lost) = status.lost.first() {
            let abandoned = self.lone.ask(|client| client.abandon((), lost.slot));
            abandoned.map_err(|code| format!("it refuses to abandon {lost:?}: {code:?}"))?;
        }
        self.wait_until("hold all records", |node| node.kept_slots().holds_all_records())?;
        for (log, tail) in self.tails.clone() {
            let edges = missing.iter().chain(&lost).filter(|(of, _)| *of == log);
            let edges = edges.flat_map(|(_, gap)| [gap.start.saturating_sub(1), gap.end - 1]);
            let spread = (0..tail.0).step_by(tail.0.div_ceil(READS_MAX).max(1) as usize);
            for from in spread.chain(edges.take(READS_MAX as usize)) {
                self.check_read(checker, log, Position(from))?;
            }
        }
        Ok(())
    }

    pub(super) fn check_read(
        &mut self,
        checker: &Checker,
        log: LogId,
        from: Position,
    ) -> Result<(), String> {
        let read = self.lone.read(log, from);
        let first = self.lone.node().machine().logs().first(log);
        if first.is_none_or(|first| from < first) {
            return Ok(());
        }
        let read = read.ok().filter(|records| !records.is_empty());
        let read = read.ok_or_else(|| format!("record {from} of log {log} cannot be read"))?;
        let lost = self.lost();
        // This client gets the same placeholders for gaps.
        let horizon =
            self.lone.node().machine().logs().cleanings().get(log).map_or(0, |of| of.horizon.0);
        let may_be_removed =
            |at| at < horizon && (changelog::change(at).1 || changelog::is_replaced(at, horizon));
        let was_removed =
            |at| checker.removed_in(log, Position(at)).is_some_and(|slot| slot <= self.applied);
        for (position, found) in (from.0..self.tails[&log].0).zip(read) {
            let [is_lost, is_abandoned] = [&lost, self.abandoned.as_ref().unwrap_or(&lost)]
                .map(|gaps| gaps.iter().any(|(of, gap)| *of == log && gap.contains(&position)));
            let chosen = checker.record(log, Position(position));
            let (may_abort, must_abort) = match checker.resolution(log, Position(position)) {
                Resolution::Plain => (false, false),
                Resolution::Undecided => (true, false),
                Resolution::Committed(slot) => (slot > self.applied, false),
                Resolution::Aborted(slot) => (true, slot <= self.applied),
            };
            let is_right = match found {
                ReadRecord { is_lost: true, .. } => {
                    is_lost || may_abort || may_be_removed(position)
                }
                _ if must_abort || was_removed(position) => false,
                ReadRecord { content, timestamp_ms, .. } => {
                    !is_abandoned && content.map(|content| (content, timestamp_ms)) == chosen
                }
            };
            if !is_right {
                let text = format!("record {position} of log {log} is {found:?}");
                return Err(format!("{text}; chosen: {chosen:?}, reported as lost: {is_lost}"));
            }
        }
        Ok(())
    }
}
