//! The operations of [`Disk`]: queued, started with a latency and perhaps a fault, completed.

use std::io;
use std::time::Duration;

use loggos_base::limits::BLOCK_SIZE;
use loggos_base::rng::Rng;
use loggos_base::{BlockBuf, Checksum, Instant};
use loggos_io::{Disk, DiskError, DiskEvent, FileId, FileOptions, Sync, Token, WritePart};

use super::content::{Content, SECTOR_SIZE, WriteOrigin};
use super::faults::{OpFault, OpKind};
use super::names::{Inode, Node};
use super::{CHANCES, Handle, IN_FLIGHT_MAX, SimDisk, counts};
use crate::lies;

/// How much longer a straggler takes.
const STRAGGLER_FACTOR: u32 = 10;

pub(super) struct Write {
    pub file: FileId,
    pub offset: u64,
    pub parts: Vec<WritePart>,
    pub length: usize,
    pub sync: Sync,
    /// The checksum of the data when the write was issued, to detect changes in flight.
    checksum: Checksum,
}

impl Write {
    fn bytes(&self) -> Vec<u8> {
        let parts: Vec<&[u8]> = self.parts.iter().map(WritePart::bytes).collect();
        let bytes = parts.concat();
        assert_eq!(Checksum::of(&bytes), self.checksum, "memory in flight does not change");
        bytes
    }

    /// Whether two writes to the same file overlap.
    fn overlaps(&self, other: &Write) -> bool {
        self.offset < other.offset + other.length as u64
            && other.offset < self.offset + self.length as u64
    }
}

pub(super) enum Op {
    /// `buffer` is `Some` until the read completes.
    Read {
        file: FileId,
        offset: u64,
        buffer: Option<BlockBuf>,
        length: usize,
    },
    Write(Write),
    Allocate {
        file: FileId,
        length: u64,
        keeps_size: bool,
    },
    Flush {
        file: FileId,
    },
    Open {
        name: String,
        options: FileOptions,
    },
    Rename {
        from: String,
        to: String,
    },
    Remove {
        name: String,
    },
    SyncFolder {
        folder: String,
    },
}

impl Op {
    pub(super) fn kind(&self) -> OpKind {
        match self {
            Op::Read { .. } => OpKind::Read,
            Op::Write(_) => OpKind::Write,
            Op::Allocate { .. } => OpKind::Allocate,
            Op::Flush { .. } | Op::SyncFolder { .. } => OpKind::Flush,
            Op::Open { .. } | Op::Rename { .. } | Op::Remove { .. } => OpKind::Name,
        }
    }

    fn file(&self) -> Option<FileId> {
        match self {
            Op::Read { file, .. } | Op::Allocate { file, .. } | Op::Flush { file } => Some(*file),
            Op::Write(write) => Some(write.file),
            Op::Open { .. } | Op::Rename { .. } | Op::Remove { .. } | Op::SyncFolder { .. } => None,
        }
    }
}

/// An operation that was started.
pub(super) struct InFlight {
    pub token: Token,
    pub order: u64,
    pub op: Op,
    /// The file it works on; `None`: no file, or one that is not open.
    inode: Option<Inode>,
    failure: Option<OpFault>,
    /// The disk's completion count when the operation started.
    done_before: u64,
}

fn eio() -> io::Error {
    io::Error::from_raw_os_error(libc::EIO)
}

pub(super) fn enospc() -> io::Error {
    io::Error::from_raw_os_error(libc::ENOSPC)
}

fn ebadf() -> io::Error {
    io::Error::from_raw_os_error(libc::EBADF)
}

pub(super) fn assert_aligned(offset: u64, length: usize) {
    assert!(offset.is_multiple_of(BLOCK_SIZE as u64), "offset {offset} is not block-aligned");
    assert!(length.is_multiple_of(BLOCK_SIZE), "a length of {length} bytes is not block-aligned");
    assert!(length > 0, "a transfer has bytes");
}

impl SimDisk {
    pub(super) fn chance(&mut self, chance: u32) -> bool {
        chance > 0 && self.rng.below(CHANCES) < u64::from(chance)
    }

