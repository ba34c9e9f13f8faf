//! Merges the runs of records that a restore reads from several objects.

use bytes::Bytes;
use loggos_base::limits::{APPEND_RECORDS_MAX, KIB, RESTORE_AHEAD_MS_MAX};
use loggos_base::records::{CompressedBlock, Records};
use loggos_base::{GroupId, LogId};
use loggos_client::copy::Heads;
pub(crate) use loggos_client::copy::Run;
use loggos_io::tier::RecordBlock;
use loggos_protocol::kafka::StoredBatch;
use loggos_protocol::sparse::SparseBlock;

use super::error::BackupError;

/// The maximum size of a run with several records. Runs read from the nodes obey the same limit.
const RUN_BYTES_MAX: usize = 512 * KIB;

/// The runs in a block of a tier. They may be compressed.
pub(crate) fn runs_of(group: GroupId, block: &RecordBlock) -> impl Iterator<Item = Run> {
    let arrivals = block.iter().map(move |(first, arrival, data)| Run {
        timestamp_ms: arrival.timestamp_ms,
        log: LogId::of_group(group, block.log).0,
        first: first.0,
        records: arrival.records,
        block: block.data.slice_ref(data),
    });
    // A malformed sparse block is passed on, and fails to decompress.
    arrivals.flat_map(|run| split_sparse(&run).unwrap_or_else(|| vec![run]))
}

/// Splits a sparse block into its gaps and its consecutive records. The tier takes no gaps that
/// compaction by key has left, so these stand for aborted records.
fn split_sparse(run: &Run) -> Option<Vec<Run>> {
    let sparse = SparseBlock::parse(&run.block).filter(|of| of.positions == run.records)?;
    let (survivors, mut runs, mut next) = (sparse.decode()?, Vec::new(), run.first);
    let records = Vec::from_iter(survivors.iter());
    for records in records.chunk_by(|one, other| one.0 + 1 == other.0) {
        let first = run.first + u64::from(records[0].0);
        runs.extend((next < first).then(|| run.aborted(next..first)));
        let block = Vec::from_iter(records.iter().map(|(_, framed)| *framed)).concat();
        runs.push(Run { first, records: records.len() as u32, block: block.into(), ..*run });
        next = first + records.len() as u64;
    }
    runs.extend((next < run.end()).then(|| run.aborted(next..run.end())));
    Some(runs)
}

/// Decompresses a run in place, except for a Kafka batch. Returns `None` if the run is invalid.
pub(crate) fn decompress(run: &mut Run) -> Option<()> {
    if CompressedBlock::begins(&run.block) && !run.is_indivisible() {
        let mut plain = Vec::new();
        CompressedBlock::parse(&run.block).ok()?.decompress(&mut plain).ok()?;
        run.block = plain.into();
    }
    Some(())
}

/// The records of an uncompressed run or a Kafka batch, as a reader sees them.
pub(crate) fn expanded(run: &Run) -> Bytes {
    if run.is_gap() {
        return Bytes::new();
    }
    let Some(batch) = StoredBatch::parse(&run.block) else { return run.block.clone() };
    let mut plain = Vec::new();
    batch.expand(&mut plain);
    plain.into()
}

/// Shortens an uncompressed run to what a restore can append at once, and returns the rest.
pub(crate) fn split_off_excess(run: &mut Run) -> Option<Run> {
    if run.is_gap() {
        return None;
    }
    let (mut records, mut bytes) = (0, 0);
    for record in Records::new(&run.block).map_while(Result::ok) {
        let size = record.framed().len();
        if records as usize == APPEND_RECORDS_MAX || (records > 0 && bytes + size > RUN_BYTES_MAX) {
            let rest = std::mem::replace(&mut run.records, records) - records;
            return Some(Run {
                first: run.end(),
                records: rest,
                block: run.block.split_off(bytes),
                ..*run
            });
        }
        (records, bytes) = (records + 1, bytes + size);
    }
    None
}

/// Whether a timestamp lies further in the future than a node accepts.
pub(crate) fn is_misdated(timestamp_ms: u64, now_ms: u64) -> bool {
    timestamp_ms > now_ms.saturating_add(RESTORE_AHEAD_MS_MAX)
}

/// Gives runs in the order of their timestamps.
pub(crate) trait RunSource {
    fn next_run(&mut self) -> Result<Option<Run>, BackupError>;
}

/// Calls `take` with the runs of all sources, in the order of their timestamps.
pub(crate) fn merge(
    sources: &mut [Box<dyn RunSource + '_>],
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

#[cfg(test)]
mod tests {
    use loggos_protocol::{check_record_block, push_record};

    use super::*;

    #[test]
    fn sparse_block_is_split_into_gaps_and_records() {
        let (mut survivors, mut block) = (loggos_protocol::sparse::Survivors::default(), vec![]);
        for offset in [1, 2, 5] {
            survivors.offsets.push(offset);
            push_record(&mut survivors.plain, &[offset as u8; 50]);
        }
        survivors.encode(8, 0, true, &mut block);
        let run = Run { timestamp_ms: 1, log: 0, first: 10, records: 8, block: block.into() };
        let runs = split_sparse(&run).unwrap();
        let found =
            Vec::from_iter(runs.iter().map(|run| (run.first, run.records, run.is_aborted())));
        assert_eq!(
            found,
            [(10, 1, true), (11, 2, false), (13, 2, true), (15, 1, false), (16, 2, true)]
        );
        assert_eq!(Vec::from_iter(runs.iter().flat_map(expanded)), survivors.plain);
        assert!(split_sparse(&Run { records: 9, ..run }).is_none());
    }

    #[test]
    fn large_runs_are_split_into_appends() {
        let cases: [(_, _, &[u32]); 3] =
            [(20_000, 1, &[16_384, 3616]), (5, 200 * KIB, &[2, 2, 1]), (2, 1024 * KIB, &[1, 1])];
        for (records, size, expected) in cases {
            let mut block = Vec::new();
            (0..records).for_each(|_| push_record(&mut block, &vec![7; size]));
            let mut next =
                Some(Run { timestamp_ms: 1, log: 0, first: 0, records, block: block.into() });
            let mut counts = Vec::new();
            while let Some(mut run) = next {
                next = split_off_excess(&mut run);
                check_record_block(&run.block, run.records).unwrap();
                assert_eq!(run.first as u32, counts.iter().sum::<u32>());
                counts.push(run.records);
            }
            assert_eq!(counts, expected);
        }
    }
}
