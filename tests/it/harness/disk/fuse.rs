//! Mounts a test disk, and translates the kernel's requests into its operations.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use fuser::*;
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags};

use super::Shared;
use super::cache::{Attributes, Cache, Ino};

/// How many operations a disk works on at the same time.
const THREADS: usize = 8;
/// The kernel splits larger writes.
const WRITE_BYTES_MAX: u32 = 1 << 20;
const BACKGROUND_MAX: u16 = 256;
/// The kernel must not cache names: after a power cut, one may lead to another file.
const TTL: Duration = Duration::ZERO;
/// The page cache is bypassed, and concurrent writes stay concurrent.
const DIRECT: FopenFlags =
    FopenFlags::FOPEN_DIRECT_IO.union(FopenFlags::FOPEN_PARALLEL_DIRECT_WRITES);

/// Mounting is kept apart from serving, so that a disk can be detached while requests still hang.
pub(super) fn mount(at: &Path) -> io::Result<File> {
    let device = File::options().read(true).write(true).open("/dev/fuse")?;
    let options = format!(
        "fd={},rootmode={:o},user_id=0,group_id=0,allow_other",
        device.as_raw_fd(),
        libc::S_IFDIR
    );
    let options = std::ffi::CString::new(options)?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV;
    rustix::mount::mount("loggos-test-disk", at, "fuse", flags, options.as_c_str())?;
    Ok(device)
}

pub(super) fn unmount(at: &Path) -> io::Result<()> {
    Ok(rustix::mount::unmount(at, UnmountFlags::DETACH)?)
}

/// Serves the mount in the background until it is unmounted.
pub(super) fn serve(shared: Arc<Shared>, device: File) -> io::Result<()> {
    let mut config = Config::default();
    config.n_threads = Some(THREADS);
    let session = Session::from_fd(Driver(shared), device.into(), SessionACL::All, config)?;
    std::thread::spawn(move || session.run());
    Ok(())
}

/// Sends the error, or evaluates `$success` with the value.
macro_rules! respond {
    ($reply:ident, $result:expr, |$value:pat_param| $success:expr) => {
        match $result {
            Ok($value) => $success,
            Err(errno) => $reply.error(fuser::Errno::from_i32(Errno::raw_os_error(errno))),
        }
    };
}

fn finish(reply: ReplyEmpty, result: Result<(), Errno>) {
    respond!(reply, result, |()| reply.ok());
}

fn text(name: &OsStr) -> &str {
    name.to_str().expect("the tests use names in UTF-8")
}

fn file_attributes(Attributes { ino, is_folder, length }: Attributes) -> FileAttr {
    let (kind, perm, nlink) =
        if is_folder { (FileType::Directory, 0o750, 2) } else { (FileType::RegularFile, 0o640, 1) };
    FileAttr {
        ino: INodeNo(ino),
        size: length,
        blocks: length.div_ceil(512),
        atime: UNIX_EPOCH,
        mtime: UNIX_EPOCH,
        ctime: UNIX_EPOCH,
        crtime: UNIX_EPOCH,
        kind,
        perm,
        nlink,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: 4096,
        flags: 0,
    }
}

struct Driver(Arc<Shared>);

impl Driver {
    /// Operations on names and sizes take no time, but fail while the power is off.
    fn cache<T>(&self, act: impl FnOnce(&mut Cache) -> Result<T, Errno>) -> Result<T, Errno> {
        act(&mut self.0.powered()?.cache)
    }

    /// Returns the attributes of the file that `act` finds or creates.
    fn file(&self, act: impl FnOnce(&mut Cache) -> Result<Ino, Errno>) -> Result<FileAttr, Errno> {
        self.cache(|cache| act(cache).and_then(|ino| cache.attributes(ino))).map(file_attributes)
    }
}

