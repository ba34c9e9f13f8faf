//! Implements [`Storage`], the blocking calls used by startup, `format` and `inspect`. They take no
//! virtual time.

use std::io;

use loggos_base::BlockBuf;
use loggos_base::limits::BLOCK_SIZE;
use loggos_io::{FileId, FileOptions, Storage};

use super::faults::OpKind;
use super::names::Node;
use super::ops::assert_aligned;
use super::{SimDisk, counts};
use crate::lies::{self as lies, FOUNDING};

impl Storage for SimDisk {
    fn open(&mut self, name: &str, options: FileOptions) -> io::Result<FileId> {
        self.power.on_call()?;
        let fault = self.draw_fault(OpKind::Name);
        let result = self.open_now(name, options, fault);
        self.done += 1;
        result
    }

    fn close(&mut self, file: FileId) {
        if let Some(handle) = self.handles.get(&file.0) {
            assert_eq!(handle.in_flight, 0, "a file in use is not closed: {}", handle.name);
            let inode = handle.inode;
            self.handles.remove(&file.0);
            if !self.names.mentions(inode) {
                self.collect_garbage();
            }
        }
    }

    fn len(&mut self, file: FileId) -> io::Result<u64> {
        self.power.on_call()?;
        Ok(self.files[&self.inode(file)?].length())
    }

    fn read_at(
        &mut self,
        file: FileId,
        offset: u64,
        buffer: &mut BlockBuf,
        length: usize,
    ) -> io::Result<usize> {
        self.power.on_call()?;
        assert_aligned(offset, length);
        let inode = self.inode(file)?;
        let fault = self.draw_fault(OpKind::Read);
        self.read_now(inode, offset, &mut buffer[..length], fault)
    }

    fn write_at(
        &mut self,
        file: FileId,
        offset: u64,
        buffer: &BlockBuf,
        length: usize,
    ) -> io::Result<()> {
        self.power.on_call()?;
        assert_aligned(offset, length);
        let inode = self.inode(file)?;
        if !self.handles[&file.0].writable {
            return Err(io::Error::from_raw_os_error(libc::EBADF));
        }
        let fault = self.draw_fault(OpKind::Write);
        self.reserve(inode, offset..offset + length as u64, fault)?;
        self.counters.hit(counts::WRITES);
        let order = self.next_order;
        self.next_order += 1;
        // Startup may overwrite acknowledged bytes to repair them, but a running node may not.
        let content = self.files.get_mut(&inode).expect("an open file stands");
        content.forget_acknowledged_in(offset, length);
        let (_, told) = self.store(inode, offset, &buffer[..length], order, fault);
        self.done += 1;
        match told {
            Ok(count) if count == length => Ok(()),
            // A real backend retries a short write, and fails once it makes no progress.
            Ok(_) => Err(io::ErrorKind::WriteZero.into()),
            Err(error) => Err(error),
        }
    }

    fn sync(&mut self, file: FileId) -> io::Result<()> {
        self.power.on_call()?;
        let inode = self.inode(file)?;
        let fault = self.draw_fault(OpKind::Flush);
        if lies::skips_flush_at_start(self.name(file)) {
            return Ok(());
        }
        // Do not mark the flushed data as acknowledged: at startup, it may include a torn write at
        // the end of the log.
        self.flush_now(inode, self.done, false, fault)
    }

    fn list(&mut self, folder: &str) -> io::Result<Vec<String>> {
        self.power.on_call()?;
        let mut names = self.names.list(folder)?;
        names.retain(|name| !lies::hides(name));
        Ok(names)
    }

    fn create_folder(&mut self, folder: &str) -> io::Result<()> {
        self.power.on_call()?;
        let result = self.names.create(self.done, folder, Node::Folder);
        self.done += 1;
        match result {
            Err(_) if !folder.is_empty() && self.names.has_folder(folder) => Ok(()),
            other => other,
        }
    }

    fn sync_folder(&mut self, folder: &str) -> io::Result<()> {
        self.power.on_call()?;
        let fault = self.draw_fault(OpKind::Flush);
        self.done += 1;
        let has_founding = || self.names.files().any(|(name, _)| name.starts_with(FOUNDING));
        if folder.is_empty() && has_founding() && lies::skips_founding_flush() {
            return Ok(());
        }
        self.sync_folder_now(folder, self.done, fault)
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        self.power.on_call()?;
        let fault = self.draw_fault(OpKind::Name);
        self.remove_now(name, fault)?;
        self.done += 1;
        Ok(())
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        self.power.on_call()?;
        let fault = self.draw_fault(OpKind::Name);
        let result = self.rename_now(from, to, fault);
        self.done += 1;
        result
    }
}

const _: () = assert!(BLOCK_SIZE.is_multiple_of(super::content::SECTOR_SIZE));
