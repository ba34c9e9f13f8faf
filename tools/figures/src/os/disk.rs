//! Direct I/O, for measuring what the disk does without Loggos.

use std::fs::File;
use std::io::{self, Read};
use std::ops::{Deref, DerefMut};
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{Mode, OFlags};

pub const BLOCK_BYTES: usize = 1 << 20;
const ALIGNMENT: usize = 4096;

/// A buffer of [`BLOCK_BYTES`] that is aligned for direct I/O.
pub struct Block {
    bytes: Vec<u8>,
    start: usize,
}

impl Block {
    pub fn zeroed() -> Block {
        let bytes = vec![0; BLOCK_BYTES + ALIGNMENT];
        Block { start: bytes.as_ptr().align_offset(ALIGNMENT), bytes }
    }

    /// Random bytes, which a disk can neither compress nor skip.
    pub fn random() -> io::Result<Block> {
        let mut block = Block::zeroed();
        File::open("/dev/urandom")?.read_exact(&mut block)?;
        Ok(block)
    }
}

impl Deref for Block {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[self.start..][..BLOCK_BYTES]
    }
}

impl DerefMut for Block {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.bytes[self.start..][..BLOCK_BYTES]
    }
}

/// Opens or creates a file whose writes bypass the page cache and are durable when they return.
pub fn open_durable(path: &Path) -> io::Result<File> {
    let flags = OFlags::CREATE | OFlags::RDWR | OFlags::DIRECT | OFlags::CLOEXEC;
    // With its raw Linux backend, rustix defines `OFlags::DSYNC` as O_SYNC, which flushes more.
    let dsync = OFlags::from_bits_retain(libc::O_DSYNC.cast_unsigned());
    Ok(rustix::fs::open(path, flags | dsync, Mode::RUSR | Mode::WUSR)?.into())
}

/// Writes `data` again and again, from the start of `file` until `bytes` are written.
pub fn write_repeatedly(file: &File, data: &[u8], bytes: u64) -> io::Result<()> {
    (0..bytes).step_by(data.len()).try_for_each(|offset| file.write_all_at(data, offset))
}

/// Reads a whole file, a block at a time and without the page cache. Returns its length.
pub fn read_direct(path: &Path, block: &mut Block) -> io::Result<u64> {
    let flags = OFlags::RDONLY | OFlags::DIRECT | OFlags::CLOEXEC;
    let mut file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let mut bytes = 0;
    loop {
        match file.read(block)? {
            0 => return Ok(bytes),
            read => bytes += read as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::PathArgs;
    use crate::os::host::data_folder;

    #[test]
    fn direct_writes_are_read_back() {
        let folder = data_folder(&PathArgs { loggos: None, data: None }).unwrap();
        let (path, written) = (folder.path().join("file"), Block::random().unwrap());
        write_repeatedly(&open_durable(&path).unwrap(), &written, 2 << 20).unwrap();
        let mut read = Block::zeroed();
        assert_eq!(read_direct(&path, &mut read).unwrap(), 2 << 20);
        assert!(*read == *written);
    }
}
