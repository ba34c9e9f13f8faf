//! The format shared by the corruption flag and the truncation record: one block with a
//! human-readable description. The file takes effect by existing, whatever it contains.
//!
//! Used by `corruption_flag.rs` and `truncation.rs`, which say when each is written. A description
//! is its size (4 bytes) and its text.

use loggos_base::BlockPool;
use loggos_base::limits::BLOCK_SIZE;
use loggos_io::{FileOptions, Storage};

use super::block_header::CHECKSUM_AT;
use super::headers::{get_u32, join, put_u32};
use crate::error::LogError;

/// Writes `text` at offset `at`, preceded by its size. Text that would extend past `end` is
/// truncated at a character boundary.
pub(crate) fn put_text(block: &mut [u8], at: usize, end: usize, text: &str) {
    let size = text.floor_char_boundary(end - at);
    put_u32(block, at - 4, size as u32);
    block[at..at + size].copy_from_slice(&text.as_bytes()[..size]);
}

pub(crate) fn get_text(block: &[u8], at: usize) -> Result<String, String> {
    let size = get_u32(block, at - 4) as usize;
    let text = block[at..CHECKSUM_AT].get(..size).ok_or("its text has no end")?;
    String::from_utf8(text.to_vec()).map_err(|_| "its text is not UTF-8".to_owned())
}

/// Reads and decodes the first block of the file `name`. `decode` may get less than a whole block.
pub(crate) fn read<T>(
    storage: &mut dyn Storage,
    name: &str,
    pool: &BlockPool,
    decode: impl FnOnce(&[u8]) -> Result<T, String>,
) -> Result<T, String> {
    let file = storage.open(name, FileOptions::Read).map_err(|error| error.to_string())?;
    let mut block = pool.take(BLOCK_SIZE);
    let read = storage.read_at(file, 0, &mut block, BLOCK_SIZE);
    storage.close(file);
    decode(&block[..read.map_err(|error| error.to_string())?])
}

/// Removes the file, durably.
///
/// # Errors
/// The file may still exist.
pub(crate) fn remove(storage: &mut dyn Storage, folder: &str, file: &str) -> Result<(), LogError> {
    let name = join(folder, file);
    storage.remove(&name).map_err(LogError::io(format!("removing {name}")))?;
    storage.sync_folder(folder).map_err(LogError::io(format!("flushing {folder}")))
}
