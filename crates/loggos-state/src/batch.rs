//! The format of a value: a batch header, then commands, each followed by its records.
//!
//! The node builds and reads batches, and tools that print a log read them. The same bytes are on
//! every disk and in every connection between peers, so this is a part of the format. Numbers are
//! little-endian.
//!
//! ```text
//! batch header, 40 bytes              command header, 32 bytes
//!   0  u32 magic "LGB1"                 0  u8  kind
//!   4  u16 format (3)                   1  u8  flags (1: if_tail, 2: fence, 4: token)
//!   6  u16 flags (0)                    2  u16 unanswered
//!   8  u32 commands                     4  u32 log
//!  12  u32 records                      8  u64 session (0: none)
//!  16  u32 size, header included       16  u64 sequence
//!  20  u64 log time, in milliseconds   24  u32 records
//!  28  u32 logs besides `default`      28  u32 block size, padding excluded
//!  32  u64 timestamp                   32  u64 if_tail, fence, token: each if its flag is set
//!                                      ..  block, zero-padded to 8 bytes
//! ```
//!
//! The block of an append is a record block, which may be compressed from feature level 3 on, and
//! may follow a [`ProducerHeader`] from level 5 on. That of other commands depends on their kind.
//! Fields that a kind does not use are zero, padding included.
//!
//! From level 7 on, a [`spanning`] run is stored as an append whose block is only the run's header.
//! Its parts follow as they were sent, and each counts as an append without a session.
//!
//! The empty value is the no-op. The checksum of a batch is in the header of the entry or frame
//! that contains it.
//!
//! Any other value is applied only if it is a batch that this version fully understands. Otherwise
//! the replica stops before that slot ([`BatchError`]). Example: a newer leader proposes a kind
//! that this version does not know. If this version applied it as a no-op, its state would silently
//! differ from that of the newer replicas for ever. The same holds for a value that is not a valid
//! batch: a later format looks like that, and an honest leader proposes nothing else. Replicas
//! still accept and store such a value, because values are opaque to the protocol.

pub(crate) mod uploads;

use loggos_protocol::FenceGuard;
use loggos_protocol::kv::{ChangeRequest, SpaceRequest};
use loggos_protocol::mail::MailCommand;
use loggos_protocol::spanning::{self, Part};
use loggos_protocol::token_records::{EditCommand, TokenRecord};
use loggos_protocol::transaction::ProducerHeader;

use super::cleaning_change::CleaningChange;
use super::kv::Tick;
use super::log_set::LogSet;
use super::relocation::Relocation;
use super::tier_change::TierChange;
use loggos_base::limits::{
    APPEND_BYTES_MAX, ENTRY_HEADER_SIZE, HUGE_VALUE_BYTES_MAX, LOGS_PER_BATCH_MAX, VALUE_BYTES_MAX,
};
use loggos_base::sectors::entry_size;
use loggos_base::{
    AppendConditions, Batch, BlockBuf, BlockPool, Configuration, FenceToken, Founding, LogConfig,
    LogId, Position, Retention, SESSION_CONFIG_SIZE, Sequence, SessionId, TokenId,
};

/// Bytes of the header of a batch.
pub const BATCH_HEADER_SIZE: usize = 40;
/// Bytes of the header of a command, without its conditions.
pub const COMMAND_HEADER_SIZE: usize = 32;
/// The size in bytes of each optional field of a command: `if_tail`, fence and token.
const CONDITION_SIZE: usize = 8;
const FLAG_IF_TAIL: u8 = 1;
const FLAG_FENCE: u8 = 2;
const FLAG_TOKEN: u8 = 4;

const MAGIC: u32 = u32::from_le_bytes(*b"LGB1");
const FORMAT: u16 = 3;
/// The oldest batch format that is still read. It lacks only per-record metadata (envelopes).
const FORMAT_OLDEST: u16 = 2;
const ALIGNMENT: usize = 8;

const _: () = assert!(Part::SIZE_MIN >= COMMAND_HEADER_SIZE);
const _: () = assert!(BATCH_HEADER_SIZE + command_size_max(APPEND_BYTES_MAX) <= VALUE_BYTES_MAX);

