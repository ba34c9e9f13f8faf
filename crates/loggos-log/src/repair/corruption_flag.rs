//! The corruption flag: a file in the group's folder which tells the next startup that damage was
//! found while the log ran, in entries that startup had not read.
//!
//! When the scrub finds damage, the flag is written before the process exits ([`write`]). When a
//! read hits a damaged entry, it is written in the background ([`CorruptionFlagWriter`]): that read
//! fails, and the node continues to serve. If startup finds the flag ([`find`]), it reads and
//! verifies everything before the node participates. The flag is removed once such a startup has
//! found everything intact ([`remove`]). Without it a supervisor would keep restarting the node,
//! which would lead and vote with a damaged log until the scrub reached the damage again.
//!
//! The flag takes effect by existing, even if its content is damaged. A crash at any step is safe:
//! until the folder is flushed, the name may be lost, and the next scrub finds the damage as this
//! one did; from then on the flag exists. It is removed only after everything was verified, so a
//! crash before the removal is durable costs one more such startup.
//!
//! The content describes for operators what was found, and where. It also records the sequence up
//! to which everything was durable. Crash example for that: the log's last entry is acknowledged,
//! and is damaged before another entry attests it. The damage is found, and the process ends. The
//! next startup has nothing but the segments, so the entry looks like a torn tail and would be
//! truncated. The flag proves that the entry was durable.

use std::io;
use std::ops::ControlFlow;
use std::rc::Rc;

use loggos_base::BlockPool;
use loggos_base::limits::BLOCK_SIZE;
use loggos_io::{Disk, DiskEvent, FileId, FileOptions, Storage, Sync, WritePart};
use tracing::{error, warn};

use crate::error::{Damage, LogError, LogFailure};
use crate::format::block_header::{CHECKSUM_AT, CORRUPTION_FLAG_BLOCK, Owner};
use crate::format::described_file::{self, get_text, put_text};
use crate::format::headers::{get_u64, join, put_u64};
use crate::options::LogOptions;
use crate::shared::{Op, Shared};

/// The file's name within the group's folder.
pub(crate) const CORRUPTION_FLAG_FILE: &str = "damaged";
const TEXT_AT: usize = 24;
/// The offset of the durable sequence. Flags from older builds have text or zeros here, which count
/// as unknown.
const DURABLE_AT: usize = CHECKSUM_AT - 8;
/// The longest description; the rest is cut off.
const TEXT_BYTES_MAX: usize = DURABLE_AT - TEXT_AT;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CorruptionFlag {
    /// What was found, and where.
    pub what: String,
    /// The last durable sequence when the flag was written, or 0 if unknown.
    pub durable: u64,
}

fn encode(owner: &Owner, what: &str, durable: u64, block: &mut [u8]) {
    CORRUPTION_FLAG_BLOCK.encode(owner, block, |out| {
        put_text(out, TEXT_AT, DURABLE_AT, what);
        put_u64(out, DURABLE_AT, durable);
    });
}

fn decode(owner: &Owner, bytes: &[u8]) -> Result<CorruptionFlag, String> {
    let (found, bytes) = CORRUPTION_FLAG_BLOCK.decode(bytes)?;
    CORRUPTION_FLAG_BLOCK.check_owner(&found, owner)?;
    let what = get_text(bytes, TEXT_AT)?;
    let durable = if what.len() <= TEXT_BYTES_MAX { get_u64(bytes, DURABLE_AT) } else { 0 };
    Ok(CorruptionFlag { what, durable })
}

/// Writes the flag, durably, with the description `what`. Every entry up to the sequence `durable`
/// was durable. Blocks: the process is about to end.
///
/// # Errors
/// The flag may not survive, or not even exist.
pub(crate) fn write(
    storage: &mut dyn Storage,
    folder: &str,
    options: &LogOptions,
    what: &str,
    durable: u64,
) -> Result<(), LogError> {
    let name = join(folder, CORRUPTION_FLAG_FILE);
    match storage.open(&name, FileOptions::CreateNew) {
        Ok(file) => {
            let mut block = options.pool.take(BLOCK_SIZE);
            encode(&Owner::of(options), what, durable, &mut block);
            let written = storage.write_at(file, 0, &block, BLOCK_SIZE);
            let written = written.and_then(|()| storage.sync(file));
            storage.close(file);
            if let Err(error) = written {
                // A full disk, for example, may have room for the name and none for a block.
                warn!(file = %name, %error, "the corruption flag has no content");
            }
        }
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        Err(error) => return Err(LogError::io(format!("creating {name}"))(error)),
    }
    storage.sync_folder(folder).map_err(LogError::io(format!("flushing {folder}")))
}

