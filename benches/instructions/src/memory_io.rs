//! A disk and a network in memory. Like the ring, they only queue reads, writes and sends during a
//! turn. The bytes are moved afterwards, so that the kernel's work is not counted as the server's.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Result};
use std::net::SocketAddr;
use std::rc::Rc;

use loggos_base::{BlockBuf, GroupId, Instant};
use loggos_io::{
    Clock, ConnId, Disk, DiskError, DiskEvent, Event, FileId, FileOptions, Io, LookupId, Net,
    SendPart, Storage, Sync, Token, Wait, WritePart,
};

/// The size of a receive buffer of the real backends.
const CHUNK_BYTES: usize = 32 * 1024;

pub(crate) type Chunk = Rc<[u8]>;

/// The files, connections and clock of one node.
#[derive(Default)]
pub(crate) struct MemoryIo {
    pub(crate) now: Instant,
    pub(crate) inbox: Vec<Event<Chunk>>,
    pub(crate) dials: Vec<(ConnId, SocketAddr)>,
    pub(crate) sends: Vec<(ConnId, Vec<SendPart>)>,
    /// The number of queued reads that have been carried out.
    pub(crate) disk_reads: u64,
    reads: Vec<(Token, FileId, u64, BlockBuf, usize)>,
    writes: Vec<(Token, FileId, u64, Vec<WritePart>)>,
    /// Received chunks are freed here, and not in the server's turn.
    chunks: Vec<Chunk>,
    names: BTreeMap<String, FileId>,
    files: Vec<Vec<u8>>,
    last_conn: u64,
}

impl MemoryIo {
    pub(crate) fn new_conn(&mut self) -> ConnId {
        self.last_conn += 1;
        ConnId(self.last_conn)
    }

    /// Hands these bytes to the next turn.
    pub(crate) fn deliver(&mut self, conn: ConnId, bytes: &[u8]) {
        for chunk in bytes.chunks(CHUNK_BYTES).map(Chunk::from) {
            self.chunks.push(chunk.clone());
            self.inbox.push(Event::Received { conn, chunk });
        }
    }

    /// Carries out the writes and reads of the last turn.
    pub(crate) fn finish_turn(&mut self) {
        self.chunks.clear();
        for (token, file, offset, parts) in self.writes.split_off(0) {
            let bytes = Vec::from_iter(parts.iter().map(WritePart::bytes)).concat();
            self.store(file, offset, &bytes);
            self.complete(token, Ok(bytes.len() as u32), None);
        }
        for (token, file, offset, mut buffer, size) in self.reads.split_off(0) {
            let result = self.read_at(file, offset, &mut buffer, size);
            self.complete(token, result.map(|size| size as u32), Some(buffer));
            self.disk_reads += 1;
        }
    }

    fn store(&mut self, file: FileId, offset: u64, bytes: &[u8]) {
        let (content, end) = (&mut self.files[file.0 as usize], offset as usize + bytes.len());
        content.resize(content.len().max(end), 0);
        content[offset as usize..end].copy_from_slice(bytes);
    }

    fn complete(&mut self, token: Token, result: Result<u32>, buffer: Option<BlockBuf>) {
        let result = result.map_err(|source| DiskError { what: "in memory".to_owned(), source });
        self.inbox.push(Event::Disk(DiskEvent { token, result, buffer }));
    }
}

impl Storage for MemoryIo {
    fn open(&mut self, name: &str, options: FileOptions) -> Result<FileId> {
        if options == FileOptions::CreateNew {
            if self.names.contains_key(name) {
                return Err(ErrorKind::AlreadyExists.into());
            }
            self.names.insert(name.to_owned(), FileId(self.files.len() as u32));
            self.files.push(Vec::new());
        }
        Ok(*self.names.get(name).ok_or(ErrorKind::NotFound)?)
    }

    fn close(&mut self, _: FileId) {}

    fn len(&mut self, file: FileId) -> Result<u64> {
        Ok(self.files[file.0 as usize].len() as u64)
    }

