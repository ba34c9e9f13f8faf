//! Group commit on the leader: the open batch, and the requests that wait for each proposed slot.
//!
//! Owned by the proposer. Every handle pushed here comes back in exactly one [`Reply`]: when its
//! slot is applied, or when this replica stops leading.

use std::collections::VecDeque;

use bytes::Bytes;
use loggos_base::{Batch, BlockPool, Instant, Slot};
use loggos_state::{BatchBuilder, Command, CommandOutcome, command_size_max};

use crate::node::{CommandFailure, Reply, RequestHandle};

/// The maximum number of empty handle vectors that are kept for reuse.
const SPARE_LISTS_MAX: usize = 16;

/// A batch that was proposed and is not applied yet.
#[derive(Debug)]
struct Proposed {
    slot: Slot,
    handles: Vec<RequestHandle>,
}

/// Collects commands into the open batch, and tracks proposed batches until they are applied.
#[derive(Debug)]
pub(crate) struct AppendBatcher {
    builder: BatchBuilder,
    /// Holds a command that did not fit the open batch, and becomes the next open batch.
    next_builder: BatchBuilder,
    /// The request whose command is in `next_builder`, and its arrival time.
    overflowed: Option<(RequestHandle, Instant)>,
    /// The space that the open batch must have left to accept client commands. Normally this is the
    /// size of an ordinary append. After an overflow it is too large to ever fit, so that nothing
    /// overtakes the waiting command.
    headroom_bytes: usize,
    append_bytes_max: usize,
    value_bytes_max: usize,
    /// When the first command entered the open batch.
    open_since: Instant,
    /// The requests in the open batch: one for each command or spanning run, in order.
    handles: Vec<RequestHandle>,
    /// The proposed batches, in the order of their slots.
    proposed: VecDeque<Proposed>,
    spare_lists: Vec<Vec<RequestHandle>>,
}

impl AppendBatcher {
    /// An ordinary append has at most `append_bytes_max` bytes, a batch at most `value_bytes_max`.
    pub(crate) fn new(
        pool: BlockPool,
        append_bytes_max: usize,
        value_bytes_max: usize,
    ) -> AppendBatcher {
        AppendBatcher {
            append_bytes_max,
            value_bytes_max,
            headroom_bytes: append_bytes_max,
            builder: BatchBuilder::new(pool.clone()),
            next_builder: BatchBuilder::new(pool),
            overflowed: None,
            open_since: Instant::default(),
            handles: Vec::new(),
            proposed: VecDeque::new(),
            spare_lists: Vec::new(),
        }
    }

    /// Whether the open batch has room for the largest ordinary append.
    pub(crate) fn has_room(&self) -> bool {
        self.fits(self.headroom_bytes)
    }

    /// Like [`AppendBatcher::has_room`], but also checks the size of `command`, which may exceed
    /// the headroom. Headroom for the largest possible command would leave no space for batching.
    #[inline]
    pub(crate) fn has_room_for(&self, command: &Command<'_>) -> bool {
        self.fits(self.headroom_bytes.max(command.block.len()))
    }

    /// Whether a command with a payload of `block_bytes` fits into the open batch.
    pub(crate) fn fits(&self, block_bytes: usize) -> bool {
        self.builder.size() + command_size_max(block_bytes) <= self.value_bytes_max
            && self.builder.fits(block_bytes)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.builder.is_empty()
    }

    /// Whether the open batch is empty, and every proposed one is applied.
    pub(crate) fn is_idle(&self) -> bool {
        self.is_empty() && self.proposed.is_empty()
    }

    /// The size of the open batch in bytes.
    pub(crate) fn open_bytes(&self) -> usize {
        self.builder.size()
    }

    /// When the first command entered the open batch. Meaningless if the batch is empty.
    pub(crate) fn open_since(&self) -> Instant {
        self.open_since
    }

    /// Adds a command to the open batch.
    #[inline]
    pub(crate) fn push(&mut self, now: Instant, handle: RequestHandle, command: &Command<'_>) {
        if self.builder.is_empty() {
            self.open_since = now;
        }
        self.builder.push(command);
        self.handles.push(handle);
    }

    /// Like [`AppendBatcher::push`], but the command may append to several logs, and may not fit.
    /// Returns whether it was added.
    pub(crate) fn try_push(
        &mut self,
        now: Instant,
        handle: RequestHandle,
        command: &Command<'_>,
    ) -> bool {
        // An empty batch accepts any command, even one that exceeds the usual batch size.
        let fits = self.is_empty() || (self.has_room_for(command) && self.builder.fits_parts());
        if fits {
            if self.builder.is_empty() {
                self.open_since = now;
            }
            self.builder.push_with_parts(command);
            self.handles.push(handle);
        }
        fits
    }

    /// Begins the next batch with a command that does not fit the open one. There is no room for
    /// clients' commands until the open batch is sealed.
    pub(crate) fn overflow(&mut self, now: Instant, handle: RequestHandle, command: &Command<'_>) {
        assert!(!self.is_empty(), "every command fits an empty batch");
        assert!(self.overflowed.is_none(), "there is no room after an overflow");
        self.next_builder.push_with_parts(command);
        self.overflowed = Some((handle, now));
        self.headroom_bytes = self.value_bytes_max;
    }

