//! The text files of a data directory. Each is stored twice, so that damage to one copy loses
//! nothing.
//!
//! [`super::DataDir`] reads and writes them. Each is human-readable TOML, padded with newlines to
//! whole blocks. Its first line is a comment with the checksum of everything after that line, so
//! that a flipped bit or an edit is noticed.
//!
//! The second copy is written first, and is durable before the file itself is begun. An existing
//! file therefore has a complete copy unless the disk lost it, and a crash between the two writes
//! leaves one complete copy. Startup creates the copies in directories that lack them.

use loggos_base::limits::block_align;
use loggos_base::memory::BUFFER_BYTES_MAX;
use loggos_base::{BlockPool, Checksum};
use loggos_io::{FileOptions, Storage};
use serde::Serialize;

use super::{IdentityError, io_error};

/// The size limit of a text file.
const TEXT_BYTES_MAX: usize = 128 * 1024;
/// The prefix of the first line, which holds the checksum.
const CHECKSUM_PREFIX: &str = "# checksum ";

const _: () = assert!(TEXT_BYTES_MAX <= BUFFER_BYTES_MAX);

/// A text file that is stored in two copies.
pub(super) struct TextFile {
    /// The file itself and its copy.
    pub names: [&'static str; 2],
    /// The error when neither is intact.
    pub damaged: fn(String) -> IdentityError,
}

/// A copy that is damaged, missing or different from the intact one. The next startup rewrites it.
#[derive(Debug)]
pub(crate) struct BadCopy {
    /// The file in the data directory.
    pub name: &'static str,
    /// [`IdentityError::Io`] when it could not be read.
    pub why: IdentityError,
    /// The text of the intact copy.
    text: String,
}

impl BadCopy {
    /// Describes the problem without naming the file.
    pub(crate) fn reason(&self) -> String {
        reason(&self.why)
    }

    /// Durably rewrites this copy from the intact one.
    pub(super) fn rewrite(&self, storage: &mut dyn Storage) -> Result<(), IdentityError> {
        write_text(storage, self.name, &self.text)
    }
}

fn reason(error: &IdentityError) -> String {
    match error {
        IdentityError::Damaged(why)
        | IdentityError::FoundingDamaged(why)
        | IdentityError::MapDamaged(why) => why.clone(),
        other => other.to_string(),
    }
}

/// Whether trying the other copy is pointless: another version wrote the directory, or resources
/// have run out.
fn is_final(error: &IdentityError) -> bool {
    let is_version =
        matches!(error, IdentityError::OlderVersion { .. } | IdentityError::OtherVersion { .. });
    is_version || error.is_shortage()
}

impl TextFile {
    /// Parses the first intact copy, and reports the other one if it is bad. `names` is the
    /// directory listing. Returns `None` if neither copy exists.
    ///
    /// # Errors
    /// Neither is intact, or the directory is not for this version.
    pub(super) fn read<T>(
        &self,
        storage: &mut dyn Storage,
        names: &[String],
        parse: impl Fn(&str) -> Result<T, IdentityError>,
    ) -> Result<Option<(T, Option<BadCopy>)>, IdentityError> {
        let exists = |name: &str| names.iter().any(|found| found == name);
        let [file, copy] = self.names;
        if !exists(file) && !exists(copy) {
            return Ok(None);
        }
        let mut read = |name: &str| -> Result<(T, String), IdentityError> {
            if !exists(name) {
                return Err((self.damaged)("it is missing".to_owned()));
            }
            let not_text = || (self.damaged)("it is not text".to_owned());
            let text = read_text(storage, name)?.ok_or_else(not_text)?;
            Ok((parse(&text)?, text))
        };
        let first = match read(file) {
            Err(error) if is_final(&error) => return Err(error),
            first => first,
        };
        let (value, bad) = match (first, read(copy)) {
            (Ok((value, text)), Ok((_, same))) if same == text => return Ok(Some((value, None))),
            (Ok((value, text)), second) => {
                let differs = || (self.damaged)(format!("it differs from {file}"));
                let why = second.err().unwrap_or_else(differs);
                (value, BadCopy { name: copy, why, text })
            }
            (Err(why), Ok((value, text))) => (value, BadCopy { name: file, why, text }),
            (Err(first), Err(second)) => return Err(self.both(first, second)),
        };
        Ok(Some((value, Some(bad))))
    }