/// The maximum number of bytes that a command takes in a batch, with a block of `block_bytes`
/// bytes.
pub const fn command_size_max(block_bytes: usize) -> usize {
    COMMAND_HEADER_SIZE + 3 * CONDITION_SIZE + block_bytes.div_ceil(ALIGNMENT) * ALIGNMENT
}

/// What a command does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum CommandKind {
    /// Appends the command's records to its log.
    Append = 1,
    /// Opens a session; the block holds [`loggos_base::SessionConfig`].
    OpenSession = 2,
    /// Closes the session given in the command's `conditions`.
    CloseSession = 3,
    /// Creates a log; the block holds [`loggos_base::LogConfig`].
    CreateLog = 4,
    /// Deletes the command's log.
    DeleteLog = 5,
    /// Fixes the cluster's id and initial members; the block holds a [`loggos_base::Founding`]. The
    /// node acts on this command, and the state machine ignores it.
    Found = 6,
    /// Drops the records of its log below a position, which the block holds (u64).
    Trim = 7,
    /// Sets its log's retention; the block holds a [`loggos_base::Retention`]. From feature level 6
    /// on, a longer block holds a change to the tier (`tier_change.rs`), and from level 8 on also
    /// one to compaction by key (`cleaning_change.rs`) or a [`MailCommand`].
    SetRetention = 8,
    /// Copies retained records into this slot, so that their old slots can be freed
    /// (`relocation.rs`). A batch of relocations contains no other commands, and is sorted by log.
    Relocate = 9,
    /// Changes the membership; the block holds the new [`Configuration`]. Must be alone in its
    /// batch.
    Configure = 10,
    /// Sets the first position of an unused log to the u64 in the block, for a restore. With an
    /// empty block, this is the [`Command::backdate`] marker instead.
    StartAt = 11,
    /// Creates an access token. The block holds the hash of the secret, then the token. From
    /// feature level 1 on.
    CreateToken = 12,
    /// Revokes the token whose name its block holds. From feature level 1 on.
    RevokeToken = 13,
    /// Changes a key space; the block holds a [`SpaceRequest`]. From feature level 1 on.
    ChangeKeys = 14,
    /// Advances the clock of key leases (`kv/clock.rs`). From feature level 1 on.
    Tick = 15,
    /// Resets the group's newest timestamp to that of this batch. From feature level 2 on.
    ResetTime = 16,
}

impl CommandKind {
    const ALL: [CommandKind; 16] = [
        CommandKind::Append,
        CommandKind::OpenSession,
        CommandKind::CloseSession,
        CommandKind::CreateLog,
        CommandKind::DeleteLog,
        CommandKind::Found,
        CommandKind::Trim,
        CommandKind::SetRetention,
        CommandKind::Relocate,
        CommandKind::Configure,
        CommandKind::StartAt,
        CommandKind::CreateToken,
        CommandKind::RevokeToken,
        CommandKind::ChangeKeys,
        CommandKind::Tick,
        CommandKind::ResetTime,
    ];

    fn has_records(self) -> bool {
        matches!(self, CommandKind::Append | CommandKind::Relocate)
    }
}

/// One command of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Command<'a> {
    /// What the command does when applied.
    pub kind: CommandKind,
    /// The log that the command applies to.
    pub log: LogId,
    /// The command's session, sequence number and conditions.
    pub conditions: AppendConditions,
    /// The client's access token. Its permissions are checked when the command is applied.
    pub token: TokenId,
    /// How many records the block contains; 0 unless it is an append or a relocation.
    pub records: u32,
    /// The payload: records (see [`loggos_base::records`]), or the arguments of another `kind`.
    pub block: &'a [u8],
}

