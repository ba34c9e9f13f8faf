//! Replay at startup: verifies the batch of every chosen slot and passes it to the state machine,
//! in order. This rebuilds the state and the positions in the index.

use std::rc::Rc;

use loggos_base::limits::BLOCK_SIZE;
use loggos_base::sectors::entry_size;
use loggos_base::{Ballot, Batch, Checksum, Slot, SlotLayout};
use loggos_io::{FileOptions, Storage};
use tracing::info;

use super::scan::{FoundFooter, SegmentReader, read_footer};
use crate::error::{Damage, LogError};
use crate::format::headers::EntryHeader;
use crate::format::slot_layouts::{describe, fits};
use crate::format::summary_file::FOOTER_FLAG_FILE;
use crate::index::entry::IndexEntry;
use crate::index::table::{LocatedEntry, Lookup};
use crate::read::footer_cache::{FooterCache, LoadedFooter};
use crate::read::reads::open_entry;
use crate::repair::corruption_flag;
use crate::shared::Shared;

/// Applies the batch of a chosen slot, and returns where its records are.
pub(crate) type ReplayVisitor<'a> =
    dyn FnMut(Slot, Ballot, &Batch) -> Result<Rc<SlotLayout>, String> + 'a;

/// The replay that must follow the opening of a log.
pub(crate) struct StartupReplay {
    /// The chosen slots up to here are to be replayed.
    through: Slot,
    /// Whether a corruption flag exists. It is removed if the replay finds no damage.
    is_flagged: bool,
    bytes: u64,
}

impl StartupReplay {
    pub(crate) fn new(through: Slot, is_flagged: bool) -> StartupReplay {
        StartupReplay { through, is_flagged, bytes: 0 }
    }

    /// Leaves out the slots after `last`. Their entries stay unverified, so any flag stays too.
    pub(crate) fn limit(&mut self, last: Slot) {
        (self.through, self.is_flagged) = (self.through.min(last), false);
    }

    /// The bytes of the entries that were replayed.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Replays the chosen slots above the applied one, and then removes any corruption flag.
    pub(crate) fn run(
        &mut self,
        storage: &mut dyn Storage,
        shared: &mut Shared,
        footers: &mut FooterCache,
        visitor: &mut ReplayVisitor<'_>,
    ) -> Result<(), LogError> {
        let (through, reader, opened) = (self.through, None, false);
        let mut replay = Replay { storage, shared, footers, through, reader, opened, bytes: 0 };
        let result = replay.run(visitor);
        replay.close();
        result?;
        self.bytes += replay.bytes;
        if self.is_flagged {
            let folder = &shared.folder;
            corruption_flag::remove(storage, folder)?;
            self.is_flagged = false;
            info!(folder, "every entry is intact; the corruption flag is removed");
        }
        Ok(())
    }
}

/// The ballot and the value's checksum in the header of a slot's entry, if that can be read.
pub(crate) fn identify_value(
    storage: &mut dyn Storage,
    shared: &mut Shared,
    footers: &mut FooterCache,
    slot: Slot,
) -> Option<(Ballot, Checksum)> {
    let (through, reader, opened) = (slot, None, false);
    let mut replay = Replay { storage, shared, footers, through, reader, opened, bytes: 0 };
    let header = replay.read_header(slot);
    replay.close();
    header.map(|header| (header.ballot, header.value_checksum))
}

/// Hands `visit` the layout of every applied entry, from memory or from the footers. If a footer
/// cannot be read, it visits the others before it returns the error.
pub(crate) fn visit_layouts(
    storage: &mut dyn Storage,
    shared: &mut Shared,
    footers: &mut FooterCache,
    visit: &mut dyn FnMut(Slot, &SlotLayout),
) -> Result<(), LogError> {
    let mut visit_all = |entries: &[IndexEntry]| {
        for entry in entries {
            entry.layout().into_iter().for_each(|layout| visit(entry.slot, &layout));
        }
    };
    shared.index.segments().iter().for_each(|segment| visit_all(&segment.entries));
    let indexed = shared.index.segments().iter().filter(|segment| segment.is_found_by_footer());
    let indexed = Vec::from_iter(indexed.map(|segment| segment.number));
    let (through, reader, opened) = (Slot::NONE, None, false);
    let mut replay = Replay { storage, shared, footers, through, reader, opened, bytes: 0 };
    let mut result = Ok(());
    for number in indexed {
        result = result.and(replay.read_footer(number).map(|entries| visit_all(&entries)));
    }
    replay.close();
    if result.is_err() && !shared.index.summaries.is_empty() {
        // This startup may have skipped the footer. The next one must read it, to rebuild it.
        let flag = storage.open(&shared.path(FOOTER_FLAG_FILE), FileOptions::CreateNew);
        flag.into_iter().for_each(|file| storage.close(file));
    }
    result
}

struct Replay<'a> {
    storage: &'a mut dyn Storage,
    shared: &'a mut Shared,
    footers: &'a mut FooterCache,
    through: Slot,
    /// The segment that is being read: slots mostly come in the order of the log.
    reader: Option<(u64, SegmentReader)>,
    /// Whether the replay opened the current file itself, and so must close it.
    opened: bool,
    bytes: u64,
}

