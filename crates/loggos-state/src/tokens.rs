//! The access tokens of a group: the hash of each one's secret, and its permissions.
//!
//! They are a part of the state. A command names its client's token by a number that is never used
//! again, and is checked against it when it is applied. Example: a new leader has recovered the
//! slot that revokes a token, and has not applied it yet. It accepts an append with that token, and
//! proposes it after that slot. A check at proposal time would let it pass.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use loggos_base::{IdMap, Token, TokenId};
pub use loggos_protocol::StoredToken;
use loggos_protocol::token_records::{EditCommand, TokenEdit, TokenRecord};

use super::snapshot::{DecodeError, Decoder, Encoder, Parts};

/// The maximum number of tokens of a cluster.
pub(crate) const TOKENS_MAX: usize = 4096;

/// The SHA-256 of a token's secret.
pub type SecretHash = [u8; 32];

/// The outcome of a command that creates, edits or revokes an access token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenOutcome {
    /// The token was created, edited or revoked, or an identical token already existed.
    Done,
    /// A different token already has the same name or secret.
    Exists,
    /// The limit on access tokens is reached.
    TooMany,
    /// There is no such token.
    Unknown,
    /// The command had no effect, because it might have undone a revocation or a withdrawal.
    Overtaken,
    /// The edit would exceed the limits of a token.
    TooLarge,
}

/// The tokens of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tokens {
    by_id: IdMap<TokenId, TokenRecord>,
    by_name: BTreeMap<String, TokenId>,
    by_hash: BTreeMap<SecretHash, TokenId>,
    /// The number of the last token created. A withdrawal also takes a number, which then looks
    /// like that of a revoked token.
    last: TokenId,
    /// The number of log patterns and rules in all tokens.
    entries: usize,
}

/// A value that changes whenever a token is created, edited or revoked.
pub type TokensVersion = (TokenId, usize, usize);

impl Tokens {
    /// The number of tokens, including expired ones.
    pub fn count(&self) -> usize {
        self.by_id.len()
    }

    pub fn version(&self) -> TokensVersion {
        (self.last, self.count(), self.entries)
    }

    /// The number of the newest token, which may have been revoked.
    pub fn last(&self) -> TokenId {
        self.last
    }

    /// Whether any token with a number above `seen` has been revoked. A creation whose client had
    /// seen only that number may then be a delayed copy of the request that created that token.
    pub fn has_revoked_after(&self, seen: TokenId) -> bool {
        let remaining = self.by_name.values().filter(|id| id.0 > seen.0).count();
        (remaining as u64) < self.last.0.saturating_sub(seen.0)
    }

    /// Whether an edit may be a delayed copy of one from before a withdrawal, or from before its
    /// token was created.
    pub fn is_overtaken(&self, command: &EditCommand) -> bool {
        self.has_revoked_after(TokenId(command.seen))
            || self.by_name.get(&command.edit.name).is_some_and(|id| id.0 > command.seen)
    }

    pub fn record(&self, name: &str) -> Option<&TokenRecord> {
        self.by_name.get(name).map(|id| &self.by_id[id])
    }

    /// The token with this number, unless it was revoked or has expired by `now_ms`.
    pub fn valid(&self, id: TokenId, now_ms: u64) -> Option<&Token> {
        self.by_id
            .get(&id)
            .map(|record| &record.stored.token)
            .filter(|token| !token.has_expired(now_ms))
    }

    /// The number of the token whose secret has this hash.
    pub fn find(&self, hash: &SecretHash) -> Option<TokenId> {
        self.by_hash.get(hash).copied()
    }

    /// The tokens whose names sort after `after`, in name order.
    pub fn by_name_after(&self, after: &str) -> impl Iterator<Item = &Token> {
        self.stored_after(after).map(|stored| &stored.token)
    }

    /// Like [`Tokens::by_name_after`], but includes the hashes of the secrets.
    pub fn stored_after(&self, after: &str) -> impl Iterator<Item = &StoredToken> {
        let rest = self.by_name.range::<str, _>((Excluded(after), Unbounded));
        rest.map(|(_, id)| &self.by_id[id].stored)
    }