impl<'a> Command<'a> {
    /// An append without a session or conditions.
    pub fn append(log: LogId, records: u32, block: &'a [u8]) -> Command<'a> {
        Command { records, ..Command::new(CommandKind::Append, log, block) }
    }

    /// A command without records, conditions or a token.
    pub fn new(kind: CommandKind, log: LogId, block: &'a [u8]) -> Command<'a> {
        let (conditions, token) = (AppendConditions::default(), TokenId::NONE);
        Command { kind, log, conditions, token, records: 0, block }
    }

    /// The records of an append, without any fence guard or producer header before them.
    #[inline]
    pub fn record_block(&self) -> &'a [u8] {
        if self.parts().is_some() {
            return &[];
        }
        ProducerHeader::split(FenceGuard::split(self.block).1).1
    }

    /// If this command starts an append to several logs, the number of per-log parts that follow.
    #[inline]
    pub fn parts(&self) -> Option<usize> {
        let may_begin = self.records == 0 && self.kind == CommandKind::Append;
        may_begin.then_some(self.block).and_then(spanning::split_header).map(|(parts, _)| parts)
    }

    /// The feature level from which [`Command::backdate`] may be proposed.
    pub const BACKDATE_FEATURE_LEVEL: u16 = 7;

    /// A marker command. If it comes first in a batch, the records get the batch's own timestamp,
    /// even if the group's time is later. A restore needs this, because the cluster keeps
    /// committing its own commands at the current time.
    pub fn backdate() -> Command<'a> {
        Command::new(CommandKind::StartAt, LogId(0), &[])
    }

    /// Creates the encoded access token. With `seen`, which needs feature level 8, the command has
    /// no effect if a token with a higher number has been revoked.
    pub fn create_token(block: &'a [u8], seen: Option<TokenId>) -> Command<'a> {
        let mut command = Command::new(CommandKind::CreateToken, LogId(0), block);
        command.conditions.if_tail = seen.map(|seen| Position(seen.0));
        command
    }

    /// The decoded relocation, if the command is one.
    pub fn relocation(&self) -> Option<Relocation<'a>> {
        let block = (self.kind == CommandKind::Relocate).then_some(self.block);
        Relocation::decode(block?, self.records)
    }

    /// The decoded change to the mail between groups, if the command is one.
    pub fn mail(&self) -> Option<MailCommand> {
        MailCommand::from_block((self.kind == CommandKind::SetRetention).then_some(self.block)?)
    }

    /// The command with the fields that its kind does not use set to zero.
    fn canonical(&self) -> Command<'a> {
        let none = AppendConditions::default();
        let Command { kind, conditions, .. } = *self;
        let bare = Command { conditions: none, ..*self };
        match kind {
            CommandKind::Append => *self,
            CommandKind::OpenSession
            | CommandKind::CreateLog
            | CommandKind::Found
            | CommandKind::Configure
            | CommandKind::ChangeKeys
            | CommandKind::Tick
            | CommandKind::RevokeToken => Command { log: LogId(0), ..bare },
            CommandKind::CreateToken => {
                let conditions = AppendConditions { if_tail: conditions.if_tail, ..none };
                Command { log: LogId(0), conditions, ..bare }
            }
            CommandKind::CloseSession => {
                let conditions = AppendConditions { session: conditions.session, ..none };
                Command { log: LogId(0), conditions, block: &[], ..bare }
            }
            CommandKind::DeleteLog => Command { block: &[], ..bare },
            CommandKind::ResetTime => Command { log: LogId(0), block: &[], ..bare },
            CommandKind::SetRetention | CommandKind::Relocate | CommandKind::StartAt => bare,
            CommandKind::Trim => {
                Command { conditions: AppendConditions { fence: conditions.fence, ..none }, ..bare }
            }
        }
    }

    /// Whether this version knows everything that the command contains.
    fn is_known(&self) -> bool {
        let block_is_known = match self.kind {
            CommandKind::OpenSession => self.block.len() == SESSION_CONFIG_SIZE,
            CommandKind::CreateLog => self.block.len() >= LogConfig::ENCODED_SIZE_MIN,
            CommandKind::Found => Founding::decode(self.block).is_some(),
            CommandKind::Configure => Configuration::decode(self.block).is_some(),
            CommandKind::StartAt if self.block.is_empty() => true,
            CommandKind::Trim | CommandKind::StartAt => self.block.len() == size_of::<Position>(),
            CommandKind::SetRetention => {
                self.block.len() == Retention::ENCODED_SIZE
                    || TierChange::of(self).is_some()
                    || CleaningChange::decode(self.block).is_some()
                    || self.mail().is_some()
            }
            CommandKind::Relocate => self.relocation().is_some(),
            CommandKind::CreateToken => TokenRecord::decode(self.block).is_some(),
            CommandKind::RevokeToken => {
                str::from_utf8(self.block).is_ok() || EditCommand::from_block(self.block).is_some()
            }
            // Check only the format byte. A malformed change is rejected when it is applied, in the
            // same way by every version.
            CommandKind::ChangeKeys => {
                matches!(self.block, [ChangeRequest::FORMAT | SpaceRequest::FORMAT, ..])
            }
            CommandKind::Tick => Tick::decode(self.block).is_some(),
            _ => true,
        };
        block_is_known && (self.kind == CommandKind::Append || *self == self.canonical())
    }

    fn size(&self) -> usize {
        let conditions = usize::from(self.conditions.if_tail.is_some())
            + usize::from(self.conditions.fence.is_some())
            + usize::from(self.token != TokenId::NONE);
        COMMAND_HEADER_SIZE
            + conditions * CONDITION_SIZE
            + self.block.len().next_multiple_of(ALIGNMENT)
    }
}

