//! Copies the disk of a running cluster of one node, and runs both on the same store, as a snapshot
//! for staging does.
//!
//! The copy runs at the same address or at a new one, and may reach the store first. Both append.
//! The copy's operator also trims, shortens the grace period and asks for take-overs. Properties:
//!
//! - A copy at a new address changes nothing in the store.
//! - The original reads all of its records at the end, without its cache.
//! - Once the copy is gone, a take-over lets the original upload again.
//!
//! Afterwards the original goes through a [`move_drill`] and a [`rollback_drill`].

mod move_drill;
mod rollback_drill;

use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_base::{AppendConditions, LogConfig, LogId, Position};
use loggos_protocol::tier::LocalRetention;
use loggos_state::{Command, TierChange};

use super::tier_operator::NOBODY;
use crate::checks::Violation;
use crate::machines::lone_node::{LoneNode, ReadRecord};
use crate::parts::coverage::Check;
use crate::plan::Plan;

const LOG_NAME: &str = "cloned";
/// These three are counted in election timeouts.
const GRACE: u32 = 12;
const HEAD_START_MAX: u64 = 4;
const STEPS: u32 = 3 * GRACE;
const UPLOAD_WITHIN: Duration = Duration::from_mins(1);

/// Returns what has been checked, which is nothing if the original has no room for another log.
///
/// # Errors
/// The first violation.
pub(super) fn run(mut lone: LoneNode, plan: &Plan, rng: &mut Rng) -> Result<Vec<Check>, Violation> {
    _ = lone.ask(|client| client.create_log((), &LogConfig::named(LOG_NAME)));
    let Some((log, _)) = lone.node().machine().logs().find(LOG_NAME) else { return Ok(Vec::new()) };
    let mut original = Original { lone, log, records: Vec::new() };
    let cloned = original.check(plan, rng).map_err(|why| Violation::new("clone", why))?;
    let moved =
        move_drill::run(&mut original, plan, rng).map_err(|why| Violation::new("move", why))?;
    let rolled_back =
        rollback_drill::run(original, plan, rng).map_err(|why| Violation::new("rollback", why))?;
    Ok([cloned].into_iter().chain(moved).chain(rolled_back).collect())
}

fn change_tier(lone: &mut LoneNode, log: LogId, change: &TierChange) {
    let (now, block) = (lone.now(), change.encode());
    _ = lone.server.node_mut().submit(now, NOBODY, &Command::new(TierChange::KIND, log, &block));
}

fn set_grace(lone: &mut LoneNode, grace: Duration) {
    let mut settings = lone.node().machine().tier().expect("it has a tier").settings().clone();
    settings.grace_ms = grace.as_millis() as u64;
    change_tier(lone, LogId(0), &TierChange::Configure(settings));
}

fn append(lone: &mut LoneNode, log: LogId, rng: &mut Rng) -> bool {
    let record = rng.next_u64().to_le_bytes();
    lone.ask(|client| client.append((), log, AppendConditions::default(), &[&record[..]])).is_ok()
}

/// The cluster that is copied. Its node holds the store, except during a step of the copy.
struct Original {
    lone: LoneNode,
    log: LogId,
    records: Vec<ReadRecord>,
}

impl Original {
    fn check(&mut self, plan: &Plan, rng: &mut Rng) -> Result<Check, String> {
        let step = plan.core.election_timeout;
        set_grace(&mut self.lone, step * GRACE);
        self.lone.run_until(step, |_| false);
        let nothing = LocalRetention { age_s: None, bytes: Some(0) };
        change_tier(&mut self.lone, self.log, &TierChange::SetLocalRetention(Some(nothing)));
        for _ in 0..=rng.below(3) {
            self.append(rng)?;
            self.wait_for_upload()?;
        }
        self.append(rng)?;
        self.lone.run_until(rng.between(Duration::ZERO, step), |_| false);

        let checked = self.run_beside_copy(plan, rng)?;
        self.lone = self.lone.start_copy(plan, rng, None)?;
        self.check_records()?;
        self.lone.take_over()?;
        self.append(rng)?;
        self.wait_for_upload()?;
        self.check_records().map(|()| checked)
    }

    fn run_beside_copy(&mut self, plan: &Plan, rng: &mut Rng) -> Result<Check, String> {
        let (step, log) = (plan.core.election_timeout, self.log);
        let address = (rng.below(3) == 0).then_some("10.9.9.9:7400");
        let mut copy = self.lone.start_copy(plan, rng, address)?;
        let (head_start, mut takes_over) = (rng.below(2) * HEAD_START_MAX, false);
        for number in 0..u64::from(STEPS) {
            if number >= head_start {
                if rng.below(3) == 0 {
                    self.append(rng)?;
                }
                self.lone.run_until(step, |_| false);
            }
            copy.bucket = self.lone.bucket.clone();
            match rng.below(24) {
                0..6 => _ = append(&mut copy, log, rng),
                6..10 => _ = copy.ask(|client| client.trim((), log, Position(u64::MAX), None)),
                10..12 => set_grace(&mut copy, Duration::from_millis(1)),
                12 => takes_over = true,
                _ => {}
            }
            takes_over = takes_over && copy.poll_take_over().is_none();
            copy.run_until(step, |_| false);
            if address.is_some() && copy.bucket != self.lone.bucket {
                return Err("a copy at a new address has changed the store".to_owned());
            }
            self.lone.bucket = std::mem::take(&mut copy.bucket);
        }
        Ok(if address.is_some() { Check::MovedCopyDrilled } else { Check::ForkDrilled })
    }

    fn append(&mut self, rng: &mut Rng) -> Result<(), String> {
        if !append(&mut self.lone, self.log, rng) {
            return Err("the original refuses an append".to_owned());
        }
        let record = self.read(self.records.len())?;
        self.records.push(record);
        Ok(())
    }

    fn read(&mut self, position: usize) -> Result<ReadRecord, String> {
        let read = self.lone.read(self.log, Position(position as u64));
        let record = read.as_ref().ok().and_then(|records| records.first().copied());
        record.ok_or_else(|| format!("the original cannot read record {position}: {read:?}"))
    }

    /// Whether the leader reports an error, such as records that a take-over has not found.
    fn has_problem(&self) -> bool {
        let status = self.lone.node().tier_status(self.lone.now());
        status.progress.is_some_and(|progress| progress.error.is_some())
    }

    fn check_records(&mut self) -> Result<(), String> {
        for (position, appended) in self.records.clone().into_iter().enumerate() {
            if self.read(position)? != appended {
                return Err(format!("record {position} of the original has changed"));
            }
        }
        Ok(())
    }

    fn wait_for_upload(&mut self) -> Result<(), String> {
        let (log, tail) = (self.log, Some(Position(self.records.len() as u64)));
        let is_tiered = |lone: &LoneNode| lone.node().machine().logs().first_local(log) == tail;
        if self.lone.run_until(UPLOAD_WITHIN, is_tiered) {
            return Ok(());
        }
        let status = self.lone.node().tier_status(self.lone.now());
        Err(format!("the original does not upload: {:?}", status.progress))
    }
}
