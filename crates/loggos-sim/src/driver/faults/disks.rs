//! Disk faults: errors, slowness, lack of space, lies, and latent corruption.
//!
//! Errors, slowness and full disks may strike any node. Lies and corruption strike only a minority
//! selected at the start, because they may disable a node permanently and a quorum must remain.
//!
//! Some lies leave a disk that is consistent but stale: a write that was acknowledged and not
//! stored, a zeroed block, an old copy. No single node can detect them. If every peer runs and
//! remembers more, the peers refuse the node (`wrong_disks`); otherwise a node that starts with
//! less than it had acknowledged is taken out and counted. All other corruption must be found: such
//! a node does not start, or starts without a vote, and the scrub does not miss corruption in data
//! that startup did not read.

use std::time::Duration;

use loggos_base::Instant;
use loggos_base::rng::Rng;
use loggos_log::format::classify::{FileKind, is_trimmed};
use loggos_testkit::disk::{DiskCopy, OpFault, OpKind, Region};

use super::{Strike, wrong_disks};
use crate::machines::cluster::{Cluster, FaultStep, FaultTarget, SimEvent};
use crate::machines::node::file_of_group;
use crate::parts::fault_class::Fault;

/// The classes that a strike chooses from. A repeated class strikes more often.
pub(super) const STRIKES: &[Fault] = &[
    Fault::DiskSlow,
    Fault::DiskStall,
    Fault::DiskFull,
    Fault::DiskFull,
    Fault::DiskWriteFails,
    Fault::DiskWriteShort,
    Fault::DiskWriteFull,
    Fault::DiskFlushFails,
    Fault::DiskReadFails,
    Fault::DiskNameFails,
    Fault::DiskNameFails,
    Fault::DiskNameFull,
    Fault::DiskNoFile,
    Fault::DiskNoFile,
    Fault::DiskWriteLost,
    Fault::DiskWriteLost,
    Fault::DiskWriteLost,
    Fault::DiskWriteMisdirected,
    Fault::DiskWriteMisdirected,
    Fault::DiskWriteMisdirected,
    Fault::DamageFlip,
    Fault::DamageFlip,
    Fault::DamageFlip,
    Fault::DamageFlip,
    Fault::DamageFlip,
    Fault::DamagePromise,
    Fault::DamagePromise,
    Fault::DamageFooters,
    Fault::DamageFooters,
    Fault::DamageFooters,
    Fault::DamageUnreadable,
    Fault::DamageZeroed,
    Fault::DiskWiped,
    Fault::DiskOldCopy,
    Fault::DiskOldCopy,
    Fault::DiskOldCopy,
    Fault::DiskOldCopy,
    Fault::DiskOldCopy,
    Fault::DiskOldCopy,
    Fault::DamageSealed,
    Fault::DamageSealed,
    Fault::CheckpointDamaged,
    Fault::CheckpointLost,
    Fault::CheckpointStale,
    Fault::CheckpointStale,
];

/// The minimum age of a disk copy that the peers are expected to reject.
const OLD_COPY_AGE_MIN: Duration = Duration::from_millis(500);
/// The retry interval when an old disk copy cannot be restored yet.
const OLD_COPY_RETRY: Duration = Duration::from_millis(100);

/// The regions to corrupt. Regions that rarely exist on a disk are listed more often.
const REGIONS: [Region; 18] = [
    Region::Padding,
    Region::Header,
    Region::Footer,
    Region::Payload,
    Region::Tail,
    Region::Footer,
    Region::Padding,
    Region::Promise,
    Region::Payload,
    Region::SegmentHeader,
    Region::Footer,
    Region::SegmentHeader,
    Region::Header,
    Region::Footer,
    Region::Tail,
    Region::Blank,
    Region::Footer,
    Region::Identity,
];

/// Whether the class strikes corruptible disks only.
fn is_corruption(fault: Fault) -> bool {
    matches!(
        fault,
        Fault::DiskWriteLost
            | Fault::DiskWriteMisdirected
            | Fault::DamageFlip
            | Fault::DamagePromise
            | Fault::DamageFooters
            | Fault::DamageSealed
            | Fault::DamageUnreadable
            | Fault::DamageZeroed
            | Fault::DiskWiped
    )
}

/// The operation and its failure, for classes that fail a single disk operation.
fn single_failure(fault: Fault, skip: u32) -> Option<(OpKind, OpFault)> {
    match fault {
        Fault::DiskWriteFails => Some((OpKind::Write, OpFault::Error)),
        Fault::DiskWriteShort => Some((OpKind::Write, OpFault::Short(512 * skip))),
        Fault::DiskWriteFull => Some((OpKind::Write, OpFault::Full)),
        Fault::DiskFlushFails => Some((OpKind::Flush, OpFault::Error)),
        Fault::DiskReadFails => Some((OpKind::Read, OpFault::Error)),
        Fault::DiskNameFails => Some((OpKind::Name, OpFault::Error)),
        Fault::DiskNameFull => Some((OpKind::Name, OpFault::Full)),
        Fault::DiskNoFile => Some((OpKind::Name, OpFault::NoFile)),
        _ => None,
    }
}