impl TierChange {
    pub const KIND: CommandKind = CommandKind::SetRetention;

    /// Whether `command` is a tier change that may affect logs other than `command.log`.
    #[cold]
    pub(crate) fn affects_all_logs(command: &Command<'_>) -> bool {
        !matches!(
            TierChange::of(command),
            None | Some(TierChange::SetLocalRetention(_) | TierChange::PresetLocalRetention(_))
        )
    }

    /// The change that `command` makes to the tier, if any.
    pub fn of(command: &Command<'_>) -> Option<TierChange> {
        let block = (command.kind == TierChange::KIND).then_some(command.block)?;
        TierChange::decode(block)
    }
}

/// Why this version does not understand a value, and so does not apply it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    #[error("the value does not start with a batch header")]
    Magic,
    #[error("batch format {0} is not known to this version")]
    Format(u16),
    #[error("the batch's headers do not match its contents")]
    Inconsistent,
    #[error("the batch's flags {0:#06x} are not known to this version")]
    Flags(u16),
    #[error("command kind {0} is not known to this version")]
    Kind(u8),
    #[error("feature level {0} is not known to this version")]
    FeatureLevel(u16),
    #[error("a command's flags {0:#04x} are not known to this version")]
    CommandFlags(u8),
    #[error("a command of kind {0:?} uses fields that this version does not know")]
    Unused(CommandKind),
}

/// Collects commands in one aligned buffer, which has space for the node's entry header in front.
///
/// Records are copied here once, and never again. The buffer's size follows that of the latest
/// batches, so that a growing batch is rarely moved.
#[derive(Debug)]
pub struct BatchBuilder {
    pool: BlockPool,
    buffer: Option<BlockBuf>,
    size: usize,
    commands: u32,
    records: u32,
    /// The distinct logs that the commands refer to, except the log `default`.
    logs: LogSet,
    size_expected: usize,
}

impl BatchBuilder {
    /// An empty builder, which takes its buffers from `pool`.
    pub fn new(pool: BlockPool) -> BatchBuilder {
        BatchBuilder {
            pool,
            buffer: None,
            size: BATCH_HEADER_SIZE,
            commands: 0,
            records: 0,
            logs: LogSet::default(),
            size_expected: 0,
        }
    }

    /// Whether nothing has been pushed since the last seal.
    pub fn is_empty(&self) -> bool {
        self.commands == 0
    }

    /// The size of the value so far.
    pub fn size(&self) -> usize {
        self.size
    }

    /// How many records have been pushed since the last seal.
    pub fn records(&self) -> u32 {
        self.records
    }

    /// How many commands have been pushed since the last seal.
    pub fn commands(&self) -> u32 {
        self.commands
    }

    /// Whether a command of any log with a block of `block_bytes` bytes still fits.
    pub fn fits(&self, block_bytes: usize) -> bool {
        self.size + command_size_max(block_bytes) <= VALUE_BYTES_MAX
            && self.logs.len() < LOGS_PER_BATCH_MAX
    }

