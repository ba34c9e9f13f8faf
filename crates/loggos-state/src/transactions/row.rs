//! What a home remembers of one transactional id, and how it answers that id's requests.
//!
//! Any request may be repeated, and a repetition must get the first answer. Several requests raise
//! the epoch, so the row also remembers the previous user and why that one was replaced.

use loggos_base::TokenId;
use loggos_protocol::kv::{Encoded, Reader};
use loggos_protocol::transaction::{
    Claim, Ending, GroupSet, Stage, Standing, TIMEOUT_MS_MAX, TransactionRejection, Transactor,
};

use crate::hash::mix;
use crate::snapshot::COUNTER_MAX;

/// Kafka's protocol has signed numbers, and its clients must never get the highest epoch.
const EPOCH_MAX: u16 = i16::MAX as u16 - 1;
const PRODUCER_MASK: u64 = i64::MAX as u64;

/// Why the previous user's epoch has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Succession {
    /// It has claimed the id again.
    Claimed,
    /// It has ended a transaction.
    Ended,
    TimedOut,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub user: Transactor,
    /// `None` once another client has claimed the id.
    previous: Option<(Transactor, Succession)>,
    /// The nonce of the last claim.
    nonce: u64,
    /// The token to which the row is charged.
    pub owner: TokenId,
    pub timeout_ms: u64,
    /// The log time at which the open transaction times out, or else that of the last change.
    pub time_ms: u64,
    // The latest transaction.
    pub stage: Stage,
    pub number: u64,
    pub began_ms: u64,
    pub participants: GroupSet,
}

impl Row {
    pub(super) const ENCODED_SIZE_MAX: usize = 100;

    pub(super) fn new(claim: Claim, owner: TokenId, time_ms: u64) -> Row {
        Row {
            user: Transactor { producer: claim.nonce & PRODUCER_MASK, epoch: 0 },
            previous: None,
            nonce: claim.nonce,
            owner,
            timeout_ms: claim.timeout_ms.min(TIMEOUT_MS_MAX),
            time_ms,
            stage: Stage::Unused,
            number: 0,
            began_ms: 0,
            participants: GroupSet::default(),
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.stage == Stage::Open
    }

    pub(super) fn standing(&self) -> Standing {
        Standing { transactor: self.user, number: self.number }
    }

    /// Raises the epoch. Once the epochs are used up, the id gets a new producer id.
    fn raise_epoch(&mut self, succession: Option<Succession>) {
        let Transactor { producer, epoch } = self.user;
        self.previous = succession.map(|why| (self.user, why));
        self.user = if epoch < EPOCH_MAX {
            Transactor { producer, epoch: epoch + 1 }
        } else {
            Transactor {
                producer: mix(producer, self.nonce ^ self.number) & PRODUCER_MASK,
                epoch: 0,
            }
        };
    }

    /// Fences every user so far, including those with epochs that this row has lost.
    pub(super) fn replace_producer(&mut self, salt: u64) {
        let producer = mix(self.user.producer, self.nonce ^ salt) & PRODUCER_MASK;
        (self.user, self.previous) = (Transactor { producer, epoch: 0 }, None);
    }

    /// Why `user`'s epoch has ended, if it was the previous one.
    fn succession_of(&self, user: Transactor) -> Option<Succession> {
        self.previous.filter(|(previous, _)| *previous == user).map(|(_, why)| why)
    }

    pub(super) fn check_user(&self, user: Transactor) -> Result<(), TransactionRejection> {
        if user == self.user {
            return Ok(());
        }
        let is_known = user.producer == self.user.producer || self.succession_of(user).is_some();
        Err(if is_known {
            TransactionRejection::Fenced
        } else {
            TransactionRejection::UnknownProducer
        })
    }

    pub(super) fn claim(
        &mut self,
        claim: Claim,
        owner: TokenId,
    ) -> Result<(), TransactionRejection> {
        let is_repeated = claim.expected.is_some_and(|user| self.succession_of(user).is_some());
        if claim.nonce == self.nonce || is_repeated {
            return Ok(());
        }
        if claim.expected.is_some_and(|user| user != self.user) {
            return Err(TransactionRejection::Fenced);
        }
        self.stage = if self.is_open() { Stage::Aborted } else { Stage::Unused };
        (self.nonce, self.owner) = (claim.nonce, owner);
        self.timeout_ms = claim.timeout_ms.min(TIMEOUT_MS_MAX);
        self.raise_epoch(claim.expected.map(|_| Succession::Claimed));
        Ok(())
    }

    pub(super) fn end(
        &mut self,
        user: Transactor,
        ending: Ending,
    ) -> Result<(), TransactionRejection> {
        let outcome = if ending.commits { Stage::Committed } else { Stage::Aborted };
        // The epoch was raised by this request's first attempt, or by a timeout.
        let is_repeated =
            matches!(self.succession_of(user), Some(why) if why != Succession::Claimed);
        if is_repeated && ending.number.is_none() && self.stage == outcome {
            return Ok(());
        }
        self.check_user(user)?;
        match ending.number {
            Some(number) if number != self.number => return Err(TransactionRejection::Stale),
            _ if self.is_open() => {}
            Some(_) if self.stage == outcome => {}
            // The client may not know whether its join has taken effect, or still will.
            None if !ending.commits => {}
            _ => return Err(TransactionRejection::NotOpen),
        }
        self.stage = outcome;
        if ending.number.is_none() {
            self.raise_epoch(Some(Succession::Ended));
        }
        Ok(())
    }

    /// Aborts the open transaction, and fences its user. Otherwise that user could go on in a new
    /// transaction, and commit only the second half of its work.
    pub(super) fn time_out(&mut self) {
        self.stage = Stage::Aborted;
        self.raise_epoch(Some(Succession::TimedOut));
    }
}

impl Encoded for Row {
    fn put(&self, out: &mut Vec<u8>) {
        self.user.put(out);
        self.previous.map(|(user, _)| user).put(out);
        self.previous.inspect(|(_, why)| out.push(*why as u8));
        self.stage.put(out);
        let Row { nonce, owner, timeout_ms, time_ms, number, began_ms, participants, .. } = *self;
        [nonce, owner.0, timeout_ms, time_ms, number, began_ms, participants.0]
            .iter()
            .for_each(|field| field.put(out));
    }

    fn take(from: &mut Reader<'_>) -> Option<Row> {
        let successions = [Succession::Claimed, Succession::Ended, Succession::TimedOut];
        Some(Row {
            user: Encoded::take(from)?,
            previous: match <Option<Transactor> as Encoded>::take(from)? {
                Some(user) => Some((user, *successions.get(usize::from(u16::take(from)?))?)),
                None => None,
            },
            stage: Encoded::take(from)?,
            nonce: Encoded::take(from)?,
            owner: TokenId(Encoded::take(from)?),
            timeout_ms: u64::take(from).filter(|ms| *ms <= TIMEOUT_MS_MAX)?,
            time_ms: u64::take(from).filter(|ms| *ms <= COUNTER_MAX)?,
            number: Encoded::take(from)?,
            began_ms: Encoded::take(from)?,
            participants: Encoded::take(from)?,
        })
    }
}
