//! Creates the files of a new log. Used by `format`, and by recovery for the first segment.

use loggos_base::limits::MIB;
use loggos_io::{FileId, FileOptions, Storage};

use super::promise;
use crate::error::LogError;
use crate::format::headers::{join, segment_name, segment_temporary};
use crate::options::LogOptions;
use crate::recovery::truncation;

/// How many zeros are written at once.
const ZERO_BYTES: usize = MIB;

/// Creates the folder of a new log, with its promise file and this many `segments`.
pub(crate) fn create_log(
    storage: &mut dyn Storage,
    folder: &str,
    options: &LogOptions,
    segments: u64,
) -> Result<(), LogError> {
    options.validate()?;
    let creating = || LogError::io(format!("creating folder {folder}"));
    storage.create_folder(folder).map_err(creating())?;
    if !storage.list(folder).map_err(creating())?.is_empty() {
        return Err(LogError::NotEmpty(folder.to_owned()));
    }
    promise::create(storage, folder, options)?;
    for number in 1..=segments {
        let file = create_segment(storage, folder, number, options)?;
        storage.close(file);
    }
    truncation::reserve(storage, folder, options)?;
    storage.sync_folder(folder).map_err(creating())
}

/// Creates a segment full of zeros. It is whole and durable once it has its name, and the name is
/// durable once the folder is flushed.
pub(crate) fn create_segment(
    storage: &mut dyn Storage,
    folder: &str,
    number: u64,
    options: &LogOptions,
) -> Result<FileId, LogError> {
    let name = join(folder, &segment_name(number));
    let temporary = join(folder, &segment_temporary(number));
    let creating = || LogError::io(format!("creating {name}"));
    let file = storage.open(&temporary, FileOptions::CreateNew).map_err(creating())?;
    write_zeros(storage, file, &name, (0, options.segment_bytes), options)?;
    storage.sync(file).map_err(creating())?;
    storage.rename(&temporary, &name).map_err(creating())?;
    Ok(file)
}

/// Overwrites `length` bytes at `offset` with zeros.
pub(crate) fn write_zeros(
    storage: &mut dyn Storage,
    file: FileId,
    name: &str,
    (offset, length): (u64, u64),
    options: &LogOptions,
) -> Result<(), LogError> {
    let mut zeros = options.pool.take(ZERO_BYTES);
    zeros.fill(0);
    let mut done = 0;
    while done < length {
        let chunk = usize::try_from(length - done).unwrap_or(ZERO_BYTES).min(ZERO_BYTES);
        storage
            .write_at(file, offset + done, &zeros, chunk)
            .map_err(LogError::io(format!("writing zeros to {name}")))?;
        done += chunk as u64;
    }
    Ok(())
}
