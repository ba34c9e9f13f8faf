//! The model's transactional ids, and the rules by which their transactions begin and end.

use std::collections::BTreeMap;

use loggos_base::{LogId, Slot};
use loggos_protocol::transaction::{
    Claim, Ending, KAFKA_PREFIX, Stage, TransactionChange, TransactionRejection, Transactor,
};

use super::{Positions, Resolution, Transactions};
use crate::parts::coverage::Branch;

#[derive(Clone, Copy, Debug)]
pub(super) struct Now {
    pub slot: Slot,
    pub time_ms: u64,
    pub timestamp_ms: u64,
}

/// Why the previous epoch has ended, numbered as in a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Claimed = 0,
    Ended = 1,
    TimedOut = 2,
}

#[derive(Debug)]
pub(super) struct Id {
    pub user: Transactor,
    /// `None` if the previous user has lost the id to another client.
    pub cause: Option<Cause>,
    pub claim: Claim,
    /// The deadline of the open transaction, or else the log time of the last change.
    pub time_ms: u64,
    pub stage: Stage,
    pub number: u64,
    pub began_ms: u64,
    /// The records of the open transaction.
    pub written: BTreeMap<LogId, Positions>,
}

impl Id {
    pub(super) fn is_open(&self) -> bool {
        self.stage == Stage::Open
    }

    pub(super) fn is_open_for(&self, user: Transactor) -> bool {
        self.is_open() && self.user == user
    }

    /// Why the epoch of `user` has ended, if it was the previous one.
    fn cause_for(&self, user: Transactor) -> Option<Cause> {
        self.cause.filter(|_| Transactor { epoch: user.epoch + 1, ..user } == self.user)
    }

    fn raise_epoch(&mut self, cause: Option<Cause>) {
        (self.user.epoch, self.cause) = (self.user.epoch + 1, cause);
    }

    fn check_user(&self, user: Transactor) -> Result<(), TransactionRejection> {
        if user.producer != self.user.producer {
            return Err(TransactionRejection::UnknownProducer);
        }
        (user == self.user).then_some(()).ok_or(TransactionRejection::Fenced)
    }
}

impl Transactions {
    pub(super) fn change(
        &mut self,
        change: &TransactionChange,
        now: Now,
    ) -> Result<(), TransactionRejection> {
        if *change == TransactionChange::AbortMany {
            self.select(|_, id| id.is_open()).iter().for_each(|name| self.time_out(name, now));
            return Ok(());
        }
        // A timeout applies to any request for its id, whether or not `Expire` has come first.
        let is_named = |name: &str| change.id().is_none_or(|named| named == name);
        for name in self.select(|name, id| is_named(name) && id.is_open()) {
            if self.ids[&name].time_ms <= now.time_ms {
                self.reached.push(Branch::TransactionTimedOut);
                self.time_out(&name, now);
            }
        }
        let Some(name) = change.id() else {
            let idle = self.select(|name, id| self.forgotten_ms(name, id) <= now.time_ms);
            idle.iter().for_each(|name| drop(self.ids.remove(name)));
            return Ok(());
        };
        match (change, self.ids.get(name)) {
            (TransactionChange::Claim(_, claim), None) => self.add(name, *claim, now)?,
            (_, None) => return Err(TransactionRejection::UnknownProducer),
            (TransactionChange::Claim(_, claim), _) => self.claim(name, *claim, now)?,
            (TransactionChange::Join(_, user, _), _) => self.join(name, *user, now)?,
            (TransactionChange::End(_, user, ending), Some(id)) => {
                let was_open = id.is_open();
                let result = self.end(name, *user, *ending, now);
                self.reached.extend((was_open && result.is_err()).then_some(Branch::EndingIgnored));
                result?;
            }
            (_, Some(id)) if id.is_open() => self.time_out(name, now),
            _ => return Err(TransactionRejection::NotOpen),
        }
        if !self.ids[name].is_open() {
            self.id(name).time_ms = now.time_ms;
        }
        Ok(())
    }

    fn id(&mut self, name: &str) -> &mut Id {
        self.ids.get_mut(name).expect("the id exists")
    }

    fn select(&self, test: impl Fn(&str, &Id) -> bool) -> Vec<String> {
        self.ids.iter().filter(|(name, id)| test(name, id)).map(|(name, _)| name.clone()).collect()
    }