/// Reads the corruption flag, if the folder's `names` include it.
pub(crate) fn find(
    storage: &mut dyn Storage,
    folder: &str,
    names: &[String],
    owner: &Owner,
    pool: &BlockPool,
) -> Option<CorruptionFlag> {
    let exists = names.iter().any(|name| name == CORRUPTION_FLAG_FILE);
    if !exists {
        return None;
    }
    let name = join(folder, CORRUPTION_FLAG_FILE);
    let read = described_file::read(storage, &name, pool, |block| decode(owner, block));
    let unknown = |why| CorruptionFlag { what: format!("unknown damage: {why}"), durable: 0 };
    Some(read.unwrap_or_else(unknown))
}

/// Removes the flag, durably.
pub(crate) fn remove(storage: &mut dyn Storage, folder: &str) -> Result<(), LogError> {
    described_file::remove(storage, folder, CORRUPTION_FLAG_FILE)
}

// ---- in the background --------------------------------------------------------------------------

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FlagStage {
    Open,
    Write,
    Flush,
    SyncFolder,
}

struct FlagWrite {
    stage: FlagStage,
    file: Option<FileId>,
    what: String,
}

/// Writes the flag once while the log runs.
#[derive(Default)]
pub(crate) struct CorruptionFlagWriter {
    current: Option<FlagWrite>,
    is_written: bool,
}

impl CorruptionFlagWriter {
    /// Starts writing the flag after a read has found damage, so that the next startup verifies
    /// everything.
    pub(crate) fn start<D: Disk>(&mut self, damage: &Damage, shared: &mut Shared, disk: &mut D) {
        if self.is_written || self.current.is_some() {
            return;
        }
        let folder = &shared.folder;
        error!(folder, %damage, "a read has found damage; the next start will verify everything");
        let (stage, file, what) = (FlagStage::Open, None, damage.to_string());
        self.current = Some(FlagWrite { stage, file, what });
        self.start_step(shared, disk);
    }

    fn start_step<D: Disk>(&mut self, shared: &mut Shared, disk: &mut D) {
        let current = self.current.as_ref().expect("a step belongs to a write");
        let token = shared.start(Op::CorruptionFlag);
        let file = current.file.unwrap_or(FileId(u32::MAX));
        match current.stage {
            FlagStage::Open => {
                disk.open_async(token, &shared.path(CORRUPTION_FLAG_FILE), FileOptions::CreateNew);
            }
            FlagStage::Write => {
                let mut block = shared.buffer(BLOCK_SIZE);
                encode(&Owner::of(&shared.options), &current.what, shared.durable, &mut block);
                let parts = vec![WritePart::Buffer(Rc::new(block), BLOCK_SIZE)];
                disk.write(token, file, 0, parts, Sync::Cached);
            }
            FlagStage::Flush => disk.flush(token, file),
            FlagStage::SyncFolder => disk.sync_folder_async(token, &shared.folder),
        }
    }

