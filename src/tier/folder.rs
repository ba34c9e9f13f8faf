//! A tier in a directory that all nodes share. Every build has it.
//!
//! Guarantee: a write returns only once the file and its name are flushed, because the local
//! records are dropped next.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use loggos_tier::{Pending, PutMode, Store};
use rustix::fs::{Advice, fadvise};

/// A network file system may hang for ever.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Folder(pub PathBuf);

impl Folder {
    fn blocking<T: Send + 'static>(
        &self,
        name: &str,
        call: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Pending<'static, io::Result<T>> {
        let path = self.0.join(name);
        Box::pin(async move {
            tokio::time::timeout(TIMEOUT, tokio::task::spawn_blocking(move || call(&path)))
                .await??
        })
    }
}

impl Store for Folder {
    fn put(&self, name: &str, bytes: Bytes, mode: PutMode) -> Pending<'_, io::Result<()>> {
        self.blocking(name, move |path| write(path, &bytes, mode))
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> Pending<'_, io::Result<Bytes>> {
        self.blocking(name, move |path| {
            let Some(Range { start, end }) = range else { return Ok(fs::read(path)?.into()) };
            let (mut file, mut bytes) =
                (File::open(path)?, Vec::with_capacity((end - start) as usize));
            file.seek(SeekFrom::Start(start))?;
            file.take(end - start).read_to_end(&mut bytes)?;
            Ok(bytes.into())
        })
    }

    fn list(&self, folder: &str) -> Pending<'_, io::Result<Vec<String>>> {
        self.blocking(folder, |path| match fs::read_dir(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            files => files?.map(|file| Ok(file?.file_name().to_string_lossy().into())).collect(),
        })
    }

    fn delete(&self, name: &str) -> Pending<'_, io::Result<()>> {
        self.blocking(name, |path| fs::remove_file(path))
    }
}

fn write(path: &Path, bytes: &[u8], mode: PutMode) -> io::Result<()> {
    let folder = path.parent().expect("an object is in the tier's directory");
    // Only one level, so that a mistyped path or a missing mount is an error.
    if let Err(error) = fs::create_dir(folder)
        && !folder.is_dir()
    {
        return Err(error);
    }
    if mode == PutMode::Unique {
        // Under its own name, a file that a crash leaves behind is collected like any orphan.
        fill(&File::create_new(path)?, bytes)?;
    } else {
        let readable = Permissions::from_mode(0o666);
        let temporary = tempfile::Builder::new().permissions(readable).tempfile_in(folder)?;
        fill(temporary.as_file(), bytes)?;
        match mode {
            PutMode::Replace => temporary.persist(path)?,
            _ => temporary.persist_noclobber(path)?,
        };
    }
    // Another write may have created the folder, and not yet flushed its name.
    folder.ancestors().take(2).try_for_each(|folder| File::open(folder)?.sync_all())
}

fn fill(mut file: &File, bytes: &[u8]) -> io::Result<()> {
    file.write_all(bytes)?;
    file.sync_all()?;
    // So that it is read back from the disk.
    Ok(fadvise(file, 0, None, Advice::DontNeed)?)
}