    fn forgotten_ms(&self, name: &str, id: &Id) -> u64 {
        let is_kafka = name.starts_with(KAFKA_PREFIX);
        id.time_ms + if is_kafka { self.limits.retention_ms } else { self.limits.protected_ms }
    }

    /// Gives the id and its open records, if it has any, this outcome.
    fn decide(&mut self, name: &str, commits: bool, now: Now) {
        let (stage, resolution, branch) = if commits {
            (Stage::Committed, Resolution::Committed(now.slot), Branch::TransactionCommitted)
        } else {
            (Stage::Aborted, Resolution::Aborted(now.slot), Branch::TransactionAborted)
        };
        let id = self.id(name);
        (id.stage, id.time_ms) = (stage, now.time_ms);
        let written = std::mem::take(&mut id.written);
        self.reached.extend((!written.is_empty()).then_some(branch));
        for (log, positions) in written {
            self.resolutions
                .extend(positions.iter().map(|position| ((log, *position), resolution)));
            if !commits {
                self.listed.entry(log).or_default().positions.extend(positions);
            }
        }
    }

    fn time_out(&mut self, name: &str, now: Now) {
        self.decide(name, false, now);
        self.id(name).raise_epoch(Some(Cause::TimedOut));
    }

    fn add(&mut self, name: &str, claim: Claim, now: Now) -> Result<(), TransactionRejection> {
        if self.ids.len() >= self.limits.ids_max {
            let all = self.ids.iter().map(|(name, id)| (id.time_ms, name.clone()));
            let (_, oldest) = all.min().expect("the table is full");
            if now.time_ms < self.ids[&oldest].time_ms + self.limits.protected_ms {
                return Err(TransactionRejection::TooManyIds);
            }
            self.reached.push(Branch::TransactionalIdEvicted);
            self.decide(&oldest, false, now);
            self.ids.remove(&oldest);
        }
        let id = Id {
            user: Transactor { producer: claim.nonce % (1 << 63), epoch: 0 },
            cause: None,
            claim,
            time_ms: now.time_ms,
            stage: Stage::Unused,
            number: 0,
            began_ms: 0,
            written: BTreeMap::new(),
        };
        self.ids.insert(name.to_owned(), id);
        Ok(())
    }

    fn claim(&mut self, name: &str, claim: Claim, now: Now) -> Result<(), TransactionRejection> {
        let id = self.id(name);
        match claim.expected {
            _ if claim.nonce == id.claim.nonce => return Ok(()),
            Some(user) if id.cause_for(user).is_some() => return Ok(()),
            Some(user) if user != id.user => return Err(TransactionRejection::Fenced),
            _ => id.claim = claim,
        }
        id.raise_epoch(claim.expected.map(|_| Cause::Claimed));
        if id.is_open() {
            self.reached.push(Branch::TransactionFenced);
            self.decide(name, false, now);
        } else {
            id.stage = Stage::Unused;
        }
        Ok(())
    }

    fn join(&mut self, name: &str, user: Transactor, now: Now) -> Result<(), TransactionRejection> {
        let number = self.last_number + 1;
        let id = self.id(name);
        id.check_user(user)?;
        if !id.is_open() {
            (id.stage, id.number, id.began_ms) = (Stage::Open, number, now.timestamp_ms);
            id.time_ms = now.time_ms + id.claim.timeout_ms;
            self.last_number = number;
        }
        Ok(())
    }

    fn end(
        &mut self,
        name: &str,
        user: Transactor,
        end: Ending,
        now: Now,
    ) -> Result<(), TransactionRejection> {
        let id = self.id(name);
        let agrees = id.stage == if end.commits { Stage::Committed } else { Stage::Aborted };
        let has_ended = matches!(id.cause_for(user), Some(Cause::Ended | Cause::TimedOut));
        if end.number.is_none() && has_ended && agrees {
            return Ok(());
        }
        id.check_user(user)?;
        if end.number.is_some_and(|number| number != id.number) {
            return Err(TransactionRejection::Stale);
        }
        let needs_no_transaction = if end.number.is_some() { agrees } else { !end.commits };
        if !id.is_open() && !needs_no_transaction {
            return Err(TransactionRejection::NotOpen);
        }
        if end.number.is_none() {
            id.raise_epoch(Some(Cause::Ended));
        }
        self.decide(name, end.commits, now);
        Ok(())
    }
}