    /// Creates a token, or succeeds if an identical one exists. A full table evicts an expired
    /// token.
    pub(super) fn create(&mut self, new: TokenRecord, now_ms: u64) -> TokenOutcome {
        let StoredToken { hash, token } = &new.stored;
        if let Some(id) = self.by_name.get(&token.name).or(self.by_hash.get(hash)) {
            let is_same = self.by_id[id].stored == new.stored;
            return if is_same { TokenOutcome::Done } else { TokenOutcome::Exists };
        }
        if self.count() >= TOKENS_MAX {
            let Some(name) = self.next_evicted(now_ms) else { return TokenOutcome::TooMany };
            self.revoke(&name);
        }
        self.last = TokenId(self.last.0 + 1);
        self.insert(self.last, new);
        TokenOutcome::Done
    }

    /// Changes a token's permissions. It keeps its number, and so its sessions and transactions.
    pub(super) fn edit(&mut self, edit: &TokenEdit) -> TokenOutcome {
        let Some(id) = self.by_name.get(&edit.name) else { return TokenOutcome::Unknown };
        let token = &mut self.by_id.get_mut(id).expect("a name belongs to a token").stored.token;
        let edited = edit.applied_to(token);
        if edited.validate().is_err() {
            return TokenOutcome::TooLarge;
        }
        self.entries = self.entries + edited.logs.len() - token.logs.len();
        *token = edited;
        if !edit.is_grant {
            self.last = TokenId(self.last.0 + 1);
        }
        TokenOutcome::Done
    }

    /// The name of the expired token that a creation would evict, if the table is full.
    pub(super) fn next_evicted(&self, now_ms: u64) -> Option<String> {
        let mut tokens = (self.count() >= TOKENS_MAX).then(|| self.by_name_after(""))?;
        tokens.find(|token| token.has_expired(now_ms)).map(|token| token.name.clone())
    }

    pub(super) fn revoke_all(&mut self) {
        *self = Tokens { last: self.last, ..Tokens::default() };
    }

    fn insert(&mut self, id: TokenId, record: TokenRecord) {
        let StoredToken { hash, token } = &record.stored;
        self.by_name.insert(token.name.clone(), id);
        self.by_hash.insert(*hash, id);
        self.entries += token.logs.len();
        self.by_id.insert(id, record);
    }

    pub(super) fn revoke(&mut self, name: &str) -> TokenOutcome {
        let Some(id) = self.by_name.remove(name) else { return TokenOutcome::Unknown };
        let stored = self.by_id.remove(&id).expect("a name belongs to a token").stored;
        self.by_hash.remove(&stored.hash);
        self.entries -= stored.token.logs.len();
        TokenOutcome::Done
    }

    /// Whether any token was ever created. If not, a snapshot need not include the token table.
    pub(super) fn is_used(&self) -> bool {
        self.last != TokenId::NONE
    }

    pub(super) fn encode(&self, out: &mut Encoder) {
        out.put_u64(self.last.0);
        out.put_u32(self.count() as u32);
        for id in self.by_name.values() {
            let stored = self.by_id[id].encode();
            out.put_u64(id.0);
            out.put_u16(stored.len() as u16);
            out.put_and_fold(&stored);
        }
    }

