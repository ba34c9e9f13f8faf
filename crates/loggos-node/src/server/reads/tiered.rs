//! Reads of records that have left the local disk, and must be fetched from the object store.
//!
//! Part of [`super`]. They have their own limit and queue, so a slow store never delays a read of
//! local records.

use loggos_base::{FairQueue, IdMap, LogId, Position};
use loggos_io::tier::{TierErrorKind, TierOutput, TierResult, TierTask, TieredRange};
use loggos_io::{ConnId, Io};

use super::{Backend, ReadService, is_at_tail};
use crate::node::{JobOwner, Node};
use crate::server::error::RequestError;
use crate::server::record_read::RecordRead;
use crate::wire::ErrorCode;

#[derive(Debug, Default)]
pub(super) struct TieredReads {
    running: IdMap<u64, RecordRead>,
    started: u64,
    pub(super) queued: FairQueue<ConnId, RecordRead>,
}

impl ReadService {
    /// Continues a read whose next record is in the tier.
    pub(super) fn read_tier<I: Io>(&mut self, at: &mut Backend<'_, I>, read: RecordRead) {
        if !read.is_empty() {
            self.finish(at, read);
        } else if self.has_tier_room() && self.tiered.queued.is_empty() {
            self.start_tier_read(at, read);
        } else if self.tiered.queued.count_of(read.conn) < self.queued_max(&read) {
            self.tiered.queued.push(read.conn, read);
        } else {
            self.counters.disk_reads_refused += 1;
            let text = "too many reads of tiered records wait on this connection";
            self.fail(at, &read, RequestError::new(ErrorCode::Overloaded, text));
        }
    }

    fn has_tier_room(&self) -> bool {
        self.tiered.running.len()
            < self.limits.disk_reads_max.div_ceil(4).min(self.disk_reads_max())
    }

    fn start_tier_read<I: Io>(&mut self, at: &mut Backend<'_, I>, read: RecordRead) {
        // The log may have been trimmed or deleted while the read was queued.
        let range = tiered_range(at.node, read.log, read.from);
        let Some(range) = range.filter(|_| at.check_trimmed(read.log, read.from).is_none()) else {
            return self.finish(at, read);
        };
        self.tiered.started += 1;
        let (number, (records_max, bytes_max)) = (self.tiered.started, read.limits());
        let task = TierTask::Read { range, records_max, bytes_max };
        match at.node.tier().start_job(JobOwner::Read(number), None, task) {
            Ok(()) => drop(self.tiered.running.insert(number, read)),
            Err(rejection) => self.fail(at, &read, rejection.into()),
        }
    }

    pub(in crate::server) fn on_tier_read<I: Io>(
        &mut self,
        at: &mut Backend<'_, I>,
        number: u64,
        result: TierResult,
    ) {
        let mut read = self.tiered.running.remove(&number).expect("every read was recorded");
        match result {
            _ if is_at_tail(at, &read) => self.finish(at, read),
            Ok(TierOutput::Records(blocks)) => {
                read.reuse_memory(at.clients.buffers());
                _ = blocks.iter().all(|block| read.collect_block(block));
                if read.is_empty() && read.obstacle.is_none() {
                    let text = "a block in the tier lacks a record that its header lists";
                    self.fail(at, &read, RequestError::new(ErrorCode::Corrupted, text));
                } else {
                    self.finish(at, read);
                }
            }
            Ok(_) => unreachable!("a read returns records"),
            Err(error) => {
                let is_outage = error.kind == TierErrorKind::Unavailable;
                let error = RequestError::from(error).with_leader(at.node.leading_node());
                // Fail the queued reads too. If each waited for its own timeout, their clients
                // would consider the node dead.
                while is_outage && let Some(queued) = self.tiered.queued.pop() {
                    self.fail(at, &queued, error.clone());
                }
                self.fail(at, &read, error);
            }
        }
        while self.has_tier_room()
            && let Some(read) = self.tiered.queued.pop()
        {
            if !self.pause_follower_if_full(at, &read) {
                self.start_tier_read(at, read);
            }
        }
    }
}

/// The tiered records of `log` from `position` on, if the record there is not local.
pub(crate) fn tiered_range(node: &Node, log: LogId, position: Position) -> Option<TieredRange> {
    let root = node.machine().tier()?.root();
    let end = node.machine().logs().first_local(log).filter(|end| position < *end)?;
    Some(TieredRange { root: root.clone(), log, positions: position..end })
}