    /// Picks the fault for the next operation: an injected one if it is due, or else possibly a
    /// random one.
    pub(super) fn draw_fault(&mut self, kind: OpKind) -> Option<OpFault> {
        let mut ordered = None;
        self.planned.retain_mut(|planned| {
            if planned.kind != kind || ordered.is_some() {
                return true;
            }
            match planned.skip.checked_sub(1) {
                Some(skip) => planned.skip = skip,
                None => {
                    ordered = Some(planned.failure);
                    return false;
                }
            }
            true
        });
        if ordered.is_some() {
            return ordered;
        }
        let faults = self.options.faults;
        match kind {
            OpKind::Read => self.chance(faults.read_error).then_some(OpFault::Error),
            OpKind::Flush => self.chance(faults.flush_error).then_some(OpFault::Error),
            OpKind::Name => self.chance(faults.name_error).then_some(OpFault::Error),
            OpKind::Allocate => None,
            OpKind::Write => {
                if self.chance(faults.write_error) {
                    Some(OpFault::Error)
                } else if self.chance(faults.lost_write) {
                    Some(OpFault::Lost)
                } else if self.chance(faults.misdirected_write) {
                    Some(OpFault::Misdirected)
                } else if self.chance(faults.short_write) {
                    // The length of the short write is drawn on completion.
                    Some(OpFault::Short(u32::MAX))
                } else {
                    None
                }
            }
        }
    }

    fn latency(&mut self, now: Instant, op: &Op) -> Duration {
        let timing = self.options.timing;
        let (range, bytes, flush) = match op {
            Op::Read { length, .. } => (timing.read, *length, false),
            Op::Write(write) => (timing.write, write.length, write.sync == Sync::Durable),
            Op::Flush { .. } | Op::SyncFolder { .. } => (timing.flush, 0, false),
            Op::Allocate { .. } | Op::Open { .. } | Op::Rename { .. } | Op::Remove { .. } => {
                (timing.name, 0, false)
            }
        };
        let mut time = self.rng.between(range.0, range.1);
        if flush {
            time += self.rng.between(timing.flush.0, timing.flush.1);
        }
        time += Duration::from_nanos(bytes as u64 * 1_000_000_000 / timing.bytes_per_s.max(1));
        if self.chance(timing.stragglers) {
            self.counters.hit(counts::STRAGGLER);
            time *= STRAGGLER_FACTOR;
        }
        let faults = self.options.faults;
        if self.chance(faults.slow_period) {
            let (low, high) = faults.slow_for;
            let until = now + self.rng.between(low, high);
            self.slow_down(until);
        }
        if now < self.slow_until {
            time *= faults.slow_factor;
        }
        time
    }

    /// Queues an operation, and marks its file as in use.
    fn ask(&mut self, token: Token, op: Op) {
        if let Some(handle) = op.file().and_then(|file| self.handles.get_mut(&file.0)) {
            handle.in_flight += 1;
        }
        self.queued.push((token, op));
    }

    pub(super) fn start(&mut self, now: Instant, token: Token, op: Op) {
        assert!(self.started.len() < IN_FLIGHT_MAX, "operations in flight are bounded");
        assert!(self.started.values().all(|f| f.token != token), "a token is in flight once");
        if let Op::Write(write) = &op {
            self.check_write(write);
        }
        let handle = op.file().and_then(|file| self.handles.get(&file.0));
        self.power.on_started(&op, handle.map(|handle| handle.name.as_str()));
        let inode = handle.map(|handle| handle.inode);
        let fault = self.draw_fault(op.kind());
        let at = now + self.latency(now, &op);
        let order = self.next_order;
        self.next_order += 1;
        let done_before = self.done;
        let operation = InFlight { token, order, op, inode, failure: fault, done_before };
        self.started.insert((at, order), operation);
    }

    /// Checks the rules that the log must keep.
    fn check_write(&self, write: &Write) {
        let Some(handle) = self.handles.get(&write.file.0) else { return };
        for operation in self.started.values() {
            if let Op::Write(other) = &operation.op
                && operation.inode == Some(handle.inode)
            {
                let (a, b) = (write.offset, other.offset);
                let name = &handle.name;
                assert!(!write.overlaps(other), "two writes in flight on {name}: at {a} and {b}");
            }
        }
        let file = &self.files[&handle.inode];
        let end = write.offset + write.length as u64;
        let exempt = handle.name.ends_with("vote") || end == file.length();
        if self.options.check_overwrites && !exempt {
            for number in write.offset / BLOCK_SIZE as u64..end / BLOCK_SIZE as u64 {
                let offset = number * BLOCK_SIZE as u64;
                let name = &handle.name;
                assert!(
                    !file.is_acknowledged(number),
                    "a write over acknowledged bytes of {name} at {offset}"
                );
            }
        }
    }

