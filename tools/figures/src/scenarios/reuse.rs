//! `figures reuse`: the ways to get the next segment, measured with three durable writers.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use clap::Args;
use rustix::fs::{FallocateFlags, fallocate};

use crate::args::{PathArgs, mebibytes};
use crate::error::Error;
use crate::local::turns::{Order, alternate};
use crate::os::disk::{self, BLOCK_BYTES, Block};
use crate::os::host::{self, Stop};
use crate::os::threads::in_parallel;
use crate::report::markdown::{Table, maybe, size};
use crate::results::figures::median;

const WRITERS: usize = 3;
const SEGMENTS_PER_WRITER: usize = 2;
const WRITE_BYTES: [usize; 2] = [32 << 10, BLOCK_BYTES];
const METHODS: [(&str, Method); 4] = [
    ("overwrite", Method::Overwrite),
    ("read, overwrite", Method::ReadAndOverwrite),
    ("zero range", Method::ZeroRange),
    ("remove", Method::RemoveAndReserve),
];

#[derive(Debug, Args)]
pub struct ReuseArgs {
    /// The size of a segment in MiB
    #[arg(long, value_name = "MIB", default_value_t = 64,
          value_parser = mebibytes)]
    segment_mib: u64,
    /// How many times each variant runs
    #[arg(long, value_name = "N", default_value_t = 3,
          value_parser = clap::value_parser!(u32).range(1..))]
    turns: u32,
    /// A directory on a real disk for the segments [default: target/ in the repository]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    Overwrite,
    ReadAndOverwrite,
    ZeroRange,
    RemoveAndReserve,
}

pub fn run(args: &ReuseArgs, stop: &Stop) -> Result<(), Error> {
    let folder = host::data_folder(&PathArgs { loggos: None, data: args.data.clone() })?;
    let block = Block::random().map_err(Error::system("reading random bytes"))?;
    let mb_per_s = |&(write_bytes, method): &(usize, Method)| {
        stop.check()?;
        let measured =
            measure(folder.path(), method, &block[..write_bytes], args.segment_mib << 20);
        measured.map_err(Error::at(folder.path()))
    };
    // This run creates the segments that the others reuse.
    mb_per_s(&(BLOCK_BYTES, Method::Overwrite))?;
    let variants = WRITE_BYTES.map(|bytes| METHODS.map(|(_, method)| (bytes, method)));
    let results = alternate(variants.as_flattened(), args.turns, Order::Fixed, mb_per_s)?;
    print!("MB/s of all writers, the median of the turns:\n\n{}", table(&results).to_text());
    Ok(())
}

/// A row for each write size. `results` has the methods of the first size first.
fn table(results: &[Vec<f64>]) -> Table {
    let mut table = Table::new(1, &[&["write"][..], &METHODS.map(|(name, _)| name)].concat());
    for (bytes, row) in WRITE_BYTES.into_iter().zip(results.chunks(METHODS.len())) {
        table.row([size(bytes)].into_iter().chain(row.iter().map(|runs| maybe(median(runs)))));
    }
    table
}

/// Returns the MB a second of all writers together.
fn measure(folder: &Path, method: Method, data: &[u8], segment_bytes: u64) -> io::Result<f64> {
    let began = Instant::now();
    in_parallel(WRITERS, |writer| {
        (0..SEGMENTS_PER_WRITER).try_for_each(|number| {
            write_segment(&folder.join(format!("{writer}-{number}")), method, data, segment_bytes)
        })
    })?;
    let bytes = (WRITERS * SEGMENTS_PER_WRITER) as u64 * segment_bytes;
    Ok(bytes as f64 / 1e6 / began.elapsed().as_secs_f64())
}

fn write_segment(path: &Path, method: Method, data: &[u8], bytes: u64) -> io::Result<()> {
    if method == Method::RemoveAndReserve {
        std::fs::remove_file(path)?;
    }
    let file = disk::open_durable(path)?;
    match method {
        Method::Overwrite => {}
        Method::ReadAndOverwrite => {
            let mut old = Block::zeroed();
            (0..bytes).step_by(BLOCK_BYTES).try_for_each(|at| file.read_exact_at(&mut old, at))?;
        }
        Method::ZeroRange => fallocate(&file, FallocateFlags::ZERO_RANGE, 0, bytes)?,
        Method::RemoveAndReserve => fallocate(&file, FallocateFlags::empty(), 0, bytes)?,
    }
    file.sync_all()?;
    disk::write_repeatedly(&file, data, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_write_size_has_a_row_of_medians() {
        let results: Vec<_> = (101..=108).map(|middle| vec![999.0, 1.0, middle.into()]).collect();
        let text = table(&results).to_text().replace(' ', "");
        let rows: Vec<&str> = text.lines().skip(2).collect();
        assert_eq!(rows, ["|32KiB|101|102|103|104|", "|1MiB|105|106|107|108|"]);
    }
}