    /// Adds a command.
    ///
    /// # Panics
    /// If the batch would exceed even the limit for huge values. Callers check
    /// [`BatchBuilder::fits`] for ordinary batches.
    pub fn push(&mut self, command: &Command<'_>) {
        let command =
            if command.kind == CommandKind::Append { command } else { &command.canonical() };
        let size = command.size();
        assert!(
            self.size + size <= HUGE_VALUE_BYTES_MAX && self.logs.len() < LOGS_PER_BATCH_MAX,
            "a command of {size} bytes fits the batch"
        );
        assert!(command.kind.has_records() || command.records == 0, "its kind has records");
        debug_assert!(command.is_known(), "what is proposed is understood: {command:?}");
        self.reserve(self.size + size);
        let start = ENTRY_HEADER_SIZE + self.size;
        let buffer = self.buffer.as_mut().expect("reserved above");
        let (header, mut rest) = buffer[start..start + size].split_at_mut(COMMAND_HEADER_SIZE);
        let conditions = &command.conditions;
        header[0] = command.kind as u8;
        header[1] = 0;
        header[2..4].copy_from_slice(&conditions.unanswered.to_le_bytes());
        header[4..8].copy_from_slice(&command.log.0.to_le_bytes());
        header[8..16].copy_from_slice(&conditions.session.0.to_le_bytes());
        header[16..24].copy_from_slice(&conditions.sequence.0.to_le_bytes());
        header[24..28].copy_from_slice(&command.records.to_le_bytes());
        header[28..32].copy_from_slice(&(command.block.len() as u32).to_le_bytes());
        // Zero the last word to clear the padding. Its other bytes are overwritten below.
        if let Some(last_word) = rest.last_chunk_mut() {
            *last_word = [0; ALIGNMENT];
        }
        let mut put = |flag: u8, value: Option<u64>| {
            let Some(value) = value else { return };
            header[1] |= flag;
            let condition = rest.split_off_mut(..CONDITION_SIZE).expect("its size is counted");
            condition.copy_from_slice(&value.to_le_bytes());
        };
        put(FLAG_IF_TAIL, conditions.if_tail.map(|position| position.0));
        put(FLAG_FENCE, conditions.fence.map(|token| token.0));
        put(FLAG_TOKEN, (command.token != TokenId::NONE).then_some(command.token.0));
        rest[..command.block.len()].copy_from_slice(command.block);
        if command.log != LogId(0) {
            self.logs.insert(command.log);
        }
        self.size += size;
        self.commands += 1;
        self.records += command.records;
    }

    /// Whether another append to several logs would stay within the batch's limit on logs.
    pub fn fits_parts(&self) -> bool {
        self.logs.len() + spanning::PARTS_MAX <= LOGS_PER_BATCH_MAX
    }

    /// Like [`BatchBuilder::push`], but also accepts a validated append to several logs.
    pub fn push_with_parts(&mut self, command: &Command<'_>) {
        let run = spanning::split_header(command.block);
        let Some((count, parts)) = run.filter(|_| command.kind == CommandKind::Append) else {
            return self.push(command);
        };
        assert!(self.fits(command.block.len()) && self.fits_parts(), "the run fits the batch");
        self.reserve(self.size + command.size());
        let block = &command.block[..spanning::HEADER_SIZE];
        self.push(&Command { log: LogId(0), records: 0, block, ..*command });
        let buffer = self.buffer.as_mut().expect("reserved above");
        buffer[ENTRY_HEADER_SIZE + self.size..][..parts.len()].copy_from_slice(parts);
        self.logs.extend(Part::all(parts).map(|part| part.log).filter(|log| *log != LogId(0)));
        self.size += parts.len();
        self.commands += count as u32;
        self.records += command.records;
    }

    /// Like [`BatchBuilder::seal_at`], but without a timestamp, so the previous batch's timestamp
    /// applies.
    ///
    /// # Panics
    /// When the builder is empty.
    pub fn seal(&mut self, log_time_ms: u64) -> Batch {
        self.seal_at(log_time_ms, 0)
    }

