//! Kafka's consumer groups, as their members see them.
//!
//! Properties, whichever coordinator replies:
//!
//! - No committed offset goes back, and none is invented. Consumers only ever advance the offsets
//!   that they have fetched, so a decrease means a lost commit or an accepted stale one.
//! - No generation goes back, and each has one assignment.
//! - A member is rejected once a later generation, or its own successor, has been announced.
//! - With the consumer protocol, a partition has one owner: if it is granted while its last owner
//!   still consumes it, that owner must have been removed from the group.

use std::collections::{BTreeMap, BTreeSet};

use loggos_kafka::groups::{Claim, Identity};

use super::Violation;

const NAME: &str = "consumer groups";
pub(crate) const PARTITIONS: usize = 6;

/// The offset of each partition. Zero stands for none.
pub(crate) type Offsets = [i64; PARTITIONS];

/// The facts established by replies. A request is checked against the facts known when it was sent.
#[derive(Clone, Debug, Default)]
pub(crate) struct Facts {
    generation: i32,
    offsets: Offsets,
    /// The former ids of static members.
    replaced: BTreeSet<String>,
    /// The members that have lost a partition without releasing it. The number identifies a
    /// *life*, which lasts from one join to the next.
    dispossessed: BTreeSet<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct GroupChecker {
    facts: Facts,
    /// The highest offsets that any commit has carried.
    sent: Offsets,
    /// The number of each generation's assignment.
    assignments: BTreeMap<i32, u64>,
    /// The latest member id of each instance id.
    instances: BTreeMap<String, String>,
    /// The epoch in which each partition was granted, and the life that consumes it.
    owners: BTreeMap<usize, (i32, u64)>,
}

fn raise(highest: &mut Offsets, offsets: &Offsets) {
    highest.iter_mut().zip(offsets).for_each(|(highest, offset)| *highest = *offset.max(highest));
}

impl GroupChecker {
    pub(crate) fn facts(&self) -> Facts {
        self.facts.clone()
    }

    pub(crate) fn joined(&mut self, before: &Facts, claim: &Claim) -> Result<(), Violation> {
        self.facts.generation = self.facts.generation.max(claim.generation);
        if let Identity { member, instance: Some(instance) } = &claim.identity {
            let former = self.instances.insert(instance.clone(), member.clone());
            self.facts.replaced.extend(former.filter(|former| former != member));
        }
        before.check_current(claim)
    }

    /// `number` identifies the assignment, and is `None` if the member received nothing.
    pub(crate) fn assigned(
        &mut self,
        generation: i32,
        number: Option<u64>,
    ) -> Result<(), Violation> {
        let first = number.map(|number| *self.assignments.entry(generation).or_insert(number));
        if number.is_none() || first != number {
            let text =
                format!("generation {generation} has the assignments {first:?} and {number:?}");
            return Err(Violation::new(NAME, text));
        }
        Ok(())
    }

    /// A delayed reply can bring a grant after a later one, so the lower epoch loses.
    pub(crate) fn granted(&mut self, life: u64, epoch: i32, partitions: &BTreeSet<usize>) {
        for partition in partitions {
            let new = (epoch, life);
            if let Some(old) = self.owners.insert(*partition, new) {
                self.facts.dispossessed.insert(old.min(new).1);
                self.owners.insert(*partition, old.max(new));
            }
        }
    }

    pub(crate) fn released_except(&mut self, life: u64, kept: &BTreeSet<usize>) {
        self.owners.retain(|partition, (_, owner)| *owner != life || kept.contains(partition));
    }

    pub(crate) fn commit_sent(&mut self, offsets: &Offsets) {
        raise(&mut self.sent, offsets);
    }

    pub(crate) fn committed(
        &mut self,
        before: &Facts,
        claim: &Claim,
        offsets: &Offsets,
    ) -> Result<(), Violation> {
        raise(&mut self.facts.offsets, offsets);
        before.check_current(claim)
    }

    pub(crate) fn fetched(&mut self, before: &Facts, offsets: &Offsets) -> Result<(), Violation> {
        raise(&mut self.facts.offsets, offsets);
        for (partition, offset) in offsets.iter().enumerate() {
            let possible = before.offsets[partition]..=self.sent[partition];
            if !possible.contains(offset) {
                let text = format!("partition {partition} has offset {offset}, not {possible:?}");
                return Err(Violation::new(NAME, text));
            }
        }
        Ok(())
    }
}

impl Facts {
    /// Checks a life whose heartbeat a coordinator has accepted.
    pub(crate) fn check_member(&self, life: u64) -> Result<(), Violation> {
        if self.dispossessed.contains(&life) {
            let text = format!("member {life:x} has a partition that another one was given too");
            return Err(Violation::new(NAME, text));
        }
        Ok(())
    }

    /// Checks a claim that a coordinator has accepted.
    pub(crate) fn check_current(&self, claim: &Claim) -> Result<(), Violation> {
        let text = if claim.generation < self.generation {
            format!("{claim:?} is accepted after generation {}", self.generation)
        } else if self.replaced.contains(&claim.identity.member) {
            format!("{claim:?} is accepted after it was replaced")
        } else {
            return Ok(());
        };
        Err(Violation::new(NAME, text))
    }
}
