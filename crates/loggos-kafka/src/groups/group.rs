//! One consumer group: the rules that connect its membership and its offsets.

use std::time::Duration;

use loggos_gateway_common::kafka::groups::{Change, Offsets, StoredGroup};

use super::consumers::{Consumers, uses_consumer_protocol};
use super::expiry::Starts;
use super::membership::{MEMBERS_MAX, Membership};
use super::messages::{Claim, Handle, OffsetsByTopic, Partitions, Reply, Request, State};
use super::offsets;
use super::step::Step;
use crate::error::Code;

/// How long a consumer group with neither members nor offsets is kept before it is deleted.
const LINGER: Duration = Duration::from_mins(10);
/// The estimated memory use of a consumer group, excluding its members and offsets.
const GROUP_BYTES: usize = 2048;

#[derive(Debug, Default)]
pub(super) struct Group {
    pub membership: Membership,
    consumers: Consumers,
    pub offsets: Offsets,
}

impl Group {
    /// Rebuilds a consumer group from its stored state when a coordinator takes over.
    pub(super) fn resume(stored: StoredGroup, now: Duration) -> Group {
        let StoredGroup { header, changed_at, members, offsets, .. } = stored;
        let membership = Membership::resume(header, changed_at, members, now);
        Group { consumers: Consumers::resume(&membership, now), membership, offsets }
    }

    /// Whether the group has members that use the consumer protocol. An empty group accepts either.
    fn has_consumers(&self) -> bool {
        let header = &self.membership.header;
        header.state != State::Empty && uses_consumer_protocol(header)
    }

    /// A consumer group exists from its first join or commit until it is deleted or expires.
    pub(super) fn exists(&self) -> bool {
        let Group { membership, offsets, .. } = self;
        membership.is_active() || membership.header.generation != 0 || !offsets.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        let members = self.membership.bytes() + self.consumers.bytes(&self.membership);
        if self.exists() { GROUP_BYTES + members + self.offsets.bytes() } else { 0 }
    }

    /// Applies a request and returns its reply. `None` means that the reply is delivered to
    /// `handle` through the effects, now or in a later step.
    pub(super) fn serve(
        &mut self,
        handle: Handle,
        request: Request,
        step: &mut Step,
    ) -> Result<Option<Reply>, Code> {
        let has_consumers = self.has_consumers();
        let reply = match request {
            Request::Join(_) if has_consumers => return Err(Code::InconsistentGroupProtocol),
            Request::Synchronize(_) | Request::Heartbeat(_) if has_consumers => {
                return Err(Code::UnknownMemberId);
            }
            Request::Join(join) => return self.membership.join(handle, join, step),
            Request::Synchronize(it) => return self.membership.synchronize(handle, it, step),
            Request::Heartbeat(claim) => {
                self.membership.heartbeat(&claim, step.now)?;
                Reply::Done
            }
            Request::ConsumerHeartbeat(request) => {
                Reply::Instructed(self.consumers.heartbeat(&mut self.membership, &request, step)?)
            }
            Request::Leave(leavers) if leavers.len() > MEMBERS_MAX => {
                return Err(Code::InvalidRequest);
            }
            Request::Leave(leavers) if has_consumers => {
                Reply::Removed(self.consumers.evict(&mut self.membership, &leavers, step))
            }
            Request::Leave(leavers) => Reply::Removed(self.membership.leave(&leavers, step)),
            Request::Commit(claim, offsets) => {
                self.permit_commit(&claim, &offsets, step)?;
                offsets::commit(&mut self.offsets, offsets, step)?;
                Reply::Done
            }
            Request::FillIn(offsets) => {
                offsets::fill_in(&mut self.offsets, offsets, step)?;
                Reply::Done
            }
            Request::CommitInTransaction(claim, offsets, user) => {
                self.permit_transaction(&claim, &offsets, step)?;
                offsets::check_room(&self.offsets, &offsets, step)?;
                return offsets::propose((handle, user), &offsets, step);
            }
            Request::Fetch(wanted) => Reply::Offsets(self.fetch(wanted)),
            Request::FetchStable(wanted) => {
                Reply::StableOffsets(self.fetch(wanted), self.offsets.pending.partitions())
            }
            _ if !self.exists() => return Err(Code::GroupIdNotFound),
            Request::DeleteOffsets(unwanted) => self.delete_offsets(unwanted, step)?,
            Request::Describe => Reply::Described(self.membership.describe()),
            Request::DescribeConsumers if uses_consumer_protocol(&self.membership.header) => {
                Reply::Consumers(self.consumers.describe(&self.membership))
            }
            Request::DescribeConsumers => return Err(Code::GroupIdNotFound),
            Request::Delete if self.membership.header.state == State::Empty => {
                self.delete(step);
                Reply::Done
            }
            Request::Delete => return Err(Code::NonEmptyGroup),
        };
        Ok(Some(reply))
    }