    /// Ends the batch: writes its header, checksums it once, and starts an empty one.
    /// `log_time_ms` is the time by which sessions age (see [`super::StateMachine::time_ms`]),
    /// `timestamp_ms` the time of day at which the records arrived, in milliseconds since 1970.
    ///
    /// # Panics
    /// When the builder is empty.
    pub fn seal_at(&mut self, log_time_ms: u64, timestamp_ms: u64) -> Batch {
        let mut buffer = self.buffer.take().expect("an empty batch is not sealed");
        let value = &mut buffer[ENTRY_HEADER_SIZE..ENTRY_HEADER_SIZE + self.size];
        value[0..4].copy_from_slice(&MAGIC.to_le_bytes());
        value[4..6].copy_from_slice(&FORMAT.to_le_bytes());
        value[6..8].fill(0);
        value[8..12].copy_from_slice(&self.commands.to_le_bytes());
        value[12..16].copy_from_slice(&self.records.to_le_bytes());
        value[16..20].copy_from_slice(&(self.size as u32).to_le_bytes());
        value[20..28].copy_from_slice(&log_time_ms.to_le_bytes());
        value[28..32].copy_from_slice(&(self.logs.len() as u32).to_le_bytes());
        value[32..40].copy_from_slice(&timestamp_ms.to_le_bytes());
        let batch = Batch::seal(buffer, self.size);
        // The estimate grows at once but shrinks slowly: an oversized buffer is free, while
        // outgrowing one costs a copy.
        self.size_expected = self.size.max(self.size_expected - self.size_expected / 8);
        self.start_empty();
        batch
    }

    /// Drops what has been pushed.
    pub fn clear(&mut self) {
        self.buffer = None;
        self.start_empty();
    }

    fn start_empty(&mut self) {
        self.size = BATCH_HEADER_SIZE;
        self.commands = 0;
        self.records = 0;
        self.logs.clear();
    }

    fn reserve(&mut self, size: usize) {
        let needed = entry_size(size);
        match &mut self.buffer {
            Some(buffer) if buffer.capacity() >= needed => {}
            Some(buffer) => {
                let mut larger = self.pool.take(needed);
                let used = ENTRY_HEADER_SIZE..ENTRY_HEADER_SIZE + self.size;
                larger[used.clone()].copy_from_slice(&buffer[used]);
                *buffer = larger;
            }
            empty => {
                let expected = entry_size(self.size_expected.min(VALUE_BYTES_MAX));
                *empty = Some(self.pool.take(needed.max(expected)));
            }
        }
    }
}

/// A validated, borrowed view of an encoded batch.
#[derive(Clone, Copy, Debug)]
pub struct BatchView<'a> {
    commands: u32,
    records: u32,
    logs: u32,
    /// The number of commands for logs other than `default`.
    commands_of_others: u32,
    log_time_ms: u64,
    timestamp_ms: u64,
    body: &'a [u8],
}