    /// Moves the overflowed command, if any, into the open batch, which was just emptied.
    #[inline]
    fn open_next(&mut self) {
        if let Some((handle, arrived_at)) = self.overflowed {
            std::mem::swap(&mut self.builder, &mut self.next_builder);
            self.handles.push(handle);
            (self.overflowed, self.open_since) = (None, arrived_at);
            self.headroom_bytes = self.append_bytes_max;
        }
    }

    /// Finishes the open batch with the given times, and returns it for proposal in `slot`.
    pub(crate) fn seal(&mut self, slot: Slot, log_time_ms: u64, timestamp_ms: u64) -> Batch {
        if let Some(last) = self.proposed.back() {
            assert!(slot > last.slot, "slots are proposed in order");
        }
        let empty = self.spare_lists.pop().unwrap_or_default();
        let handles = std::mem::replace(&mut self.handles, empty);
        self.proposed.push_back(Proposed { slot, handles });
        let batch = self.builder.seal_at(log_time_ms, timestamp_ms);
        self.open_next();
        batch
    }

    /// Replies to the requests in `slot`, which was just applied. `of_keys` holds the replies to
    /// its key space commands.
    pub(crate) fn on_applied(
        &mut self,
        slot: Slot,
        (outcomes, of_keys): (&[CommandOutcome], &[Bytes]),
        replies: &mut Vec<Reply>,
    ) {
        let Some(oldest) = self.proposed.front() else {
            return;
        };
        assert!(slot <= oldest.slot, "slots are applied in order, so none was skipped");
        if slot < oldest.slot {
            return;
        }
        let mut handles = self.proposed.pop_front().expect("checked above").handles;
        let (mut outcomes, mut of_keys) = (outcomes.iter(), of_keys.iter().cloned());
        for handle in handles.drain(..) {
            replies.push(match outcomes.next().expect("each request has an outcome") {
                _ if handle == RequestHandle::NOBODY => continue,
                CommandOutcome::KeysChanged(_) => {
                    Reply::Keys { handle, reply: of_keys.next().expect("each change has one") }
                }
                CommandOutcome::Spanning { parts } => Reply::Parts {
                    handle,
                    outcomes: outcomes.by_ref().take(*parts).copied().collect(),
                },
                outcome => Reply::Command { handle, result: Ok(*outcome) },
            });
        }
        assert_eq!(outcomes.len(), 0, "a leader's own value is applied as it was built");
        if self.spare_lists.len() < SPARE_LISTS_MAX {
            self.spare_lists.push(handles);
        }
    }

    /// Fails all waiting requests, because this replica has stopped leading. Commands in the open
    /// batch were never proposed, and get `failure`. Proposed ones have an unknown outcome.
    pub(crate) fn fail_all(&mut self, failure: CommandFailure, replies: &mut Vec<Reply>) {
        self.fail_proposed(replies);
        self.builder.clear();
        self.open_next();
        replies.extend(
            self.handles
                .drain(..)
                .filter(|handle| *handle != RequestHandle::NOBODY)
                .map(|handle| Reply::Command { handle, result: Err(failure.clone()) }),
        );
        self.builder.clear();
    }

    /// Like [`AppendBatcher::fail_all`], but keeps the open batch.
    pub(crate) fn fail_proposed(&mut self, replies: &mut Vec<Reply>) {
        for proposed in self.proposed.drain(..) {
            let asked = |handle: &RequestHandle| *handle != RequestHandle::NOBODY;
            replies.extend(proposed.handles.into_iter().filter(asked).map(|handle| {
                Reply::Command { handle, result: Err(CommandFailure::OutcomeUnknown) }
            }));
        }
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::LogId;
    use loggos_state::{BatchView, Tick};

    use super::*;

    /// Request 1 is in the open batch, and request 2 has overflowed it.
    fn overflowed() -> AppendBatcher {
        let (mut batcher, now) =
            (AppendBatcher::new(BlockPool::new(0), 400, 1000), Instant::default());
        let handle = |request| RequestHandle { request, ..RequestHandle::NOBODY };
        batcher.push(now, handle(1), &Command::append(LogId(0), 100, &[0; 400]));
        let large = Command::append(LogId(0), 200, &[0; 800]);
        assert!(batcher.has_room() && !batcher.has_room_for(&large));
        batcher.overflow(now, handle(2), &large);
        batcher
    }

    #[test]
    fn overflowed_command_is_next_and_is_not_overtaken() {
        let mut batcher = overflowed();
        assert!(!batcher.has_room_for(&Command::append(LogId(0), 1, &[0; 4])));
        assert!(batcher.fits(size_of::<Tick>()), "leases still end");
        for slot in [1, 2] {
            let batch = batcher.seal(Slot(slot), 0, 0);
            assert_eq!(BatchView::parse(batch.value()).unwrap().records(), 100 * slot as u32);
            let mut replies = Vec::new();
            batcher.on_applied(Slot(slot), (&[CommandOutcome::Founded], &[]), &mut replies);
            assert!(
                matches!(replies[..], [Reply::Command { handle, .. }] if handle.request == slot)
            );
        }
        assert!(batcher.is_idle() && batcher.has_room());
    }

    #[test]
    fn overflowed_command_fails_with_the_open_batch() {
        let (mut batcher, mut replies) = (overflowed(), Vec::new());
        batcher.fail_all(CommandFailure::NotLeader { hint: None }, &mut replies);
        assert_eq!(replies.len(), 2);
        assert!(batcher.is_idle() && batcher.has_room() && batcher.next_builder.is_empty());
    }
}