    /// Handles the completion of a step and starts the next one.
    ///
    /// # Errors
    /// The step has failed for a reason other than a lack of disk space or file descriptors.
    pub(crate) fn on_step<D: Disk>(
        &mut self,
        event: DiskEvent,
        shared: &mut Shared,
        disk: &mut D,
    ) -> Result<(), LogFailure> {
        let doing = format!("writing {}", shared.path(CORRUPTION_FLAG_FILE));
        let current = self.current.as_mut().expect("a step belongs to a write");
        let stage = current.stage;
        // Either continue with the next stage, or finish and record whether the flag exists.
        let next = match (stage, event.result) {
            (FlagStage::Open, Ok(file)) => {
                current.file = Some(FileId(file));
                ControlFlow::Continue(FlagStage::Write)
            }
            // An existing flag is enough, once its directory entry is durable.
            (FlagStage::Open, Err(error))
                if error.source.kind() == io::ErrorKind::AlreadyExists =>
            {
                ControlFlow::Continue(FlagStage::SyncFolder)
            }
            // Even an empty file works as the flag.
            (FlagStage::Write, Err(error)) if error.is_full() => {
                warn!(%error, "the corruption flag has no content");
                ControlFlow::Continue(FlagStage::Flush)
            }
            (FlagStage::Open | FlagStage::SyncFolder, Err(error))
                if error.is_out_of_files() || (error.is_full() && stage == FlagStage::Open) =>
            {
                error!(
                    %error,
                    "cannot write the corruption flag; the next read that meets damage retries it"
                );
                ControlFlow::Break(false)
            }
            (_, Err(error)) => return Err(LogFailure::failed(&doing, &error)),
            (FlagStage::Write, Ok(_)) => ControlFlow::Continue(FlagStage::Flush),
            (FlagStage::Flush, Ok(_)) => ControlFlow::Continue(FlagStage::SyncFolder),
            (FlagStage::SyncFolder, Ok(_)) => ControlFlow::Break(true),
        };
        match next {
            ControlFlow::Continue(stage) => {
                current.stage = stage;
                self.start_step(shared, disk);
            }
            ControlFlow::Break(is_written) => {
                if let Some(file) = current.file {
                    disk.close(file);
                }
                (self.current, self.is_written) = (None, is_written);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::{GroupId, IncarnationTag, NodeId};

    use super::*;
    use crate::format::headers::{get_u32, put_u32};

    const OWNER: Owner =
        Owner { incarnation: IncarnationTag(9), group: GroupId(1), node: NodeId(2) };

    #[test]
    fn corruption_flag_round_trip() {
        let mut block = vec![0xff; BLOCK_SIZE];
        encode(&OWNER, "segment-1 at offset 4096", 77, &mut block);
        let flag = |durable| CorruptionFlag { what: "segment-1 at offset 4096".into(), durable };
        assert_eq!(decode(&OWNER, &block), Ok(flag(77)));
        for byte in 0..BLOCK_SIZE {
            block[byte] ^= 0x10;
            assert!(decode(&OWNER, &block).is_err(), "byte {byte}");
            block[byte] ^= 0x10;
        }
        for cut in [0, 512, BLOCK_SIZE - 1] {
            assert!(decode(&OWNER, &block[..cut]).is_err());
        }
        assert!(decode(&Owner { node: NodeId(3), ..OWNER }, &block).is_err());
        // A flag as written by older builds, without the durable sequence.
        encode(&OWNER, "segment-1 at offset 4096", 0, &mut block);
        assert_eq!(get_u32(&block, CHECKSUM_AT), 0xa805_9332);
        assert_eq!(decode(&OWNER, &block), Ok(flag(0)));
    }

    #[test]
    fn long_text_is_cut_between_characters() {
        let mut block = vec![0; BLOCK_SIZE];
        encode(&OWNER, &"é".repeat(BLOCK_SIZE), 77, &mut block);
        let flag = decode(&OWNER, &block).expect("it is whole");
        assert_eq!((flag.what, flag.durable), ("é".repeat(TEXT_BYTES_MAX / 2), 77));
    }

    #[test]
    fn text_of_an_older_flag_proves_nothing() {
        let mut block = vec![0; BLOCK_SIZE];
        let text = "e".repeat(CHECKSUM_AT - TEXT_AT);
        CORRUPTION_FLAG_BLOCK.encode(&OWNER, &mut block, |out| {
            put_u32(out, 20, text.len() as u32);
            out[TEXT_AT..CHECKSUM_AT].copy_from_slice(text.as_bytes());
        });
        assert_eq!(decode(&OWNER, &block), Ok(CorruptionFlag { what: text, durable: 0 }));
    }
}
