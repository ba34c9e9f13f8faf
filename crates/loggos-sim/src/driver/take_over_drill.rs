//! Recovers an old copy of one node's disk, and lets it take over a copy of the present store.
//!
//! Meanwhile the cluster has merged and deleted the indexes that the survivor knows. Like the
//! [recovery drill](super::recovery_drill), this takes place in a world of its own. Properties:
//!
//! - The survivor changes nothing in the store before its take-over, and the take-over succeeds.
//! - It then reads every tiered record that it knew of and that neither side has trimmed.
//! - It never deletes an object that is newer than its disk.
//!
//! Afterwards it serves as the original in a [clone drill](super::clone_drill).

use std::time::Duration;

use loggos_base::Position;
use loggos_base::rng::Rng;
use loggos_tier::parse_object_name;

use super::clone_drill;
use super::recovery_drill::{Survivor, has_newer_leader};
use crate::checks::{Checker, Violation};
use crate::machines::cluster::{Cluster, Phase};
use crate::parts::coverage::Check;
use crate::parts::time::Time;
use crate::plan::{Plan, Stream};

const NAME: &str = "take-over";
/// A run with a tier includes the drill with a chance of one in this number.
const DRAWN_ONE_IN: u64 = 2;
/// The maximum number of evenly spaced positions read from each log.
const READS_MAX: u64 = 12;

pub(crate) struct TakeoverDrill {
    rng: Rng,
    /// The time of the next step: first copying the disk, then starting the survivor.
    next_at: Option<Time>,
    survivor: Option<Box<Survivor>>,
}

impl TakeoverDrill {
    pub(crate) fn new(plan: &Plan) -> TakeoverDrill {
        let mut rng = Rng::new(Stream::Drill.seed(plan.seed, 1));
        let at = Time::default() + rng.between(Duration::ZERO, plan.safety);
        let next_at = (plan.has_tier() && rng.below(DRAWN_ONE_IN) == 0).then_some(at);
        TakeoverDrill { rng, next_at, survivor: None }
    }

    /// Takes the next step if it is time. This node has just taken a turn.
    ///
    /// # Errors
    /// The first violation.
    pub(crate) fn after_turn(
        &mut self,
        cluster: &mut Cluster,
        index: usize,
    ) -> Result<(), Violation> {
        if self.next_at.is_none_or(|at| cluster.now() < at) {
            return Ok(());
        }
        let Some(mut survivor) = self.survivor.take() else {
            return self.copy_disk(cluster, index).map_err(|why| Violation::new(NAME, why));
        };
        self.next_at = None;
        let _span = tracing::info_span!("take-over drill").entered();
        check_take_over(&mut survivor, cluster).map_err(|why| Violation::new(NAME, why))?;
        cluster.hit(Check::TakeoverDrilled);
        let checked = clone_drill::run(survivor.lone, cluster.plan(), &mut self.rng)?;
        checked.into_iter().for_each(|check| cluster.hit(check));
        Ok(())
    }

    fn copy_disk(&mut self, cluster: &Cluster, index: usize) -> Result<(), String> {
        let (node, plan) = (cluster.node(index), cluster.plan());
        let Some(running) = node.process().map(|process| process.group(0).node()) else {
            return Ok(());
        };
        let has_objects = running.machine().tier().is_some_and(|tier| !tier.root().is_empty());
        if cluster.phase() != Phase::Safety || has_newer_leader(cluster) {
            self.next_at = None;
        } else if has_objects && !node.disk_health().is_damaged() {
            // The recovery drill covers survivors that lack local records.
            let is_suitable = |survivor: &Survivor| {
                let node = survivor.lone.node();
                node.machine().tier().is_some_and(|tier| !tier.lineage().is_empty())
                    && node.kept_slots().holds_all_records()
            };
            self.survivor = Survivor::recover(node, plan)?.filter(is_suitable).map(Box::new);
            self.next_at =
                Some(cluster.now() + self.rng.between(plan.safety / 16, plan.safety / 2));
        }
        Ok(())
    }
}

fn check_take_over(survivor: &mut Survivor, cluster: &Cluster) -> Result<(), String> {
    let (plan, store) = (cluster.plan(), cluster.store().bucket());
    survivor.lone.connect_tier(&plan.tier);
    survivor.lone.bucket = store.clone();
    survivor.wait_until_alone()?;
    survivor.lone.run_until(plan.core.election_timeout * 2, |_| false);
    if survivor.lone.bucket != *store {
        return Err("the survivor has changed the store before its take-over".to_owned());
    }
    let version = survivor.lone.node().machine().tier().expect("it had one").version();
    survivor.lone.take_over()?;
    check_tiered_records(survivor, &cluster.checkers()[0])?;

    let grace = Duration::from_millis(plan.tier.grace_ms);
    survivor.lone.run_until(grace * 2 + plan.core.election_timeout * 6, |_| false);
    let is_newer = |name: &&str| parse_object_name(name).is_some_and(|of| of.version > version);
    let mut newer = store.names("group-0000").filter(is_newer);
    match newer.find(|name| survivor.lone.bucket.object(&format!("group-0000/{name}")).is_none()) {
        Some(name) => Err(format!("the survivor of version {version} has deleted {name}")),
        None => Ok(()),
    }
}

fn check_tiered_records(survivor: &mut Survivor, checker: &Checker) -> Result<(), String> {
    for (log, tail) in survivor.tails.clone() {
        let Some(retained) = checker.tiered(log) else { continue };
        let step = tail.0.saturating_sub(retained.start.0).div_ceil(READS_MAX).max(1);
        for from in (retained.start.0..tail.0).step_by(step as usize) {
            survivor.check_read(checker, log, Position(from))?;
        }
    }
    Ok(())
}