impl Filesystem for Driver {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let concurrency = InitFlags::FUSE_ASYNC_DIO | InitFlags::FUSE_PARALLEL_DIROPS;
        config.add_capabilities(concurrency).expect("Linux 6.1 has both");
        config.set_max_write(WRITE_BYTES_MAX).expect("the size is valid");
        config.set_max_background(BACKGROUND_MAX).expect("it is above zero");
        config.set_congestion_threshold(BACKGROUND_MAX).expect("it is above zero");
        Ok(())
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let found = self.file(|cache| cache.look_up(parent.0, text(name)));
        respond!(reply, found, |file| reply.entry(&TTL, &file, Generation(0)));
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        respond!(reply, self.file(|_| Ok(ino.0)), |file| reply.attr(&TTL, &file));
    }

    fn setattr(
        &self,
        _: &Request,
        INodeNo(ino): INodeNo,
        SetAttr { size, .. }: SetAttr,
        _: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let resized =
            self.file(|cache| size.map_or(Ok(()), |size| cache.resize(ino, size)).map(|()| ino));
        respond!(reply, resized, |file| reply.attr(&TTL, &file));
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let created = self.file(|cache| cache.make_folder(parent.0, text(name)));
        respond!(reply, created, |file| reply.entry(&TTL, &file, Generation(0)));
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        finish(reply, self.cache(|cache| cache.remove(parent.0, text(name))));
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.unlink(request, parent, name, reply);
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        from: &OsStr,
        new_parent: INodeNo,
        to: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let renamed = self.cache(|cache| {
            if !flags.is_empty() {
                Err(Errno::NOSYS)
            } else if new_parent != parent {
                // A node never does this, and two folders would have to change at once.
                Err(Errno::XDEV)
            } else {
                cache.rename(parent.0, text(from), text(to))
            }
        });
        finish(reply, renamed);
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        _: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let created = self.file(|cache| {
            let ino = cache.create(parent.0, text(name))?;
            cache.open(ino).map(|()| ino)
        });
        respond!(reply, created, |file| reply.created(
            &TTL,
            &file,
            Generation(0),
            FileHandle(0),
            DIRECT
        ));
    }

    /// For `O_TRUNC`, the kernel sends a separate request to set the size.
    fn open(&self, _: &Request, ino: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        respond!(reply, self.cache(|cache| cache.open(ino.0)), |()| reply
            .opened(FileHandle(0), DIRECT));
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        respond!(reply, self.0.read(ino.0, offset, size as usize), |bytes| reply.data(&bytes));
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        bytes: &[u8],
        _: WriteFlags,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let written =
            self.0.write(ino.0, offset, bytes, flags.0 & (libc::O_DSYNC | libc::O_SYNC) != 0);
        respond!(reply, written, |()| reply.written(bytes.len() as u32));
    }

    fn fallocate(
        &self,
        _: &Request,
        INodeNo(ino): INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        // Holes read as zeros, so it is enough to extend the file.
        let extended = self.cache(|cache| match mode.bits() {
            0 => cache.resize(ino, (offset + length).max(cache.attributes(ino)?.length)),
            _ => Err(Errno::OPNOTSUPP),
        });
        finish(reply, extended);
    }

    fn fsync(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        finish(reply, self.0.sync(ino.0));
    }

    fn fsyncdir(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        finish(reply, self.0.sync(ino.0));
    }

    /// This only reports that a descriptor was closed, and makes nothing durable.
    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        finish(reply, self.0.powered().map(drop));
    }

    fn release(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        finish(reply, self.0.lock().cache.close(ino.0));
    }

    fn opendir(&self, _: &Request, ino: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let opened = self.0.powered().and_then(|mut state| {
            let (handle, listing) = (state.next_handle, state.cache.list(ino.0)?);
            state.next_handle += 1;
            state.listings.insert(handle, listing);
            Ok(FileHandle(handle))
        });
        respond!(reply, opened, |handle| reply.opened(handle, FopenFlags::empty()));
    }

    fn readdir(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let listed = self.0.powered().and_then(|state| {
            let listing = state.listings.get(&handle.0).ok_or(Errno::BADF)?;
            for (next, (name, ino)) in (1..).zip(listing).skip(offset as usize) {
                let kind = state
                    .cache
                    .attributes(*ino)
                    .map_or(FileType::RegularFile, |found| file_attributes(found).kind);
                if reply.add(INodeNo(*ino), next, kind, name) {
                    break;
                }
            }
            Ok(())
        });
        respond!(reply, listed, |()| reply.ok());
    }

    fn releasedir(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        reply: ReplyEmpty,
    ) {
        self.0.lock().listings.remove(&handle.0);
        reply.ok();
    }

    /// The disk always has plenty of room.
    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        let (blocks, files) = (1 << 24, 1 << 20);
        respond!(reply, self.0.powered(), |_| {
            reply.statfs(blocks, blocks, blocks, files, files, 4096, 255, 4096)
        });
    }
}
