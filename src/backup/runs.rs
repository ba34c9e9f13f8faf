//! Merges the runs of records that a restore reads from several objects.

use loggos_base::limits::RESTORE_AHEAD_MS_MAX;
use loggos_client::copy::Heads;
pub(super) use loggos_client::copy::Run;

use super::error::BackupError;

/// Whether wrong clocks have dated a record in the future, further than a node accepts.
pub(super) fn is_misdated(timestamp_ms: u64, now_ms: u64) -> bool {
    timestamp_ms > now_ms.saturating_add(RESTORE_AHEAD_MS_MAX)
}

/// Gives runs in the order of their timestamps.
pub(super) trait RunSource {
    fn next_run(&mut self) -> Result<Option<Run>, BackupError>;
}

/// Hands `take` the runs of all sources, in the order of their timestamps.
pub(super) fn merge(
    sources: &mut [impl RunSource],
    mut take: impl FnMut(Run) -> Result<(), BackupError>,
) -> Result<(), BackupError> {
    let mut heads = Heads::default();
    for (index, source) in sources.iter_mut().enumerate() {
        heads.push(index, source.next_run()?);
    }
    while let Some((index, run)) = heads.pop() {
        take(run)?;
        heads.push(index, sources[index].next_run()?);
    }
    Ok(())
}