impl Replay<'_> {
    fn run(&mut self, visitor: &mut ReplayVisitor<'_>) -> Result<(), LogError> {
        let mut slot = self.shared.index.applied();
        while slot < self.through {
            slot = slot.next();
            self.replay_slot(slot, visitor)?;
        }
        Ok(())
    }

    fn close(&mut self) {
        if let Some((_, reader)) = self.reader.take()
            && self.opened
        {
            self.storage.close(reader.file);
        }
    }

    /// Makes this segment the one that is being read.
    fn open(&mut self, number: u64) -> Result<(), LogError> {
        if self.reader.as_ref().is_some_and(|(open, _)| *open == number) {
            return Ok(());
        }
        self.close();
        let name = self.shared.segment_path(number);
        let open = self.shared.index.segment(number).and_then(|segment| segment.file);
        let file = match open {
            Some(file) => file,
            None => {
                let opening = LogError::io(format!("opening {name}"));
                self.storage.open(&name, FileOptions::Read).map_err(opening)?
            }
        };
        self.opened = open.is_none();
        let options = &self.shared.options;
        let mut reader = SegmentReader::new(file, name, options.segment_bytes, &options.pool);
        reader.unread_is_damage = options.has_peers;
        self.reader = Some((number, reader));
        Ok(())
    }

    fn replay_slot(&mut self, slot: Slot, visitor: &mut ReplayVisitor<'_>) -> Result<(), LogError> {
        let LocatedEntry { segment, entry } = self.locate(slot)?;
        let location = self.shared.location(segment);
        let offset = u64::from(entry.offset);
        let size = entry_size(entry.value_size as usize);
        let mut buffer = self.shared.buffer(size);
        self.open(segment)?;
        let (_, reader) = self.reader.as_mut().expect("opened above");
        let bytes = match reader.at(self.storage, offset, size) {
            Err(error) if self.shared.options.has_peers => {
                let name = self.shared.segment_path(segment);
                let damage = Damage::new(&name, offset, Some(slot), error.to_string());
                return Err(LogError::Corrupt(damage));
            }
            bytes => bytes?,
        };
        let read = bytes.len();
        buffer[..read].copy_from_slice(bytes);
        let corrupt = |why| LogError::Corrupt(Damage::new(&reader.name, offset, Some(slot), why));
        let batch = open_entry(buffer, read, &location, &entry).map_err(corrupt)?;
        self.bytes += size as u64;
        let refused = |why| LogError::Refused { slot, why };
        let layout = visitor(slot, entry.ballot, &batch).map_err(refused)?;
        if let Some(recorded) = entry.layout() {
            if recorded != layout {
                let (replayed, recorded) = (describe(&layout), describe(&recorded));
                let why = format!("the replay gave {replayed}; the index footer says {recorded}");
                return Err(corrupt(why));
            }
            self.shared.index.set_applied(slot);
        } else {
            fits(&layout, entry.layout_bytes_max).map_err(refused)?;
            self.shared.index.set_layout(slot, layout);
        }
        Ok(())
    }

    fn read_header(&mut self, slot: Slot) -> Option<EntryHeader> {
        let LocatedEntry { segment, entry } = self.locate(slot).ok()?;
        let (location, offset) = (self.shared.location(segment), u64::from(entry.offset));
        self.open(segment).ok()?;
        let block = self.reader.as_mut()?.1.at(self.storage, offset, BLOCK_SIZE).ok()?;
        let (header, _) =
            EntryHeader::decode(block).ok().or_else(|| EntryHeader::decode_flipped(block))?;
        let is_listed = (header.slot, header.ballot) == (slot, entry.ballot);
        (is_listed && header.check_at(&location, offset).is_ok()).then_some(header)
    }

    fn locate(&mut self, slot: Slot) -> Result<LocatedEntry, LogError> {
        let mut upto = u64::MAX;
        loop {
            match self.shared.index.find_slot(slot, upto, u64::MAX, self.footers) {
                Lookup::Found(found) => {
                    // Keep this footer cached while the footers of later segments are loaded.
                    self.footers.mark_used(found.segment);
                    return Ok(found);
                }
                Lookup::NeedsFooter(number) => {
                    upto = number;
                    self.load_footer(number)?;
                }
                Lookup::NeedsPage(_) => unreachable!("slots are found without summary files"),
                Lookup::NotDurable | Lookup::Missing => {
                    let chosen = self.through;
                    let why =
                        format!("the slot is missing, though everything up to {chosen} is chosen");
                    let folder = &self.shared.folder;
                    return Err(LogError::Corrupt(Damage::new(folder, 0, Some(slot), why)));
                }
            }
        }
    }

    fn load_footer(&mut self, number: u64) -> Result<(), LogError> {
        let entries = self.read_footer(number)?;
        self.footers.insert(number, Rc::new(LoadedFooter::new(entries)));
        Ok(())
    }

    fn read_footer(&mut self, number: u64) -> Result<Vec<IndexEntry>, LogError> {
        let location = self.shared.location(number);
        self.open(number)?;
        let (_, reader) = self.reader.as_mut().expect("opened above");
        let why = match read_footer(reader, self.storage, &location) {
            FoundFooter::Valid(_, entries) => return Ok(entries),
            FoundFooter::None => "the index footer has vanished".to_owned(),
            FoundFooter::Damaged(why) => why,
            FoundFooter::Unread(error) => return Err(error),
        };
        Err(LogError::Corrupt(Damage::new(&reader.name, 0, None, why)))
    }
}