    pub(super) fn inode(&self, file: FileId) -> io::Result<Inode> {
        self.handles.get(&file.0).map(|handle| handle.inode).ok_or_else(ebadf)
    }

    fn origin_of(&self, write: u64) -> WriteOrigin {
        WriteOrigin { write, done: self.done }
    }

    pub(super) fn complete(&mut self, operation: InFlight) -> DiskEvent {
        if self.started.values().any(|other| other.order < operation.order) {
            self.counters.hit(counts::REORDERED);
        }
        if let Some(handle) = operation.op.file().and_then(|file| self.handles.get_mut(&file.0)) {
            handle.in_flight -= 1;
        }
        let InFlight { token, order, mut op, inode, failure: fault, done_before } = operation;
        let mut buffer = None;
        let on_file = inode.ok_or_else(ebadf);
        let result = match &mut op {
            Op::Read { offset, buffer: memory, length, .. } => {
                let mut memory = memory.take().expect("a read ends once");
                let result = on_file
                    .and_then(|inode| self.read_now(inode, *offset, &mut memory[..*length], fault));
                buffer = Some(memory);
                result.map(|count| count as u32)
            }
            Op::Write(write) => {
                let result = on_file.and_then(|inode| {
                    if self.handles.get(&write.file.0).is_some_and(|handle| handle.writable) {
                        self.write_now(inode, write, order, fault)
                    } else {
                        Err(ebadf())
                    }
                });
                lies::written(result, write.length as u32)
            }
            Op::Allocate { length, keeps_size, .. } => {
                let result =
                    on_file.and_then(|inode| self.allocate_now(inode, *length, *keeps_size, fault));
                lies::made_room(result.map(|()| 0))
            }
            Op::Flush { file } if lies::flushes_late(self.name(*file)) => Ok(0),
            Op::Flush { .. } => {
                let result =
                    on_file.and_then(|inode| self.flush_now(inode, done_before, true, fault));
                lies::flushed(result.map(|()| 0))
            }
            Op::Open { name, options } => {
                lies::made_room(self.open_now(name, *options, fault).map(|file| file.0))
            }
            Op::Rename { from, to } => self.rename_now(from, to, fault).map(|()| 0),
            Op::Remove { name } => self.remove_now(name, fault).map(|()| 0),
            Op::SyncFolder { folder } if lies::skips_names_flush(folder) => Ok(0),
            Op::SyncFolder { folder } => {
                self.sync_folder_now(folder, done_before, fault).map(|()| 0)
            }
        };
        self.done += 1;
        let result = result.map_err(|source| DiskError { what: self.describe(&op), source });
        DiskEvent { token, result, buffer }
    }

    pub(super) fn name(&self, file: FileId) -> &str {
        self.handles.get(&file.0).map_or("a closed file", |handle| &handle.name)
    }

    fn describe(&self, op: &Op) -> String {
        let name = |file: &FileId| self.name(*file);
        match op {
            Op::Read { file, offset, length, .. } => {
                format!("reading {length} bytes of {} at {offset}", name(file))
            }
            Op::Write(write) => {
                let (length, offset) = (write.length, write.offset);
                format!("writing {length} bytes of {} at {offset}", name(&write.file))
            }
            Op::Allocate { file, length, .. } => {
                format!("reserving {length} bytes of {}", name(file))
            }
            Op::Flush { file } => format!("flushing {}", name(file)),
            Op::Open { name, .. } => format!("opening {name}"),
            Op::Rename { from, to } => format!("renaming {from} to {to}"),
            Op::Remove { name } => format!("removing {name}"),
            Op::SyncFolder { folder } => format!("flushing the folder {folder:?}"),
        }
    }

    pub(super) fn read_now(
        &mut self,
        inode: Inode,
        offset: u64,
        out: &mut [u8],
        fault: Option<OpFault>,
    ) -> io::Result<usize> {
        let content = self.files.get_mut(&inode).expect("an open file stands");
        self.counters.hit(counts::READS);
        if fault.is_some() || content.is_unreadable(offset, out.len()) {
            self.counters.hit(counts::READ_ERROR);
            if (offset, out.len()) == (0, BLOCK_SIZE) {
                // A node cannot tell this error from a lost segment header, so allow the scrub to
                // rewrite it.
                content.forget_acknowledged_in(0, BLOCK_SIZE);
            }
            return Err(eio());
        }
        Ok(content.read(offset, out))
    }