    pub(super) fn decode(from: &mut Decoder<'_>) -> Result<Tokens, DecodeError> {
        let wrong = DecodeError::Wrong("its tokens cannot be read, or are out of order");
        let last = TokenId(from.counter("its last token's number")?);
        let (mut tokens, count) = (Tokens { last, ..Tokens::default() }, from.u32()? as usize);
        // Only later format versions may contain a token table that was never used.
        if count > TOKENS_MAX || (!tokens.is_used() && from.parts() == Parts::Tokens) {
            return Err(wrong);
        }
        for _ in 0..count {
            let (id, size) = (TokenId(from.u64()?), from.u16()?);
            let record = TokenRecord::decode(from.bytes(size.into())?).ok_or(wrong)?;
            let stored = &record.stored;
            let is_next = tokens.by_name.keys().next_back() < Some(&stored.token.name)
                && (1..=last.0).contains(&id.0)
                && !tokens.by_id.contains_key(&id)
                && !tokens.by_hash.contains_key(&stored.hash);
            if !is_next {
                return Err(wrong);
            }
            tokens.insert(id, record);
        }
        Ok(tokens)
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::{
        Action, AppendConditions, BlockPool, FenceToken, LogConfig, LogId, Sequence, SessionConfig,
        SessionId,
    };

    use super::super::{
        AppendRejection, BatchBuilder, Command, CommandKind, CommandOutcome, StateEncoding,
        StateMachine,
    };
    use super::*;

    const DENIED: CommandOutcome = CommandOutcome::Rejected(AppendRejection::Denied);
    const INVALID: CommandOutcome = CommandOutcome::Rejected(AppendRejection::Unauthenticated);

    fn stored(number: u16, expires_ms: Option<u64>) -> StoredToken {
        let token = Token {
            name: format!("t{number}"),
            actions: vec![Action::Append, Action::Manage],
            logs: vec!["own/*".to_owned()],
            expires_ms,
            ..Token::default()
        };
        let mut hash = [0; 32];
        hash[..2].copy_from_slice(&number.to_le_bytes());
        StoredToken { hash, token }
    }

    fn apply(machine: &mut StateMachine, token: u64, command: Command<'_>) -> CommandOutcome {
        let (mut builder, mut outcomes) = (BatchBuilder::new(BlockPool::new(0)), Vec::new());
        builder.push(&Command { token: TokenId(token), ..command });
        let (slot, now_ms) = (machine.applied().next(), machine.applied().0 + 1);
        machine.apply(slot, builder.seal_at(0, now_ms).value(), &mut outcomes).unwrap();
        // Check that the state round-trips through a checkpoint after each command.
        let state = StateEncoding::begin(machine).advance(machine, usize::MAX).unwrap();
        assert_eq!(&StateMachine::decode(&state).unwrap(), machine);
        outcomes[0]
    }

    /// A state with tokens 1 and 2, both permitted on log 1. Token 2 expires in slot 9.
    fn machine() -> StateMachine {
        let mut machine = StateMachine::new();
        for stored in [stored(1, None), stored(2, Some(9))] {
            apply(
                &mut machine,
                0,
                Command::new(CommandKind::CreateToken, LogId(0), &stored.encode()),
            );
        }
        let own = LogConfig::named("own/a").encode();
        apply(&mut machine, 1, Command::new(CommandKind::CreateLog, LogId(0), &own));
        machine
    }

    fn fence(log: u32, session: u64, sequence: u64) -> Command<'static> {
        let (session, sequence, fence) =
            (SessionId(session), Sequence(sequence), Some(FenceToken(1)));
        let conditions = AppendConditions { session, sequence, fence, ..Default::default() };
        Command { conditions, ..Command::append(LogId(log), 0, &[]) }
    }

    #[test]
    fn scope_expiry_and_revocation_hold_when_applied() {
        let machine = &mut machine();
        let other = LogConfig::named("other").encode();
        assert_eq!(
            apply(machine, 1, Command::new(CommandKind::CreateLog, LogId(0), &other)),
            DENIED
        );
        assert_eq!(apply(machine, 1, Command::new(CommandKind::Trim, LogId(1), &[0; 8])), DENIED);
        assert_eq!(apply(machine, 1, fence(0, 0, 0)), DENIED);
        let revoke = Command::new(CommandKind::RevokeToken, LogId(0), b"t1");
        assert_eq!(apply(machine, 1, revoke), DENIED);
        assert!(matches!(apply(machine, 2, fence(1, 0, 0)), CommandOutcome::Appended(_)));
        assert_eq!(apply(machine, 2, fence(1, 0, 0)), INVALID);
        assert_eq!(apply(machine, 0, revoke), CommandOutcome::Token(TokenOutcome::Done));
        assert_eq!(apply(machine, 1, fence(1, 0, 0)), INVALID);
    }

    #[test]
    fn delayed_creation_does_not_undo_a_revocation() {
        let (machine, block) = (&mut machine(), stored(3, None).encode());
        let create = |seen| Command::create_token(&block, Some(TokenId(seen)));
        let revoke = |name| Command::new(CommandKind::RevokeToken, LogId(0), name);
        let done = CommandOutcome::Token(TokenOutcome::Done);
        // Neither the revocation of an older token nor an earlier attempt is an obstacle.
        for command in [revoke(b"t1"), create(2), create(2), revoke(b"t3")] {
            assert_eq!(apply(machine, 0, command), done);
        }
        assert_eq!(apply(machine, 0, create(2)), CommandOutcome::Token(TokenOutcome::Overtaken));
        assert_eq!(machine.tokens().count(), 1);
        assert_eq!(apply(machine, 0, create(3)), done);
        assert_eq!(machine.tokens().count(), 2);
    }