/// Strikes a disk. Returns whether there was anything to strike.
pub(super) fn strike(cluster: &mut Cluster, strike: &Strike) -> bool {
    let Strike { class: fault, node, span, more, .. } = *strike;
    let until = Instant((cluster.now() + span).0);
    let rng = &mut Rng::new(more);
    let skip = rng.below(6) as u32;
    let near = cluster.corruptible_near(node).filter(|_| is_corruption(fault));
    let node = near.unwrap_or(node);
    if cluster.node(node).wrong_disk().is_some() {
        // The wrong disk will soon be replaced, so the fault would have no effect.
        return false;
    }
    let disk = cluster.node_mut(node).disk_mut();
    if let Some((kind, failure)) = single_failure(fault, skip) {
        // The node retries opening a file, so inject this failure several times.
        let times = if failure == OpFault::NoFile { 1 + rng.below(4) } else { 1 };
        (0..times).for_each(|_| disk.inject(kind, skip, failure));
        return true;
    }
    match fault {
        Fault::DiskSlow => disk.slow_down(until),
        Fault::DiskStall => disk.stand_still(until),
        Fault::DiskFull => {
            let used = disk.used_bytes();
            let room = rng.below(5).saturating_sub(2) * cluster.plan().log.segment_bytes;
            // Extend the fault, since the node first uses up its preallocated segments.
            cluster.begin_fault(FaultTarget::Capacity(node), span * 3, used + room);
        }
        Fault::CheckpointDamaged | Fault::CheckpointLost | Fault::CheckpointStale => {
            return strike_checkpoint(cluster, fault, node, span, rng);
        }
        Fault::DiskOldCopy => keep_copy(cluster, node, span),
        _ if !cluster.is_corruptible(node) => return false,
        _ => return corrupt(cluster, fault, node, span, rng),
    }
    true
}

fn corrupt(
    cluster: &mut Cluster,
    fault: Fault,
    node: usize,
    span: Duration,
    rng: &mut Rng,
) -> bool {
    // Not every disk has every region, so they are tried in a drawn order.
    let first = rng.below(REGIONS.len() as u64) as usize;
    let regions = REGIONS.iter().cycle().skip(first).take(REGIONS.len()).copied();
    // Mostly one bit; sometimes several in different regions.
    let flips = [1, 1, 2, 3, 6][rng.below(5) as usize];
    let skip = [0, 0, 1, 3][rng.below(4) as usize];
    let disk = cluster.node_mut(node).disk_mut();
    // The node is allowed to overwrite corrupted blocks.
    disk.set_check_overwrites(false);
    // The regions with single flipped bits, if nothing worse was done.
    let mut flipped = Vec::new();
    let has_struck = match fault {
        Fault::DiskWriteLost => {
            disk.inject(OpKind::Write, skip, OpFault::Lost);
            true
        }
        Fault::DiskWriteMisdirected => {
            disk.inject(OpKind::Write, skip, OpFault::Misdirected);
            true
        }
        Fault::DamageFlip => {
            let struck = regions.filter(|region| disk.flip_bit(*region, rng).is_some());
            flipped.extend(struck.take(flips));
            !flipped.is_empty()
        }
        Fault::DamagePromise => disk.flip_bits(Region::Promise, 100, rng) > 1,
        Fault::DamageSealed if rng.below(4) == 0 => disk.make_sealed_unreadable(rng).is_some(),
        Fault::DamageSealed => disk.flip_sealed(rng).is_some(),
        Fault::DamageFooters => {
            flipped.push(Region::Footer);
            disk.flip_bits(Region::Footer, 50, rng) > 0
        }
        Fault::DamageUnreadable => {
            regions.filter_map(|region| disk.make_unreadable(region, rng)).next().is_some()
        }
        Fault::DamageZeroed => {
            regions.filter_map(|region| disk.zero_block(region, rng)).next().is_some()
        }
        Fault::DiskWiped => {
            cluster.stop_node(node, true, span);
            cluster.node_mut(node).disk_mut().wipe();
            true
        }
        _ => unreachable!("every class of corruption is handled"),
    };
    if !has_struck {
        return false;
    }
    if fault == Fault::DamageSealed {
        cluster.node_mut(node).disk_health_mut().note_sealed_damage();
    } else {
        cluster.node_mut(node).note_damage(&flipped);
    }
    let is_lie = matches!(fault, Fault::DiskWriteLost | Fault::DiskWriteMisdirected);
    if is_lie || matches!(fault, Fault::DiskWiped | Fault::DamageZeroed) {
        cluster.node_mut(node).disk_health_mut().note_lie();
    }
    // The node detects corruption when it reads the block, often at its next start. Sealed segments
    // are verified after a restart or by the periodic scrub. A lost or misdirected write takes
    // effect only once the node writes.
    let (scrub, timeout) =
        (cluster.plan().log.scrub_interval, cluster.plan().core.election_timeout);
    let needs_start = fault == Fault::DamageSealed && scrub.is_none();
    // If the scrub runs this often, usually let it find the damage without a restart.
    let one_in = if scrub.is_some_and(|interval| interval <= timeout) { 8 } else { 2 };
    let stop = FaultStep::StopNode { node, power_lost: rng.below(2) == 0, span };
    if is_lie || needs_start || rng.below(one_in) == 0 {
        let delay = if is_lie { span } else { Duration::ZERO };
        cluster.after(delay, SimEvent::FaultStep(stop));
    }
    true
}

