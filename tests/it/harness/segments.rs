//! Records that fill segments quickly, and how many segments a node has, for tests of disk space.
//!
//! Guarantee: a record's content follows from its position, so that a reader can check it.

use std::fs::OpenOptions;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use loggos_client::{
    ClientError, ClientOptions, LogId, Position, ReadLevel, ReadOptions, RecordBatch,
};

use super::Cluster;

/// About a quarter of the 4 MiB segments that these tests ask for.
const RECORD_BYTES: usize = 1000 * 1000;

/// How many segments the first group has in the folder of a node.
pub(crate) fn segments(data: &Path) -> usize {
    segment_numbers(data).len()
}

pub(crate) fn segment_numbers(data: &Path) -> Vec<u64> {
    let names = std::fs::read_dir(data.join("group-0000")).expect("the node was formatted");
    let names = names.map(|entry| entry.expect("it can be listed").file_name());
    let number = |name: &str| {
        u64::from_str_radix(name.strip_prefix("segment-")?.strip_suffix(".log")?, 16).ok()
    };
    names.filter_map(|name| number(name.to_str()?)).collect()
}

pub(crate) fn segment_path(data: &Path, number: u64) -> PathBuf {
    data.join(format!("group-0000/segment-{number:016x}.log"))
}

/// The offsets of the entries' headers in the `bytes` of a segment.
pub(crate) fn entry_offsets(bytes: &[u8]) -> Vec<u64> {
    let blocks = (0..).step_by(4096).zip(bytes.chunks(4096));
    blocks.filter(|(_, block)| block.starts_with(b"LgE1")).map(|(offset, _)| offset).collect()
}

pub(crate) fn flip(data: &Path, segment: u64, offset: u64) {
    flip_file(&segment_path(data, segment), offset);
}

/// Damages the record of position `number`, wherever it is stored. Its offset cannot be calculated,
/// because a change of leader or a retry writes earlier records twice.
pub(crate) fn flip_record(data: &Path, number: u64) {
    segment_numbers(data).into_iter().for_each(|segment| flip_record_in(data, segment, number));
}

/// Like [`flip_record`], in one segment. The node may add and remove others in the meantime.
pub(crate) fn flip_record_in(data: &Path, segment: u64, number: u64) {
    let prefix = &record(number)[..64];
    let bytes = std::fs::read(segment_path(data, segment)).expect("it can be read");
    for (start, _) in bytes.windows(prefix.len()).enumerate().filter(|(_, at)| *at == prefix) {
        flip(data, segment, (start + RECORD_BYTES / 2) as u64);
    }
}

pub(crate) fn flip_file(path: &Path, offset: u64) {
    let file = OpenOptions::new().read(true).write(true).open(path);
    let file = file.expect("the node was formatted");
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).expect("the file is whole");
    file.write_all_at(&[byte[0] ^ 4], offset).expect("it can be written");
    file.sync_all().expect("it can be flushed");
}

/// The record that [`append`] puts at position `number`.
pub(crate) fn record(number: u64) -> Vec<u8> {
    let mut record = vec![number as u8; RECORD_BYTES];
    record[..8].copy_from_slice(&number.to_le_bytes());
    record
}

/// Appends the records of these positions, one by one.
///
/// # Panics
/// If one of them gets another position.
pub(crate) fn append(cluster: &Cluster, numbers: Range<u64>) {
    let client = cluster.client();
    for number in numbers {
        let appended = client.append(&[record(number)]).expect("a quorum runs");
        assert_eq!(appended.first, Position(number));
    }
}

/// One read at one node, from its own log.
pub(crate) fn read_own(
    cluster: &Cluster,
    index: usize,
    log: LogId,
    from: u64,
) -> Result<RecordBatch, ClientError> {
    let options = ClientOptions { pin_to_targets: true, ..super::secure::options() };
    let address = cluster.nodes[index].address.clone();
    let client = loggos_client::blocking::Client::connect([address], options).expect("it answers");
    let own = ReadOptions { level: ReadLevel::Local, ..ReadOptions::default() };
    client.with_lost_records().of_log(log).read(Position(from), own)
}

/// Reads the records at one node, from its own log.
pub(crate) fn check_records(cluster: &Cluster, index: usize, numbers: Range<u64>) {
    for number in numbers {
        let read = read_own(cluster, index, LogId(0), number).expect("it is kept, and here");
        let found = read.iter().next().expect("at least one record");
        assert!(found.position == Position(number) && found.bytes == record(number), "{number}");
    }
}