    /// Completes a write, and returns the byte count for its event.
    fn write_now(
        &mut self,
        inode: Inode,
        write: &Write,
        order: u64,
        fault: Option<OpFault>,
    ) -> io::Result<u32> {
        if lies::drops_write(self.name(write.file), write.offset) {
            return Ok(write.length as u32);
        }
        let is_late = lies::flushes_late(self.name(write.file));
        if is_late {
            self.flush_now(inode, self.done, true, None)?;
        }
        self.reserve(inode, write.offset..write.offset + write.length as u64, fault)?;
        self.counters.hit(counts::WRITES);
        let bytes = write.bytes();
        let (stored, told) = self.store(inode, write.offset, &bytes, order, fault);
        let file = self.files.get_mut(&inode).expect("an open file stands");
        if write.sync == Sync::Durable && told.is_ok() && !is_late {
            let acknowledge = stored == Some(write.offset);
            // A short write is durable as far as it goes, but it is not acknowledged as durable.
            let acknowledge = acknowledge && fault.is_none();
            if let Some(offset) = stored {
                file.make_durable(offset, write.length, acknowledge);
            }
        }
        told.map(|count| count as u32)
    }

    /// Stores bytes with the given failure. Returns where they went (`None`: nowhere) and the
    /// result for the writer.
    pub(super) fn store(
        &mut self,
        inode: Inode,
        offset: u64,
        bytes: &[u8],
        order: u64,
        fault: Option<OpFault>,
    ) -> (Option<u64>, io::Result<usize>) {
        let origin = self.origin_of(order);
        let sectors = (bytes.len() / SECTOR_SIZE) as u64;
        let some_of_it = self.rng.below(sectors) as usize * SECTOR_SIZE;
        let file = self.files.get_mut(&inode).expect("an open file stands");
        match fault {
            None | Some(OpFault::Full | OpFault::NoFile) => {
                file.write(offset, bytes, bytes.len(), origin);
                (Some(offset), Ok(bytes.len()))
            }
            Some(OpFault::Error) => {
                self.counters.hit(counts::WRITE_ERROR);
                file.write(offset, bytes, some_of_it, origin);
                (None, Err(eio()))
            }
            Some(OpFault::Short(wanted)) => {
                self.counters.hit(counts::SHORT_WRITE);
                let length = match wanted {
                    u32::MAX => some_of_it,
                    wanted => (wanted as usize).min(bytes.len()),
                };
                file.write(offset, bytes, length, origin);
                (Some(offset), Ok(length))
            }
            Some(OpFault::Lost) => {
                self.counters.hit(counts::LOST_WRITE);
                (None, Ok(bytes.len()))
            }
            Some(OpFault::Misdirected) => {
                self.counters.hit(counts::MISDIRECTED);
                let block = BLOCK_SIZE as u64;
                let room = file.length().saturating_sub(bytes.len() as u64) / block;
                let elsewhere = self.rng.below(room + 1) * block;
                file.write(elsewhere, bytes, bytes.len(), origin);
                (Some(elsewhere), Ok(bytes.len()))
            }
        }
    }

    /// Finds room for this range of the file. A hole is filled from its beginning.
    pub(super) fn reserve(
        &mut self,
        inode: Inode,
        std::ops::Range { start, end }: std::ops::Range<u64>,
        fault: Option<OpFault>,
    ) -> io::Result<()> {
        let file = &self.files[&inode];
        let is_sparse = file.reserved == 0 && start > BLOCK_SIZE as u64;
        let (mut hole, reserved) =
            if is_sparse { (0..start, start) } else { (file.hole.clone(), file.reserved) };
        let filled =
            if start < hole.end { end.min(hole.end).saturating_sub(hole.start) } else { 0 };
        let more = end.saturating_sub(reserved) + filled;
        let full = more > 0 && self.used_bytes().saturating_add(more) > self.options.capacity_bytes;
        if full || fault == Some(OpFault::Full) {
            self.counters.hit(if more > 0 { counts::FULL } else { counts::FULL_RESERVED });
            return Err(enospc());
        }
        hole.start += filled;
        self.files.get_mut(&inode).expect("it was found above").hole = hole;
        Ok(())
    }

    fn allocate_now(
        &mut self,
        inode: Inode,
        length: u64,
        keeps_size: bool,
        fault: Option<OpFault>,
    ) -> io::Result<()> {
        if fault == Some(OpFault::Error) {
            return Err(eio());
        }
        self.reserve(inode, 0..length, fault)?;
        let file = self.files.get_mut(&inode).expect("an open file stands");
        if keeps_size {
            file.reserved = file.reserved.max(length);
        } else {
            file.extend(length);
        }
        Ok(())
    }