impl<'a> BatchView<'a> {
    /// Parses `value` and checks all its headers. Does not look into the records.
    pub fn parse(value: &'a [u8]) -> Result<BatchView<'a>, BatchError> {
        if value.is_empty() {
            return Ok(BatchView {
                commands: 0,
                records: 0,
                logs: 0,
                commands_of_others: 0,
                log_time_ms: 0,
                timestamp_ms: 0,
                body: &[],
            });
        }
        let (header, body) =
            value.split_first_chunk::<BATCH_HEADER_SIZE>().ok_or(BatchError::Magic)?;
        if u32_at(header, 0) != MAGIC {
            return Err(BatchError::Magic);
        }
        let format = u16::from_le_bytes([header[4], header[5]]);
        if !(FORMAT_OLDEST..=FORMAT).contains(&format) {
            return Err(BatchError::Format(format));
        }
        let flags = u16::from_le_bytes([header[6], header[7]]);
        if flags != 0 {
            return Err(BatchError::Flags(flags));
        }
        if u32_at(header, 16) as usize != value.len() {
            return Err(BatchError::Inconsistent);
        }
        let mut view = BatchView {
            commands: u32_at(header, 8),
            records: u32_at(header, 12),
            logs: u32_at(header, 28),
            commands_of_others: 0,
            log_time_ms: u64_at(header, 20),
            timestamp_ms: u64_at(header, 32),
            body,
        };
        if view.logs as usize > LOGS_PER_BATCH_MAX {
            return Err(BatchError::Inconsistent);
        }
        let (mut commands, mut records) = (0u32, 0u64);
        let (mut rest, mut last_log, relocates) = (body, None, view.relocates());
        while !rest.is_empty() {
            let (command, tail) = split_command(rest)?;
            if (command.kind == CommandKind::Relocate) != relocates
                || (command.kind == CommandKind::Configure && view.commands > 1)
                || (relocates && last_log.replace(command.log) >= Some(command.log))
            {
                return Err(BatchError::Inconsistent);
            }
            commands += 1;
            records += u64::from(command.records);
            view.commands_of_others += u32::from(command.log != LogId(0));
            rest = tail;
        }
        if commands != view.commands || records != u64::from(view.records) {
            return Err(BatchError::Inconsistent);
        }
        Ok(view)
    }

    /// Whether the batch begins with [`Command::backdate`].
    #[inline]
    pub fn is_backdated(&self) -> bool {
        self.body.first() == Some(&(CommandKind::StartAt as u8)) && self.begins_with_empty_block()
    }

    #[cold]
    fn begins_with_empty_block(&self) -> bool {
        self.commands().next().is_some_and(|command| command.block.is_empty())
    }

    /// Whether the batch consists of [`CommandKind::Relocate`] commands.
    pub fn relocates(&self) -> bool {
        self.body.first() == Some(&(CommandKind::Relocate as u8))
    }

    /// The total number of records in all commands.
    pub fn records(&self) -> u32 {
        self.records
    }

    /// The value of [`super::StateMachine::time_ms`] that the leader wrote into the batch.
    pub fn log_time_ms(&self) -> u64 {
        self.log_time_ms
    }

    /// When the leader sealed the batch, by its clock, in milliseconds since 1970.
    pub fn timestamp_ms(&self) -> u64 {
        self.timestamp_ms
    }

    /// How many logs besides `default` the commands may have, according to the header.
    pub fn logs(&self) -> u32 {
        self.logs
    }

    /// Whether the commands refer to more distinct logs than the batch header states.
    pub fn names_too_many_logs(&self) -> bool {
        // Compare the number of commands first, which usually avoids building the set of logs.
        let others = || self.commands().map(|command| command.log).filter(|log| *log != LogId(0));
        self.commands_of_others > self.logs
            && others().collect::<LogSet>().len() > self.logs as usize
    }

    /// The commands, in order.
    pub fn commands(&self) -> impl Iterator<Item = Command<'a>> + use<'a> {
        Commands(self.body)
    }
}

/// Iterates over the commands of a validated batch.
struct Commands<'a>(&'a [u8]);

impl<'a> Commands<'a> {
    /// Decodes any command but a plain append. Kept separate so that the fast path can be inlined.
    #[inline(never)]
    fn next_unusual(&mut self) -> Command<'a> {
        let command;
        (command, self.0) = split_command(self.0).expect("checked by `parse`");
        command
    }
}

impl<'a> Iterator for Commands<'a> {
    type Item = Command<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Command<'a>> {
        match split_plain_append(self.0) {
            Some((command, rest)) => {
                self.0 = rest;
                Some(command)
            }
            None => (!self.0.is_empty()).then(|| self.next_unusual()),
        }
    }
}

#[inline]
fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(bytes[offset..offset + 4].try_into().expect("four bytes"))
}

#[inline]
fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(bytes[offset..offset + 8].try_into().expect("eight bytes"))
}

/// The first command in `bytes`, and the rest.
#[inline(always)]
fn split_command(bytes: &[u8]) -> Result<(Command<'_>, &[u8]), BatchError> {
    if let Some(split) = split_plain_append(bytes) {
        return Ok(split);
    }
    match Part::split(bytes) {
        Some((part, rest)) => {
            Ok((Command::append(part.log, part.records.into(), part.block), rest))
        }
        None => split_any_command(bytes),
    }
}

/// A shortcut for the usual command: a valid append without conditions or a token.
#[inline(always)]
fn split_plain_append(bytes: &[u8]) -> Option<(Command<'_>, &[u8])> {
    let (header, rest) = bytes.split_first_chunk::<COMMAND_HEADER_SIZE>()?;
    if header[..2] != [CommandKind::Append as u8, 0] {
        return None;
    }
    let block_bytes = u32_at(header, 28) as usize;
    let (padded, rest) = rest.split_at_checked(block_bytes.checked_next_multiple_of(ALIGNMENT)?)?;
    let zero_bits = u64::from_le_bytes(*padded.last_chunk()?).leading_zeros() as usize;
    if zero_bits < 8 * (padded.len() - block_bytes) {
        return None;
    }
    let (log, records) = (LogId(u32_at(header, 4)), u32_at(header, 24));
    let append = Command::append(log, records, &padded[..block_bytes]);
    Some((Command { conditions: session_fields(header), ..append }, rest))
}