    fn read_at(&mut self, file: FileId, at: u64, to: &mut BlockBuf, size: usize) -> Result<usize> {
        let rest = self.files[file.0 as usize].get(at as usize..).unwrap_or_default();
        let size = size.min(rest.len());
        to[..size].copy_from_slice(&rest[..size]);
        Ok(size)
    }

    fn write_at(&mut self, file: FileId, at: u64, from: &BlockBuf, size: usize) -> Result<()> {
        self.store(file, at, &from[..size]);
        Ok(())
    }

    fn sync(&mut self, _: FileId) -> Result<()> {
        Ok(())
    }

    fn list(&mut self, folder: &str) -> Result<Vec<String>> {
        let prefix = format!("{folder}/");
        let names = self.names.keys().filter_map(|name| name.strip_prefix(&prefix));
        Ok(names.map(str::to_owned).collect())
    }

    fn create_folder(&mut self, _: &str) -> Result<()> {
        Ok(())
    }

    fn sync_folder(&mut self, _: &str) -> Result<()> {
        Ok(())
    }

    fn remove(&mut self, name: &str) -> Result<()> {
        self.names.remove(name).ok_or(ErrorKind::NotFound)?;
        Ok(())
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<()> {
        let file = self.names.remove(from).ok_or(ErrorKind::NotFound)?;
        self.names.insert(to.to_owned(), file);
        Ok(())
    }
}

impl Disk for MemoryIo {
    fn read(&mut self, token: Token, file: FileId, at: u64, buffer: BlockBuf, size: usize) {
        self.reads.push((token, file, at, buffer, size));
    }

    fn write(&mut self, token: Token, file: FileId, at: u64, parts: Vec<WritePart>, _: Sync) {
        self.writes.push((token, file, at, parts));
    }

    fn allocate(&mut self, token: Token, file: FileId, length: u64) {
        self.writes.push((token, file, length, Vec::new()));
    }

    fn flush(&mut self, token: Token, _: FileId) {
        self.complete(token, Ok(0), None);
    }

    fn open_async(&mut self, token: Token, name: &str, options: FileOptions) {
        let result = self.open(name, options);
        self.complete(token, result.map(|file| file.0), None);
    }

    fn rename_async(&mut self, token: Token, from: &str, to: &str) {
        let result = self.rename(from, to);
        self.complete(token, result.map(|()| 0), None);
    }

    fn remove_async(&mut self, token: Token, name: &str) {
        let result = self.remove(name);
        self.complete(token, result.map(|()| 0), None);
    }

    fn sync_folder_async(&mut self, token: Token, _: &str) {
        self.complete(token, Ok(0), None);
    }

    fn free_bytes(&self) -> Result<u64> {
        Ok(1 << 40)
    }
}

impl Net for MemoryIo {
    type Chunk = Chunk;

    fn listen(&mut self, address: SocketAddr) -> Result<SocketAddr> {
        Ok(address)
    }

    fn look_up(&mut self, _: &str) -> LookupId {
        unreachable!("the members have numeric addresses")
    }

    fn connect(&mut self, address: SocketAddr) -> ConnId {
        let conn = self.new_conn();
        self.dials.push((conn, address));
        conn
    }

    fn send(&mut self, conn: ConnId, parts: Vec<SendPart>) {
        self.sends.push((conn, parts));
    }

    fn pause(&mut self, _: ConnId) {}

    fn resume(&mut self, _: ConnId) {}

    fn migrate(&mut self, _: ConnId, _: GroupId, _: Vec<u8>) {
        unreachable!("there is one group")
    }

    fn close(&mut self, _: ConnId) {
        unreachable!("no connection fails")
    }
}

impl Clock for MemoryIo {
    fn now(&self) -> Instant {
        self.now
    }

    fn measure(&self) -> Instant {
        self.now
    }

    fn time_of_day_ms(&self) -> u64 {
        1_700_000_000_000 + self.now.0 / 1_000_000
    }
}

impl Io for MemoryIo {
    fn turn(&mut self, _: Wait, events: &mut Vec<Event<Chunk>>) -> Result<()> {
        std::mem::swap(events, &mut self.inbox);
        Ok(())
    }
}
