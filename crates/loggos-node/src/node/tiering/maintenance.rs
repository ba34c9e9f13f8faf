//! The task that an operator has given the leader: a take-over, rebuild, search, purge or move.
//!
//! A task may take minutes, so the client polls it by its id. A new leader does not know the id,
//! and starts the task again.

use std::time::Duration;

use loggos_base::Instant;
use loggos_io::tier::{ObjectId, TierResult};
use loggos_protocol::tier::{MaintenanceReport, TierMaintenance};

use super::store_move::StoreMove;
use super::take_over::Takeover;

/// A task's client counts as gone once it has not asked for this long.
const ABANDONED_AFTER: Duration = Duration::from_secs(3);
/// The same limit for a move. It is longer because the client polls all groups in turn, and may be
/// held up by an election in another group.
const MOVE_ABANDONED_AFTER: Duration = Duration::from_secs(30);

pub(super) enum Stage {
    TakingOver(Takeover),
    Moving(StoreMove),
    /// The task has yet to start. A take-over gets here only once it owns the store.
    Starting(TierMaintenance),
    /// Waits for a search of the store to succeed, which may need a rebuild first.
    Searching(TierMaintenance),
    /// The store is full, so garbage is deleted without writing first. Holds the garbage once
    /// found.
    Purging(Option<Vec<ObjectId>>),
    Ended(Result<MaintenanceReport, String>),
}

struct Task {
    id: Option<u64>,
    stage: Stage,
    /// When the client last polled the task. `None` if the leader started the task by itself.
    polled_at: Option<Instant>,
}

#[derive(Default)]
pub(crate) struct Maintenance {
    task: Option<Task>,
}

impl Maintenance {
    /// Whether [`Maintenance::poll`] would start a new task for this id.
    pub(crate) fn would_start(&self, id: Option<u64>) -> bool {
        self.task.as_ref().is_none_or(|task| task.id != id && matches!(task.stage, Stage::Ended(_)))
    }

    /// Starts the task unless one is under way, and reports on it. Older clients have no `id`, so
    /// the result of their task is returned only once.
    pub(crate) fn poll(
        &mut self,
        now: Instant,
        id: Option<u64>,
        asked: TierMaintenance,
    ) -> Result<MaintenanceReport, String> {
        let first = match asked {
            TierMaintenance::CheckTakeover => Stage::TakingOver(Takeover::new(true)),
            TierMaintenance::Takeover => Stage::TakingOver(Takeover::new(false)),
            _ => Stage::Starting(asked),
        };
        self.poll_or_start(now, id, first)
    }

    /// Like [`Maintenance::poll`], for a move. A repeated command continues a move to the same URL.
    pub(crate) fn poll_move(
        &mut self,
        now: Instant,
        id: u64,
        url: &str,
        switches: bool,
    ) -> Result<MaintenanceReport, String> {
        if let Some(Task { id: known, stage: Stage::Moving(moving), .. }) = &mut self.task
            && moving.url == url
        {
            (*known, moving.may_switch) = (Some(id), switches);
        }
        self.poll_or_start(now, Some(id), Stage::Moving(StoreMove::new(url)))
    }

    pub(crate) fn on_copy_checked(&mut self, began_at: Instant, result: TierResult) {
        if let Some(Stage::Moving(moving)) = self.stage() {
            moving.on_checked(began_at, result);
        }
    }

    pub(super) fn is_moving(&self) -> bool {
        matches!(self.task, Some(Task { stage: Stage::Moving(_), .. }))
    }

    fn poll_or_start(
        &mut self,
        now: Instant,
        id: Option<u64>,
        stage: Stage,
    ) -> Result<MaintenanceReport, String> {
        if self.would_start(id) {
            self.task = None;
        }
        let task = self.task.get_or_insert(Task { id, stage, polled_at: None });
        if task.id == id {
            task.polled_at = Some(now);
        }
        let mut report = MaintenanceReport::default();
        match &task.stage {
            Stage::TakingOver(take_over) => {
                report.watch_ms = take_over.remaining.as_millis() as u64
            }
            Stage::Moving(moving) => report.is_verified = task.id == id && moving.is_verified(),
            Stage::Starting(_) | Stage::Searching(_) | Stage::Purging(_) => {}
            Stage::Ended(result) => {
                let result = result.clone();
                self.task.take_if(|task| task.id.is_none());
                return result;
            }
        }
        Ok(report)
    }

    /// Starts a take-over of the store without a client, unless another task exists.
    pub(super) fn follow_take_over(&mut self) {
        let stage = Stage::TakingOver(Takeover::new(false));
        self.task.get_or_insert(Task { id: None, stage, polled_at: None });
    }

    /// Drops an unfetched result, take-over or move once its client has stopped polling.
    pub(super) fn drop_abandoned(&mut self, now: Instant) {
        let is_long_ago = |polled_at: Instant| polled_at + ABANDONED_AFTER < now;
        self.task.take_if(|task| match &task.stage {
            Stage::TakingOver(take_over) => {
                take_over.is_watching() && task.polled_at.is_some_and(is_long_ago)
            }
            Stage::Moving(_) => task.polled_at.is_some_and(|at| at + MOVE_ABANDONED_AFTER < now),
            Stage::Ended(_) => task.polled_at.is_none_or(is_long_ago),
            Stage::Starting(_) | Stage::Searching(_) | Stage::Purging(_) => false,
        });
    }

    pub(super) fn stage(&mut self) -> Option<&mut Stage> {
        self.task.as_mut().map(|task| &mut task.stage)
    }

    /// Ends the task with the error of a failed job, unless the job is an upload from before the
    /// task. The operator's rebuild, for example, may succeed where an automatic one has failed.
    pub(super) fn on_failed(&mut self, error: &str, was_upload: bool) {
        // No upload begins during these stages.
        let is_older_than_task =
            was_upload && matches!(self.stage(), Some(Stage::Starting(_) | Stage::TakingOver(_)));
        if !is_older_than_task {
            self.end(Err(error.to_owned()));
        }
    }

    /// Ends the task that is under way, if there is one. A move goes on, because it does not depend
    /// on the present store.
    pub(super) fn end(&mut self, result: Result<MaintenanceReport, String>) {
        if let Some(stage) =
            self.stage().filter(|stage| !matches!(stage, Stage::Ended(_) | Stage::Moving(_)))
        {
            *stage = Stage::Ended(result.map(|mut report| {
                report.is_done = true;
                report
            }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_fails_only_with_its_own_jobs() {
        let mut maintenance = Maintenance::default();
        let poll = |maintenance: &mut Maintenance, id| {
            let report = maintenance.poll(Instant(0), Some(id), TierMaintenance::Rebuild);
            report.map(|report| report.is_done)
        };
        assert_eq!(poll(&mut maintenance, 1), Ok(false));
        maintenance.on_failed("an automatic rebuild", true);
        assert_eq!(poll(&mut maintenance, 1), Ok(false));
        maintenance.on_failed("the inspection", false);
        assert_eq!(poll(&mut maintenance, 1), Err("the inspection".to_owned()));

        assert_eq!(poll(&mut maintenance, 2), Ok(false));
        *maintenance.stage().unwrap() = Stage::Searching(TierMaintenance::Rebuild);
        maintenance.on_failed("its rebuild", true);
        assert_eq!(poll(&mut maintenance, 2), Err("its rebuild".to_owned()));
    }
}