    pub(super) fn flush_now(
        &mut self,
        inode: Inode,
        done_before: u64,
        acknowledge: bool,
        fault: Option<OpFault>,
    ) -> io::Result<()> {
        self.counters.hit(counts::FLUSHES);
        let content = self.files.get_mut(&inode).expect("an open file stands");
        if fault.is_some() {
            self.counters.hit(counts::FLUSH_ERROR);
            content.flush_failed(done_before);
            return Err(eio());
        }
        content.flushed(done_before, acknowledge);
        Ok(())
    }

    // ---- names ------------------------------------------------------------------------------

    pub(super) fn fail_name(&mut self, fault: Option<OpFault>) -> io::Result<()> {
        match fault {
            None => Ok(()),
            Some(OpFault::Full) => {
                self.counters.hit(counts::FULL);
                Err(enospc())
            }
            Some(OpFault::NoFile) => {
                self.counters.hit(counts::NO_FILE);
                Err(io::Error::from_raw_os_error(libc::EMFILE))
            }
            Some(_) => {
                self.counters.hit(counts::NAME_ERROR);
                Err(io::Error::from_raw_os_error(libc::EIO))
            }
        }
    }

    /// Makes an empty file.
    pub(super) fn create_now(&mut self, name: &str) -> io::Result<Inode> {
        if self.used_bytes() >= self.options.capacity_bytes {
            self.counters.hit(counts::FULL);
            return Err(enospc());
        }
        let inode = Inode(self.next_inode);
        self.names.create(self.done, name, Node::File(inode))?;
        self.next_inode += 1;
        self.files.insert(inode, Content::default());
        Ok(inode)
    }

    pub(super) fn open_now(
        &mut self,
        name: &str,
        options: FileOptions,
        fault: Option<OpFault>,
    ) -> io::Result<FileId> {
        let creates = options == FileOptions::CreateNew;
        self.fail_name(fault.filter(|fault| creates || *fault != OpFault::Full))?;
        if self.handles.len() >= self.options.files_max {
            return Err(io::Error::from_raw_os_error(libc::EMFILE));
        }
        let inode = match options {
            FileOptions::CreateNew => self.create_now(name)?,
            FileOptions::Read | FileOptions::ReadWrite => self.names.file(name)?,
        };
        let number = self.next_handle;
        self.next_handle += 1;
        let writable = options != FileOptions::Read;
        let handle = Handle { inode, name: name.to_owned(), writable, in_flight: 0 };
        self.handles.insert(number, handle);
        Ok(FileId(number))
    }

    pub(super) fn rename_now(
        &mut self,
        from: &str,
        to: &str,
        fault: Option<OpFault>,
    ) -> io::Result<()> {
        self.fail_name(fault.filter(|fault| *fault != OpFault::NoFile))?;
        self.names.rename(self.done, from, to)?;
        let inode = self.names.file(to)?;
        for handle in self.handles.values_mut().filter(|handle| handle.inode == inode) {
            to.clone_into(&mut handle.name);
        }
        // A renamed file may be overwritten, since that is how segments are recycled.
        self.files.get_mut(&inode).expect("a named file stands").forget_acknowledged();
        // A file that this rename replaced is kept until the folder is synced.
        Ok(())
    }

    pub(super) fn remove_now(&mut self, name: &str, fault: Option<OpFault>) -> io::Result<()> {
        self.fail_name(fault.filter(|fault| *fault == OpFault::Error))?;
        self.names.remove(self.done, name)?;
        self.collect_garbage();
        Ok(())
    }

    pub(super) fn sync_folder_now(
        &mut self,
        folder: &str,
        done_before: u64,
        fault: Option<OpFault>,
    ) -> io::Result<()> {
        if !self.names.has_folder(folder) {
            return Err(io::ErrorKind::NotFound.into());
        }
        self.counters.hit(counts::FLUSHES);
        if fault.is_some() {
            self.counters.hit(counts::FLUSH_ERROR);
            return Err(io::Error::from_raw_os_error(libc::EIO));
        }
        self.names.synced(folder, done_before);
        self.collect_garbage();
        Ok(())
    }

    // ---- crashes ----------------------------------------------------------------------------