    /// The error to report when neither copy is intact.
    fn both(&self, first: IdentityError, second: IdentityError) -> IdentityError {
        // Prefer an I/O error: an unreadable copy may be intact, and readable at the next startup.
        if matches!(first, IdentityError::Io { .. }) {
            return first;
        }
        if is_final(&second) || matches!(second, IdentityError::Io { .. }) {
            return second;
        }
        let (first, copy, second) = (reason(&first), self.names[1], reason(&second));
        (self.damaged)(format!("{first}; and so is {copy}: {second}"))
    }

    /// Writes both copies. Each is durable when the next step begins.
    ///
    /// # Errors
    /// The text may not be durable in either copy.
    pub(super) fn write(
        &self,
        storage: &mut dyn Storage,
        document: &impl Serialize,
    ) -> Result<(), IdentityError> {
        let body = toml::to_string(document)
            .map_err(|error| IdentityError::Request(format!("it cannot be encoded: {error}")))?;
        let text = with_checksum(&body);
        if text.len() > TEXT_BYTES_MAX {
            return Err(IdentityError::Request("the names and addresses are too long".to_owned()));
        }
        let [file, copy] = self.names;
        write_text(storage, copy, &text)?;
        write_text(storage, file, &text)
    }
}

pub(super) fn with_checksum(body: &str) -> String {
    format!("{CHECKSUM_PREFIX}{}\n{body}", Checksum::of(body.as_bytes()))
}

/// Verifies the text after the line with the checksum, and returns it.
pub(super) fn verified(text: &str) -> Result<String, String> {
    let (first, rest) = text.split_once('\n').unwrap_or((text, ""));
    let Some(stated) = first.strip_prefix(CHECKSUM_PREFIX) else {
        return Err("its first line is not a checksum".to_owned());
    };
    // The padding is newlines; the document itself ends in exactly one.
    let body = format!("{}\n", rest.trim_end_matches('\n'));
    if Checksum::of(body.as_bytes()).to_string() == stated {
        Ok(body)
    } else {
        Err("its checksum does not match".to_owned())
    }
}

/// The file's text, if it is UTF-8.
fn read_text(storage: &mut dyn Storage, name: &str) -> Result<Option<String>, IdentityError> {
    let file = storage.open(name, FileOptions::Read).map_err(io_error(name))?;
    let mut buffer = BlockPool::new(0).take(TEXT_BYTES_MAX);
    let size = storage.read_at(file, 0, &mut buffer, TEXT_BYTES_MAX);
    storage.close(file);
    let size = size.map_err(io_error(name))?;
    Ok(String::from_utf8(buffer[..size].to_vec()).ok())
}

/// Writes a text under a temporary name, and renames it when it is durable.
fn write_text(storage: &mut dyn Storage, name: &str, text: &str) -> Result<(), IdentityError> {
    let temporary = format!("{name}.new");
    // A crash or a full disk may have left a temporary file behind.
    let names = storage.list("").map_err(io_error("listing the directory"))?;
    if names.contains(&temporary) {
        storage.remove(&temporary).map_err(io_error(&temporary))?;
    }
    let length = block_align(text.len());
    let mut buffer = BlockPool::new(0).take(length);
    buffer[..length].fill(b'\n');
    buffer[..text.len()].copy_from_slice(text.as_bytes());
    let file = storage.open(&temporary, FileOptions::CreateNew).map_err(io_error(&temporary))?;
    let written = storage.write_at(file, 0, &buffer, length);
    let written = written.and_then(|()| storage.sync(file));
    storage.close(file);
    written.map_err(io_error(&temporary))?;
    storage.rename(&temporary, name).map_err(io_error(name))?;
    storage.sync_folder("").map_err(io_error("syncing the directory"))
}