/// Damages a checkpoint. For an untrimmed log, checkpoints only speed up startup, so any node may
/// be struck and its disk still counts as sound. A trimmed log depends on its checkpoint, so there
/// the fault counts as corruption.
fn strike_checkpoint(
    cluster: &mut Cluster,
    fault: Fault,
    node: usize,
    span: Duration,
    rng: &mut Rng,
) -> bool {
    let is_needed = needs_checkpoints(cluster, node);
    if is_needed && !cluster.is_corruptible(node) {
        return false;
    }
    let disk = cluster.node_mut(node).disk_mut();
    let has_struck = match fault {
        Fault::CheckpointLost => disk.lose_checkpoint(rng),
        Fault::CheckpointStale => disk.stale_checkpoint(rng),
        _ if rng.below(4) == 0 => disk.zero_block(Region::Checkpoint, rng).is_some(),
        _ => disk.flip_bits(Region::Checkpoint, [10, 100][rng.below(2) as usize], rng) > 0,
    };
    if has_struck {
        cluster.node_mut(node).forget_stop_checkpoints();
        if is_needed {
            cluster.node_mut(node).note_damage(&[]);
        }
        // Stop the node at once: it assumes that its checkpoints are intact, and might drop the
        // segments that they cover. If it has already dropped some, allow time for one scrub.
        let delay = cluster.plan().log.scrub_interval.filter(|_| is_needed).unwrap_or_default();
        let stop = FaultStep::StopNode { node, power_lost: rng.below(2) == 0, span };
        cluster.after(delay, SimEvent::FaultStep(stop));
    }
    has_struck
}

/// Whether a log on the disk lacks its first slots, because of a trim or a snapshot.
fn needs_checkpoints(cluster: &Cluster, node: usize) -> bool {
    if cluster.node(node).disk_health().has_snapshot() {
        return true;
    }
    let disk = cluster.node(node).disk();
    (0..cluster.plan().groups).any(|group| {
        let name = file_of_group(disk, group, FileKind::Promise);
        name.and_then(|name| disk.durable_bytes(&name).ok()).is_some_and(|file| is_trimmed(&file))
    })
}

/// Keeps a copy of the disk, and puts it back after a while.
fn keep_copy(cluster: &mut Cluster, node: usize, span: Duration) {
    let copy = Box::new(cluster.node(node).disk().save_copy());
    // The peers can refuse a copy only if much is missing from it.
    let is_corruptible = cluster.is_corruptible(node);
    let age = if is_corruptible { span } else { span * 2 + OLD_COPY_AGE_MIN };
    cluster.after(age, SimEvent::FaultStep(FaultStep::RestoreOldCopy { node, copy }));
}

/// Restores an old copy of the disk: temporarily if all peers can tell that it is stale, or else
/// permanently if the disk is corruptible. Otherwise retries later.
pub(super) fn restore_old_copy(cluster: &mut Cluster, node: usize, copy: Box<DiskCopy>) {
    let has_wrong_disk = cluster.node(node).wrong_disk().is_some();
    if !has_wrong_disk && wrong_disks::put_in_older_copy(cluster, node, &copy) {
        return;
    }
    if has_wrong_disk || !cluster.is_corruptible(node) {
        let again = FaultStep::RestoreOldCopy { node, copy };
        return cluster.after(OLD_COPY_RETRY, SimEvent::FaultStep(again));
    }
    cluster.stop_node(node, true, Duration::from_millis(5));
    let struck = cluster.node_mut(node);
    struck.note_damage(&[]);
    struck.disk_health_mut().note_lie();
    struck.disk_mut().set_check_overwrites(false);
    struck.disk_mut().restore_copy(&copy);
}
