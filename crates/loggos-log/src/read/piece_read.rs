//! Reads the pieces that a record index names, without the rest of their entries. Owned by
//! [`super::reads::Reader`].
//!
//! Guarantee: every returned byte matches a checksum that was taken from a verified entry.

use std::ops::Range;

use loggos_base::limits::{BLOCK_SIZE, block_align};
use loggos_base::{Checksum, Span};
use loggos_io::tier::RecordBlock;
use loggos_io::{Disk, DiskEvent};

use crate::format::record_index::{Piece, Pieces};
use crate::shared::{Op, Shared};
use crate::types::ReadHandle;

pub(crate) struct PieceRead {
    pub segment: u64,
    last_header: Checksum,
    pieces: Pieces,
    data: Vec<u8>,
    in_flight: usize,
    has_failed: bool,
}

/// Where a piece is within the blocks that hold it.
fn within_blocks(piece: &Piece) -> Range<usize> {
    let start = piece.offset as usize % BLOCK_SIZE;
    start..start + piece.arrival.bytes as usize
}

impl PieceRead {
    /// Reads every piece from the segment, which is open.
    pub(crate) fn start<D: Disk>(
        handle: ReadHandle,
        (segment, pieces): (u64, Pieces),
        shared: &mut Shared,
        disk: &mut D,
    ) -> PieceRead {
        let source = shared.index.segment(segment).expect("the index names it");
        let (file, last_header) = (source.file.expect("it is open"), source.last);
        for (at, piece) in (0..).zip(&pieces.list) {
            let Range { start, end } = within_blocks(piece);
            let (offset, size) = (u64::from(piece.offset) - start as u64, block_align(end));
            let token = shared.start(Op::ReadPiece(handle, at));
            disk.read(token, file, offset, shared.buffer(size), size);
        }
        let (data, in_flight) = (vec![0; pieces.bytes()], pieces.list.len());
        PieceRead { segment, last_header, pieces, data, in_flight, has_failed: false }
    }

    /// Handles the completion for one piece. Returns whether it was the last.
    pub(crate) fn on_completion(&mut self, at: u8, event: &DiskEvent) -> bool {
        let (earlier, piece) = (&self.pieces.list[..at.into()], &self.pieces.list[usize::from(at)]);
        let read = event.buffer.as_ref().zip(event.result.as_ref().ok());
        let bytes =
            read.and_then(|(buffer, done)| buffer[..*done as usize].get(within_blocks(piece)));
        match bytes.filter(|bytes| self.last_header.then(bytes) == piece.checksum) {
            Some(bytes) => {
                let start: usize = earlier.iter().map(|piece| piece.arrival.bytes as usize).sum();
                self.data[start..][..bytes.len()].copy_from_slice(bytes);
            }
            None => self.has_failed = true,
        }
        self.in_flight -= 1;
        self.in_flight == 0
    }

    /// The records, unless a piece is damaged or unreadable.
    pub(crate) fn finish(self) -> Option<RecordBlock> {
        let Pieces { span: Span { log, first, .. }, list } = self.pieces;
        let arrivals = list.iter().map(|piece| piece.arrival).collect();
        (!self.has_failed).then(|| RecordBlock { log, first, arrivals, data: self.data.into() })
    }
}