    fn edit(machine: &mut StateMachine, seen: u64, is_grant: bool, entry: &str) -> TokenOutcome {
        let edit = TokenEdit { name: "t1".to_owned(), is_grant, entries: vec![entry.to_owned()] };
        let block = EditCommand { seen, edit }.to_block();
        match apply(machine, 0, Command::new(CommandKind::RevokeToken, LogId(0), &block)) {
            CommandOutcome::Token(outcome) => outcome,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn edits_hold_when_applied_and_a_delayed_grant_does_not_undo_a_withdrawal() {
        let machine = &mut machine();
        let trim = Command::new(CommandKind::Trim, LogId(1), &[0; 8]);
        let before = machine.tokens().version();
        assert_eq!(edit(machine, 2, true, "trim:own/*"), TokenOutcome::Done);
        assert_ne!(machine.tokens().version(), before);
        assert_ne!(apply(machine, 1, trim), DENIED);
        assert_eq!(edit(machine, 2, false, "trim:own/*"), TokenOutcome::Done);
        assert_ne!(machine.tokens().version(), before);
        assert_eq!(edit(machine, 2, true, "trim:own/*"), TokenOutcome::Overtaken);
        assert_eq!(apply(machine, 1, trim), DENIED);
        let huge = format!("read:{}", "x".repeat(Token::EXTENDED_BYTES_MAX));
        assert_eq!(edit(machine, 3, true, &huge), TokenOutcome::TooLarge);

        apply(machine, 0, Command::new(CommandKind::RevokeToken, LogId(0), b"t1"));
        assert_eq!(edit(machine, 3, true, "trim:own/*"), TokenOutcome::Unknown);
        apply(machine, 0, Command::create_token(&stored(1, None).encode(), None));
        assert_eq!(edit(machine, 3, true, "trim:own/*"), TokenOutcome::Overtaken);
    }

    #[test]
    fn token_cannot_edit_itself() {
        let edit = TokenEdit { name: "t1".into(), is_grant: true, entries: vec!["all:*".into()] };
        let block = EditCommand { seen: 2, edit }.to_block();
        let command = Command::new(CommandKind::RevokeToken, LogId(0), &block);
        assert_eq!(apply(&mut machine(), 1, command), DENIED);
    }

    #[test]
    fn session_belongs_to_its_token() {
        let machine = &mut machine();
        let open = SessionConfig { timeout_ms: 9000, window: 9, nonce: 7 }.encode();
        let open = Command::new(CommandKind::OpenSession, LogId(0), &open);
        assert_eq!(apply(machine, 1, open), CommandOutcome::SessionOpened(SessionId(1)));
        assert_eq!(apply(machine, 2, open), CommandOutcome::SessionRefused);
        let expired = CommandOutcome::Rejected(AppendRejection::SessionExpired);
        assert_eq!(apply(machine, 2, fence(1, 1, 1)), expired);
        apply(machine, 2, Command { kind: CommandKind::CloseSession, ..fence(0, 1, 0) });
        // A denied append consumes its sequence number, so the next one is in order.
        assert_eq!(apply(machine, 1, fence(0, 1, 1)), DENIED);
        assert!(matches!(apply(machine, 1, fence(1, 1, 2)), CommandOutcome::Appended(_)));
    }

    #[test]
    fn full_table_drops_only_expired_tokens() {
        let mut tokens = Tokens::default();
        for number in 0..TOKENS_MAX as u16 {
            assert_eq!(
                tokens.create(stored(number, (number == 7).then_some(5)).into(), 0),
                TokenOutcome::Done
            );
        }
        assert_eq!(tokens.create(stored(1, None).into(), 0), TokenOutcome::Done);
        assert_eq!(tokens.create(stored(1, Some(1)).into(), 0), TokenOutcome::Exists);
        assert_eq!(tokens.create(stored(9000, None).into(), 4), TokenOutcome::TooMany);
        assert_eq!(tokens.create(stored(9000, None).into(), 5), TokenOutcome::Done);
        assert_eq!(tokens.revoke("t7"), TokenOutcome::Unknown);
    }
}