#[inline]
fn session_fields(header: &[u8; COMMAND_HEADER_SIZE]) -> AppendConditions {
    AppendConditions {
        session: SessionId(u64_at(header, 8)),
        sequence: Sequence(u64_at(header, 16)),
        unanswered: u16::from_le_bytes([header[2], header[3]]),
        if_tail: None,
        fence: None,
    }
}

fn split_any_command(bytes: &[u8]) -> Result<(Command<'_>, &[u8]), BatchError> {
    let (header, rest) =
        bytes.split_first_chunk::<COMMAND_HEADER_SIZE>().ok_or(BatchError::Inconsistent)?;
    let kind = CommandKind::ALL
        .into_iter()
        .find(|kind| *kind as u8 == header[0])
        .ok_or(BatchError::Kind(header[0]))?;
    let flags = header[1];
    if flags & !(FLAG_IF_TAIL | FLAG_FENCE | FLAG_TOKEN) != 0 {
        return Err(BatchError::CommandFlags(flags));
    }
    let (if_tail, rest) = condition(flags & FLAG_IF_TAIL != 0, rest)?;
    let (fence, rest) = condition(flags & FLAG_FENCE != 0, rest)?;
    let (token, rest) = condition(flags & FLAG_TOKEN != 0, rest)?;
    let records = u32_at(header, 24);
    let block_bytes = u32_at(header, 28) as usize;
    let padded = block_bytes.checked_next_multiple_of(ALIGNMENT).ok_or(BatchError::Inconsistent)?;
    if padded > rest.len() || (!kind.has_records() && records > 0) {
        return Err(BatchError::Inconsistent);
    }
    let (block, rest) = rest.split_at(padded);
    let (block, padding) = block.split_at(block_bytes);
    let (if_tail, fence) = (if_tail.map(Position), fence.map(FenceToken));
    let conditions = AppendConditions { if_tail, fence, ..session_fields(header) };
    let (log, has_no_token) = (LogId(u32_at(header, 4)), token == Some(TokenId::NONE.0));
    let token = token.map_or(TokenId::NONE, TokenId);
    let command = Command { kind, log, conditions, token, records, block };
    if has_no_token || padding.iter().any(|byte| *byte != 0) || !command.is_known() {
        return Err(BatchError::Unused(kind));
    }
    Ok((command, rest))
}

/// Splits an optional u64 field off `bytes`, if the command's flags say that it is `present`.
fn condition(present: bool, bytes: &[u8]) -> Result<(Option<u64>, &[u8]), BatchError> {
    if !present {
        return Ok((None, bytes));
    }
    let (value, rest) =
        bytes.split_first_chunk::<CONDITION_SIZE>().ok_or(BatchError::Inconsistent)?;
    Ok((Some(u64::from_le_bytes(*value)), rest))
}

/// Decodes the configuration if `value` holds one. Other values are ruled out by one byte.
pub fn configuration_of(value: &[u8]) -> Option<Configuration> {
    value.get(BATCH_HEADER_SIZE).filter(|kind| **kind == CommandKind::Configure as u8)?;
    Configuration::decode(BatchView::parse(value).ok()?.commands().next()?.block)
}

/// The numbers of commands and of logs besides `default` that the value's header states, or zeros
/// if it is not a batch. They are not validated, so use them only to reserve space.
pub fn stated_counts(value: &[u8]) -> (usize, usize) {
    match value.split_first_chunk::<BATCH_HEADER_SIZE>() {
        Some((header, _)) if u32_at(header, 0) == MAGIC => {
            let commands = (u32_at(header, 8) as usize).min(value.len() / COMMAND_HEADER_SIZE);
            (commands, (u32_at(header, 28) as usize).min(LOGS_PER_BATCH_MAX).min(commands))
        }
        _ => (0, 0),
    }
}

#[cfg(test)]
mod tests;
