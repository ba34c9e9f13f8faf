//! What the state machine stores about an access token besides its hash, and how a token changes.
//!
//! These types are not part of the crate's stable API.
//!
//! ```text
//! record     a stored token, optionally followed by verifiers
//! verifiers  iterations u32, salt 16 bytes, stored key and server key for SHA-256, then SHA-512
//! ```

#![allow(missing_docs, reason = "the module is hidden")]

use super::rule::check_entry;
use super::{StoredToken, Token};
use crate::fields::FieldReader;
use crate::kind::FrameKind;
use crate::kv::{Encoded, Reader, encode_structs};

/// What a server needs to check a secret by SCRAM (RFC 5802). They do not reveal the secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verifiers {
    pub iterations: u32,
    pub salt: [u8; 16],
    /// The stored key, followed by the server key.
    pub sha256: [u8; 64],
    pub sha512: [u8; 128],
}

impl Verifiers {
    /// The lowest count that Kafka's clients accept. Secrets are random, so more would add nothing.
    pub const ITERATIONS: u32 = 4096;
    const SIZE: usize = 4 + 16 + 64 + 128;

    fn encode(&self) -> Vec<u8> {
        [&self.iterations.to_le_bytes()[..], &self.salt, &self.sha256, &self.sha512].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Verifiers> {
        let (iterations, rest) = bytes.split_first_chunk()?;
        let (salt, rest) = rest.split_first_chunk()?;
        let (sha256, rest) = rest.split_first_chunk()?;
        let (iterations, sha512) = (u32::from_le_bytes(*iterations), rest.try_into().ok()?);
        Some(Verifiers { iterations, salt: *salt, sha256: *sha256, sha512 })
    }
}

/// A stored token with its verifiers. Only group 0 has those, because gateways ask only there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenRecord {
    pub stored: StoredToken,
    pub verifiers: Option<Box<Verifiers>>,
}

impl From<StoredToken> for TokenRecord {
    fn from(stored: StoredToken) -> TokenRecord {
        TokenRecord { stored, verifiers: None }
    }
}

impl TokenRecord {
    /// The feature level that a group needs to store this record.
    pub fn feature_level(&self) -> u16 {
        match self.verifiers {
            Some(_) => super::Rule::FEATURE_LEVEL,
            None => self.stored.token.feature_level(),
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = self.stored.encode();
        bytes.extend(self.verifiers.iter().flat_map(|verifiers| verifiers.encode()));
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Option<TokenRecord> {
        let fields = &mut FieldReader::new(FrameKind::Access, bytes.get(32..)?);
        Token::read(fields).ok()?;
        if fields.end().is_ok() {
            return StoredToken::decode(bytes).map(TokenRecord::from);
        }
        let (stored, verifiers) = bytes.split_at(bytes.len().checked_sub(Verifiers::SIZE)?);
        let verifiers = Some(Box::new(Verifiers::decode(verifiers)?));
        Some(TokenRecord { stored: StoredToken::decode(stored)?, verifiers })
    }
}

/// Adds entries to the [`Token::logs`] of a token, or removes them. Edits of different entries
/// commute, so all groups end up with the same permissions even if administrators work in parallel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenEdit {
    pub name: String,
    pub is_grant: bool,
    pub entries: Vec<String>,
}

impl TokenEdit {
    pub fn validate(&self) -> Result<(), &'static str> {
        Token::check_name(&self.name)?;
        self.entries.iter().try_for_each(|entry| check_entry(entry))?;
        let size: usize = self.entries.iter().map(|entry| entry.len() + 2).sum();
        (size <= Token::EXTENDED_BYTES_MAX).then_some(()).ok_or(Token::TOO_LARGE)
    }

    /// The token after this edit. It may be too large.
    pub fn applied_to(&self, token: &Token) -> Token {
        let mut token = token.clone();
        for entry in &self.entries {
            if !self.is_grant {
                token.logs.retain(|own| own != entry);
            } else if !token.logs.contains(entry) {
                token.logs.push(entry.clone());
            }
        }
        token
    }
}

/// The block of a replicated edit. It has the kind `RevokeToken`, which a full disk accepts, and
/// needs feature level 9.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EditCommand {
    /// The newest token number that the client has seen. It keeps a delayed copy of the request
    /// from undoing a later withdrawal, or from changing a later token of the same name.
    pub seen: u64,
    pub edit: TokenEdit,
}

impl EditCommand {
    /// No name of a token begins with this byte, which is not UTF-8.
    const MARKER: u8 = 0xff;

    pub fn to_block(&self) -> Vec<u8> {
        let mut block = vec![EditCommand::MARKER];
        self.put(&mut block);
        block
    }

    pub fn from_block(block: &[u8]) -> Option<EditCommand> {
        EditCommand::decode(block.strip_prefix(&[EditCommand::MARKER])?)
    }
}

encode_structs! {
    TokenEdit { name, is_grant, entries }
    EditCommand { seen, edit }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_has_one_encoding_with_or_without_verifiers() {
        let token = Token { name: "a".into(), logs: vec!["read:b".into()], ..Token::default() };
        let bare = TokenRecord::from(StoredToken { hash: [7; 32], token });
        assert_eq!(bare.encode(), bare.stored.encode());
        let verifiers =
            Verifiers { iterations: 9, salt: [1; 16], sha256: [2; 64], sha512: [3; 128] };
        let whole = TokenRecord { verifiers: Some(Box::new(verifiers)), ..bare.clone() };
        let bytes = whole.encode();
        for size in 0..bytes.len() {
            let expected = (size == bare.encode().len()).then(|| bare.clone());
            assert_eq!(TokenRecord::decode(&bytes[..size]), expected, "{size}");
        }
        assert_eq!(TokenRecord::decode(&[&bytes[..], &[0]].concat()), None);
        assert_eq!(TokenRecord::decode(&bytes), Some(whole));
    }
}