    /// Resolves an operation whose process has ended: it takes effect fully, partly or not at all.
    pub(super) fn resolve_after_kill(&mut self, operation: InFlight, rng: &mut Rng) {
        let InFlight { op, inode, order, done_before, .. } = operation;
        let any = rng.below(4);
        if any == 0 {
            return;
        }
        match (op, inode) {
            (Op::Write(write), Some(inode)) => {
                let end = write.offset + write.length as u64;
                if self.reserve(inode, write.offset..end, None).is_err() {
                    return;
                }
                let origin = self.origin_of(order);
                let sectors = (write.length / SECTOR_SIZE) as u64;
                let partly = rng.below(sectors) as usize * SECTOR_SIZE;
                let length = if any == 1 { partly } else { write.length };
                let file = self.files.get_mut(&inode).expect("an open file stands");
                file.write(write.offset, &write.bytes(), length, origin);
            }
            (Op::Allocate { length, keeps_size, .. }, Some(inode)) => {
                drop(self.allocate_now(inode, length, keeps_size, None));
            }
            (Op::Open { name, options: FileOptions::CreateNew }, _) => {
                drop(self.create_now(&name));
            }
            (Op::Rename { from, to }, _) => drop(self.rename_now(&from, &to, None)),
            (Op::Remove { name }, _) => drop(self.remove_now(&name, None)),
            (Op::SyncFolder { folder }, _) => {
                drop(self.sync_folder_now(&folder, done_before, None));
            }
            // Without a completion a flush promises nothing.
            _ => {}
        }
        self.done += 1;
    }

    /// Resolves an operation in flight at a power loss, which may or may not reach the device.
    pub(super) fn end_at_power_loss(&mut self, operation: InFlight, rng: &mut Rng) {
        match (&operation.op, operation.inode) {
            (Op::Write(write), Some(inode)) => {
                let end = write.offset + write.length as u64;
                if self.reserve(inode, write.offset..end, None).is_ok() {
                    let file = self.files.get_mut(&inode).expect("an open file stands");
                    file.in_flight(write.offset, &write.bytes(), operation.order);
                }
            }
            _ => self.resolve_after_kill(operation, rng),
        }
    }
}

impl Disk for SimDisk {
    fn read(&mut self, token: Token, file: FileId, offset: u64, buffer: BlockBuf, length: usize) {
        assert_aligned(offset, length);
        assert!(length <= buffer.capacity(), "a read fits its buffer");
        self.ask(token, Op::Read { file, offset, buffer: Some(buffer), length });
    }

    fn write(
        &mut self,
        token: Token,
        file: FileId,
        offset: u64,
        parts: Vec<WritePart>,
        sync: Sync,
    ) {
        assert!(parts.len() <= SimDisk::WRITE_PARTS_MAX, "a write has a bounded number of parts");
        for part in &parts {
            assert_aligned(0, part.bytes().len());
            let address = part.bytes().as_ptr() as usize;
            assert!(address.is_multiple_of(BLOCK_SIZE), "the memory is not block-aligned");
        }
        let length = parts.iter().map(|part| part.bytes().len()).sum();
        assert_aligned(offset, length);
        let slices: Vec<&[u8]> = parts.iter().map(WritePart::bytes).collect();
        let checksum = Checksum::of_parts(&slices);
        let write = Write { file, offset, parts, length, sync, checksum };
        self.ask(token, Op::Write(write));
    }

    fn allocate(&mut self, token: Token, file: FileId, length: u64) {
        self.ask(token, Op::Allocate { file, length, keeps_size: false });
    }

    fn allocate_ahead(&mut self, token: Token, file: FileId, length: u64) {
        self.ask(token, Op::Allocate { file, length, keeps_size: true });
    }

    fn flush(&mut self, token: Token, file: FileId) {
        self.ask(token, Op::Flush { file });
    }

    fn open_async(&mut self, token: Token, name: &str, options: FileOptions) {
        self.ask(token, Op::Open { name: name.to_owned(), options });
    }

    fn rename_async(&mut self, token: Token, from: &str, to: &str) {
        self.ask(token, Op::Rename { from: from.to_owned(), to: to.to_owned() });
    }

    fn remove_async(&mut self, token: Token, name: &str) {
        self.ask(token, Op::Remove { name: name.to_owned() });
    }

    fn free_bytes(&self) -> io::Result<u64> {
        Ok(self.options.capacity_bytes.saturating_sub(self.used_bytes()))
    }

    fn sync_folder_async(&mut self, token: Token, folder: &str) {
        self.ask(token, Op::SyncFolder { folder: folder.to_owned() });
    }
}