    fn fetch(&self, wanted: Option<Partitions>) -> OffsetsByTopic {
        wanted.map_or_else(|| self.offsets.all(), |wanted| self.offsets.select(wanted))
    }

    fn permit_commit(
        &mut self,
        claim: &Claim,
        offsets: &OffsetsByTopic,
        step: &Step,
    ) -> Result<(), Code> {
        if self.has_consumers() {
            self.consumers.permit_commit(&mut self.membership, claim, offsets)
        } else {
            self.membership.permit_commit(claim, step.now)
        }
    }

    /// Like [`Group::permit_commit`], with the answers that a producer expects. Older producers
    /// name no member, and rely on their transactional id alone to be fenced.
    fn permit_transaction(
        &mut self,
        claim: &Claim,
        offsets: &OffsetsByTopic,
        step: &Step,
    ) -> Result<(), Code> {
        if claim.generation < 0 && claim.identity == Default::default() {
            return Ok(());
        }
        match self.permit_commit(claim, offsets, step) {
            Err(Code::RebalanceInProgress) => Ok(()),
            Err(Code::StaleMemberEpoch) => Err(Code::IllegalGeneration),
            result => result,
        }
    }

    /// Acts on the timeouts that have passed.
    pub(super) fn tick(&mut self, step: &mut Step) {
        if self.has_consumers() {
            self.consumers.tick(&mut self.membership, step);
        } else {
            self.membership.tick(step);
        }
    }

    fn delete_offsets(&mut self, mut unwanted: Partitions, step: &mut Step) -> Result<Reply, Code> {
        let subscribed = self.membership.subscribed_topics().ok_or(Code::NonEmptyGroup)?;
        unwanted.retain(|topic, _| !subscribed.contains(topic));
        offsets::delete(&mut self.offsets, unwanted, step);
        Ok(Reply::Subscribed(subscribed))
    }

    fn delete(&mut self, step: &mut Step) {
        *self = Group::default();
        step.write(Change::GroupRemoved);
    }

    /// The partitions whose offsets have not been used for the retention time.
    pub(super) fn idle_offsets(&self, step: &Step) -> Partitions {
        let unchanged_for = step.now.saturating_sub(self.membership.changed_at);
        let is_settled = match self.membership.header.state {
            State::Empty => unchanged_for >= step.settings.retention,
            state => state == State::Stable,
        };
        let may_be_idle = is_settled && self.offsets.pending.span().is_none();
        let subscribed = may_be_idle.then(|| self.membership.subscribed_topics()).flatten();
        subscribed.map(|topics| offsets::idle(&self.offsets, &topics, step)).unwrap_or_default()
    }

    /// Deletes the idle offsets that `starts` have passed. Also deletes the consumer group if it
    /// has no offsets left and has had no members for [`LINGER`].
    pub(super) fn expire(&mut self, starts: &Starts, step: &mut Step) {
        let idle = self.idle_offsets(step);
        offsets::expire(&mut self.offsets, idle, starts, step);
        let unchanged_for = step.now.saturating_sub(self.membership.changed_at);
        if self.offsets.is_empty() && !self.membership.is_active() && unchanged_for >= LINGER {
            self.delete(step);
        }
    }
}
