//! Access tokens and the requests that manage them. A token permits certain actions on certain
//! logs, with an optional expiry and quota.
//!
//! A [`Token`] is stored in the replicated state together with the hash of its [`Secret`]. A
//! decoded token is always valid, and has exactly one encoding.
//!
//! ```text
//! token    name text, actions u8, expiry in ms since 1970 u64 (0: never), quota 4 x u64 (0: none),
//!          patterns of logs, patterns of basins (each: count u8, texts), S2's scope text
//! request  kind u8, then: 1 token, secret text; 2 name text; 3 after text;
//!          4 secret text, linearizable u8; 5 by text, action text, subject text; 6 after text
//! ```

mod acl;
pub mod records;
mod rule;

use std::fmt;

use serde::Serialize;

use crate::error::WireError;
use crate::fields::{FieldReader, FieldWriter};
use crate::ids::GroupId;
use crate::kind::FrameKind;
use crate::quota::Quota;

pub use rule::{Permission, Rule};

/// The maximum length of each text field in an audit note, in bytes.
const NOTE_BYTES_MAX: usize = 1024;

/// The prefixes of the logs in which gateways keep their own data.
const SHIELDED_PREFIXES: [&str; 2] = ["s2/", "loggos/kafka/"];

/// The prefix of a secret that stands for a certificate's subject. Ordinary secrets contain no
/// space, so they cannot collide with such a secret, and older nodes reject it.
const CERTIFICATE_PREFIX: &str = "certificate ";
/// Like [`CERTIFICATE_PREFIX`], for a secret that stands for the hash of another.
const HASH_PREFIX: &str = "hash ";
const RANDOM_PREFIX: &str = "loggos_";

/// The secret that a client presents to authenticate with a token. `Debug` does not print it.
#[derive(Clone, Eq)]
pub struct Secret(String);

impl Secret {
    /// The maximum length of a secret, in bytes.
    pub const BYTES_MAX: usize = 256;
    /// The maximum length of a secret in a frame: a certificate's subject plus a gateway's own
    /// secret.
    pub(crate) const ENCODED_BYTES_MAX: usize =
        CERTIFICATE_PREFIX.len() + 2 * Secret::BYTES_MAX + 1;

    /// Parses a secret, ignoring surrounding whitespace. Returns `None` unless it consists of 1 to
    /// [`Secret::BYTES_MAX`] visible ASCII characters.
    pub fn new(text: &str) -> Option<Secret> {
        let text = text.trim();
        let is_valid = (1..=Secret::BYTES_MAX).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_graphic());
        is_valid.then(|| Secret(text.to_owned()))
    }

    /// Creates a secret from random bytes. Its prefix lets scanners detect leaked secrets.
    pub fn of_random(bytes: [u8; 32]) -> Secret {
        Secret(with_hex(RANDOM_PREFIX, bytes))
    }

    /// Whether this begins like the secrets that Loggos generates.
    pub fn looks_generated(&self) -> bool {
        self.0.starts_with(RANDOM_PREFIX)
    }

    /// Stands in for the secret of a token that is bound to a certificate's subject. Anybody can
    /// build this value, so it authenticates nobody unless it is [vouched for](Secret::vouched_by).
    ///
    /// # Errors
    /// If a token cannot be bound to this subject.
    pub fn of_certificate(subject: &str) -> Result<Secret, &'static str> {
        if !(1..=Secret::BYTES_MAX).contains(&subject.len()) || subject.contains(char::is_control) {
            Err("a certificate's subject must have 1 to 256 bytes and no control characters")
        } else if subject.trim() != subject {
            Err("a certificate's subject must not begin or end with a space")
        } else {
            Ok(Secret(format!("{CERTIFICATE_PREFIX}{subject}")))
        }
    }

    /// The subject that was passed to [`Secret::of_certificate`].
    pub fn certificate_subject(&self) -> Option<&str> {
        self.0.strip_prefix(CERTIFICATE_PREFIX)?.lines().next()
    }

    /// Stands in for the secret with this hash, which a client has proved to know without sending
    /// it. Like a certificate's subject, it must be [vouched for](Secret::vouched_by).
    #[doc(hidden)]
    pub fn of_hash(hash: [u8; 32]) -> Secret {
        Secret(with_hex(HASH_PREFIX, hash))
    }

    /// The hash that was passed to [`Secret::of_hash`].
    #[doc(hidden)]
    pub fn known_hash(&self) -> Option<[u8; 32]> {
        let (digits, mut hash) = (self.0.strip_prefix(HASH_PREFIX)?, [0; 32]);
        for (index, byte) in hash.iter_mut().enumerate() {
            *byte = u8::from_str_radix(digits.get(2 * index..2 * index + 2)?, 16).ok()?;
        }
        Some(hash)
    }

    /// If this value only stands in for a secret, returns it without any voucher.
    #[doc(hidden)]
    pub fn stand_in(&self) -> Option<Secret> {
        match self.certificate_subject() {
            Some(subject) => Secret::of_certificate(subject).ok(),
            None => self.known_hash().map(Secret::of_hash),
        }
    }

    /// The secret that a gateway presents for a client whose certificate it has verified. `admin`
    /// is the gateway's own secret. Ordinary secrets need no voucher, and are returned unchanged.
    #[must_use]
    pub fn vouched_by(&self, admin: &Secret) -> Secret {
        match self.stand_in() {
            Some(Secret(stand_in)) => Secret(format!("{stand_in}\n{}", admin.0)),
            None => self.clone(),
        }
    }

    /// The gateway's secret that was passed to [`Secret::vouched_by`]. It is always an ordinary
    /// secret, never a certificate's.
    pub fn voucher(&self) -> Option<Secret> {
        Secret::new(self.0.split_once('\n')?.1)
    }

    /// The text itself, to be sent or shown once.
    pub fn expose(&self) -> &str {
        &self.0
    }

    pub(crate) fn read(fields: &mut FieldReader<'_>) -> Result<Secret, WireError> {
        Secret::decode(fields.text()?).ok_or_else(|| fields.malformed("invalid secret"))
    }

    fn decode(text: &str) -> Option<Secret> {
        if !text.starts_with(CERTIFICATE_PREFIX) && !text.starts_with(HASH_PREFIX) {
            return Secret::new(text);
        }
        let (claim, voucher) = text.split_once('\n').unzip();
        let claim = Secret(claim.unwrap_or(text).to_owned());
        let stand_in = claim.stand_in().filter(|valid| *valid == claim)?;
        match voucher {
            Some(voucher) => Some(stand_in.vouched_by(&Secret::new(voucher)?)),
            None => Some(stand_in),
        }
    }
}

fn with_hex(prefix: &str, bytes: [u8; 32]) -> String {
    bytes.iter().fold(prefix.to_owned(), |text, byte| format!("{text}{byte:02x}"))
}

/// Compares secrets of equal length in constant time.
impl PartialEq for Secret {
    fn eq(&self, other: &Secret) -> bool {
        let pairs = self.0.bytes().zip(other.0.bytes());
        self.0.len() == other.0.len()
            && pairs.fold(0, |differs, (a, b)| std::hint::black_box(differs | (a ^ b))) == 0
    }
}

impl std::hash::Hash for Secret {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.0.hash(state);
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

/// An action that an access token can permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    /// Append records, and raise fences.
    Append,
    /// Read and follow records.
    Read,
    /// Drop the records below a position.
    Trim,
    /// Create and delete logs, and set their retention.
    Manage,
    /// Every action on every log, plus access to members, tokens and the audit log.
    Admin,
}

impl Action {
    /// Every action, in the order of their bits.
    pub const ALL: [Action; 5] =
        [Action::Append, Action::Read, Action::Trim, Action::Manage, Action::Admin];

    /// The name used in flags and messages.
    pub fn name(self) -> &'static str {
        ["append", "read", "trim", "manage", "admin"][self as usize]
    }
}

/// The permissions of a secret's holder. A pattern is a name, or a prefix followed by `*`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Token {
    /// The token's name, which is unique in the cluster and appears in the audit log.
    pub name: String,
    /// The permitted actions, in the order of [`Action::ALL`]. A token with no actions can still
    /// read status and metrics.
    pub actions: Vec<Action>,
    /// The patterns of the logs that the actions are permitted on. An entry can also be a [`Rule`],
    /// which has its own permission.
    pub logs: Vec<String>,
    /// The patterns of the S2 basins that the actions are permitted on.
    pub basins: Vec<String>,
    /// The time at which the token expires, in milliseconds since 1970.
    pub expires_ms: Option<u64>,
    /// The quota shared by all holders of the token.
    pub quota: Quota,
    /// The scope of a token issued through the S2 API, as JSON. Nodes store it without interpreting
    /// it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub s2_scope: Option<String>,
}

impl Token {
    /// The maximum encoded size of a token without rules, in bytes.
    pub const BYTES_MAX: usize = 2048;
    /// The maximum encoded size of a token with rules, in bytes.
    pub const EXTENDED_BYTES_MAX: usize = 6144;
    /// The name under which the root token acts.
    pub const ROOT_NAME: &str = "root";
    /// The prefix of the names of audit logs.
    pub const AUDIT_PREFIX: &str = "loggos/audit/";
    /// The feature level required for access tokens.
    pub const FEATURE_LEVEL: u16 = 1;
    /// The feature level required for tokens that are bound to a certificate's subject.
    pub const CERTIFICATE_FEATURE_LEVEL: u16 = 4;

    const NAME_BYTES_MAX: usize = 96;
    const PATTERNS_MAX: usize = 32;
    const ENTRIES_MAX: usize = u8::MAX as usize;
    const TOO_LARGE: &str = "a token must not exceed 255 rules or 6144 bytes";

    /// The root token, which permits everything.
    pub fn root() -> Token {
        Token {
            name: Token::ROOT_NAME.to_owned(),
            actions: vec![Action::Admin],
            ..Token::default()
        }
    }

    /// The name of a group's audit log: the first candidate name that maps to that group.
    pub fn audit_log(group: GroupId, group_count: u16) -> String {
        group.own_log_name(Token::AUDIT_PREFIX, group_count)
    }

    /// Whether `pattern` matches `name`.
    pub fn matches(pattern: &str, name: &str) -> bool {
        pattern.strip_suffix('*').map_or(pattern == name, |prefix| name.starts_with(prefix))
    }

    /// The entries of [`Token::logs`] that have their own permission.
    pub fn rules(&self) -> impl Iterator<Item = Rule<'_>> {
        self.logs.iter().filter_map(|entry| Rule::parse(entry))
    }

    /// The feature level that a cluster needs to store this token.
    pub fn feature_level(&self) -> u16 {
        if self.rules().next().is_some() { Rule::FEATURE_LEVEL } else { Token::FEATURE_LEVEL }
    }

    /// Whether the token includes this action, regardless of its log patterns.
    pub fn has(&self, action: Action) -> bool {
        let by_rule = |wanted| self.rules().any(|rule| rule.permission.implies(wanted));
        self.actions.iter().any(|own| *own == action || *own == Action::Admin)
            || Permission::of_action(action).is_some_and(by_rule)
    }

    /// Whether the token may see the named log, including its settings and tail.
    ///
    /// The logs that back the S2 API, and the internal logs of the Kafka API, are accessible only
    /// through patterns that name them explicitly, or with a backup token, which only reads `*`.
    /// One invalid record in them could break that API for all users.
    pub fn sees(&self, log: &str) -> bool {
        self.is_admin() || self.has_pattern_for(log) || self.has_rule(Permission::Describe, log)
    }

    /// Whether the token permits `action` on the named log.
    pub fn permits(&self, action: Action, log: &str) -> bool {
        Permission::of_action(action).map_or(self.is_admin(), |wanted| self.allows(wanted, log))
    }

    /// Like [`Token::permits`], but also for the finer permissions of Kafka's ACLs. A plain pattern
    /// grants a permission through the action that includes it.
    pub fn allows(&self, permission: Permission, log: &str) -> bool {
        let has_action = permission.action().is_some_and(|action| self.actions.contains(&action));
        self.is_admin()
            || (has_action && self.has_pattern_for(log))
            || self.has_rule(permission, log)
    }

    fn is_admin(&self) -> bool {
        self.actions.contains(&Action::Admin)
    }

    fn has_pattern_for(&self, log: &str) -> bool {
        let is_for_backups = |pattern: &str| pattern == "*" && self.actions == [Action::Read];
        self.logs.iter().any(|pattern| {
            Token::matches(pattern, log)
                && !pattern.contains(':')
                && (passes_shield(pattern, log) || is_for_backups(pattern))
        }) && !log.starts_with(Token::AUDIT_PREFIX)
    }

    fn has_rule(&self, wanted: Permission, log: &str) -> bool {
        self.rules().any(|Rule { permission, pattern }| {
            permission.implies(wanted)
                && Token::matches(pattern, log)
                && passes_shield(pattern, log)
        }) && !log.starts_with(Token::AUDIT_PREFIX)
    }

    /// Whether it has expired at this time, in milliseconds since 1970.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms)
    }

    /// Checks the token, and returns the reason if it is invalid.
    pub fn validate(&self) -> Result<(), &'static str> {
        self.logs.iter().try_for_each(|entry| rule::check_entry(entry))?;
        self.basins.iter().try_for_each(|pattern| rule::check_pattern(pattern))?;
        let (rules, size) = (self.rules().count(), self.encode().len());
        // The limits without rules hold for the rest, so withdrawing a rule keeps a token valid.
        let rule_bytes: usize = self.rules().map(|rule| 2 + rule.to_string().len()).sum();
        Token::check_name(&self.name)?;
        if !self.actions.is_sorted_by(|a, b| a < b) {
            Err("a token's actions must be in order, without duplicates")
        } else if (self.logs.len() - rules).max(self.basins.len()) > Token::PATTERNS_MAX {
            Err("a token may have at most 32 log patterns and 32 basin patterns")
        } else if self.expires_ms == Some(0) || self.quota.limits().contains(&Some(0)) {
            Err("a token's expiry and limits must be above 0")
        } else if self.s2_scope.as_deref() == Some("")
            || size.saturating_sub(rule_bytes) > Token::BYTES_MAX
        {
            Err("a token must not exceed 2048 bytes")
        } else if self.logs.len() > Token::ENTRIES_MAX || size > Token::EXTENDED_BYTES_MAX {
            Err(Token::TOO_LARGE)
        } else {
            Ok(())
        }
    }

    /// Checks that a token can be created with this name.
    #[doc(hidden)]
    pub fn check_name(name: &str) -> Result<(), &'static str> {
        if !(1..=Token::NAME_BYTES_MAX).contains(&name.len()) || name.contains(char::is_control) {
            Err("a token's name must have 1 to 96 bytes and no control characters")
        } else if name == Token::ROOT_NAME {
            Err("the name `root` belongs to the root token")
        } else {
            Ok(())
        }
    }

    /// Returns the encoding that the members replicate.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_text(&self.name, Token::BYTES_MAX);
        out.put_u8(self.actions.iter().fold(0, |bits, action| bits | 1 << *action as u8));
        out.put_u64(self.expires_ms.unwrap_or(0));
        self.quota.limits().into_iter().for_each(|limit| out.put_u64(limit.unwrap_or(0)));
        for patterns in [&self.logs, &self.basins] {
            out.put_u8(patterns.len() as u8);
            patterns.iter().for_each(|pattern| out.put_text(pattern, Token::EXTENDED_BYTES_MAX));
        }
        out.put_text(self.s2_scope.as_deref().unwrap_or_default(), Token::BYTES_MAX);
        out
    }

    /// Decodes a token. Returns `None` unless `bytes` hold exactly one valid token.
    pub fn decode(bytes: &[u8]) -> Option<Token> {
        let fields = &mut FieldReader::new(FrameKind::Access, bytes);
        Token::read(fields).ok().filter(|token| fields.end().is_ok() && token.validate().is_ok())
    }

    /// The tokens of a [`crate::Response::Tokens`]. The root token may be among them.
    ///
    /// # Errors
    /// [`WireError::Malformed`] if the encoding is invalid.
    pub fn decode_all(bytes: &[u8]) -> Result<Vec<Token>, WireError> {
        let (fields, mut tokens) = (&mut FieldReader::new(FrameKind::Tokens, bytes), Vec::new());
        while fields.end().is_err() {
            tokens.push(Token::read(fields)?);
        }
        Ok(tokens)
    }

    fn read(fields: &mut FieldReader<'_>) -> Result<Token, WireError> {
        let (name, bits) = (fields.text()?.to_owned(), fields.u8()?);
        if bits >> Action::ALL.len() != 0 {
            return Err(fields.malformed("an unknown action"));
        }
        let actions = Action::ALL.into_iter().filter(|of| bits >> *of as u8 & 1 == 1).collect();
        let mut limit = || fields.u64().map(|number| (number > 0).then_some(number));
        let expires_ms = limit()?;
        let quota = Quota {
            connections: limit()?,
            requests_per_s: limit()?,
            write_bytes_per_s: limit()?,
            read_bytes_per_s: limit()?,
        };
        let mut patterns = || -> Result<Vec<String>, WireError> {
            (0..fields.u8()?).map(|_| fields.text().map(str::to_owned)).collect()
        };
        let (logs, basins) = (patterns()?, patterns()?);
        let s2_scope = Some(fields.text()?.to_owned()).filter(|scope| !scope.is_empty());
        Ok(Token { name, actions, logs, basins, expires_ms, quota, s2_scope })
    }
}

/// Whether the log is not one of a gateway's, or the pattern names those explicitly.
fn passes_shield(pattern: &str, log: &str) -> bool {
    let shield = SHIELDED_PREFIXES.into_iter().find(|prefix| log.starts_with(prefix));
    shield.is_none_or(|prefix| pattern.starts_with(prefix))
}

/// An access token request from an administrator or a gateway. Each group keeps its own copy of the
/// tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessRequest {
    /// Create this token with this secret. The request is safe to repeat.
    Create(Token, Secret),
    /// Revoke the token with this name.
    Revoke(String),
    /// List the next page of tokens whose names sort after this one, in name order.
    List(String),
    /// Return the token for this secret, if it is valid.
    Check {
        /// The secret that the gateway's client presented.
        secret: Secret,
        /// Whether the reply must reflect every acknowledged revocation.
        is_linearizable: bool,
    },
    /// Write to the audit log what a gateway is about to do for one of its clients.
    Note {
        /// The name of that client's token.
        by: String,
        /// The action, such as `create-stream`.
        action: String,
        /// The object of the action.
        subject: String,
    },
    /// Like [`AccessRequest::List`], with the hashes of the secrets, for a backup. Only for nodes
    /// that know feature level 2.
    Export(String),
}

/// A token as the cluster stores it, with the hash of its secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredToken {
    /// The SHA-256 of the secret.
    pub hash: [u8; 32],
    /// What the secret permits.
    pub token: Token,
}

impl StoredToken {
    /// The hash, followed by the token.
    pub fn encode(&self) -> Vec<u8> {
        [&self.hash[..], &self.token.encode()].concat()
    }

    /// Decodes what [`StoredToken::encode`] has written.
    pub fn decode(bytes: &[u8]) -> Option<StoredToken> {
        let (hash, token) = bytes.split_first_chunk()?;
        Some(StoredToken { hash: *hash, token: Token::decode(token)? })
    }

    /// The tokens of a [`crate::Response::StoredTokens`].
    ///
    /// # Errors
    /// [`WireError::Malformed`] when the bytes are not a list of tokens.
    pub fn decode_all(bytes: &[u8]) -> Result<Vec<StoredToken>, WireError> {
        let fields = &mut FieldReader::new(FrameKind::StoredTokens, bytes);
        let mut tokens = Vec::new();
        while fields.end().is_err() {
            let mut hash = [0; 32];
            for byte in &mut hash {
                *byte = fields.u8()?;
            }
            tokens.push(StoredToken { hash, token: Token::read(fields)? });
        }
        Ok(tokens)
    }
}

impl AccessRequest {
    /// Returns the encoding used in a request frame.
    pub fn encode(&self) -> Vec<u8> {
        let texts = |kind, texts: &[&str]| {
            let mut out = vec![kind];
            texts.iter().for_each(|text| out.put_text(text, NOTE_BYTES_MAX));
            out
        };
        match self {
            AccessRequest::Create(token, secret) => {
                let mut out = [&[1][..], &token.encode()].concat();
                out.put_text(secret.expose(), Secret::ENCODED_BYTES_MAX);
                out
            }
            AccessRequest::Revoke(name) => texts(2, &[name]),
            AccessRequest::List(after) => texts(3, &[after]),
            AccessRequest::Check { secret, is_linearizable } => {
                [texts(4, &[secret.expose()]), vec![u8::from(*is_linearizable)]].concat()
            }
            AccessRequest::Note { by, action, subject } => texts(5, &[by, action, subject]),
            AccessRequest::Export(after) => texts(6, &[after]),
        }
    }

    /// Decodes a request, which must fill all of `bytes`. A token to be created is not validated.
    ///
    /// # Errors
    /// [`WireError::Malformed`] if the encoding is invalid.
    pub fn decode(bytes: &[u8]) -> Result<AccessRequest, WireError> {
        let f = &mut FieldReader::new(FrameKind::Access, bytes);
        let text = |f: &mut FieldReader<'_>| match f.text()? {
            text if text.len() <= NOTE_BYTES_MAX => Ok(text.to_owned()),
            _ => Err(f.malformed("a text is too long")),
        };
        let request = match f.u8()? {
            1 => AccessRequest::Create(Token::read(f)?, Secret::read(f)?),
            2 => AccessRequest::Revoke(text(f)?),
            3 => AccessRequest::List(text(f)?),
            4 => AccessRequest::Check { secret: Secret::read(f)?, is_linearizable: f.flag()? },
            5 => AccessRequest::Note { by: text(f)?, action: text(f)?, subject: text(f)? },
            6 => AccessRequest::Export(text(f)?),
            _ => return Err(f.malformed("an unknown request about tokens")),
        };
        f.end().map(|()| request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> Token {
        Token {
            name: "billing".to_owned(),
            actions: vec![Action::Append, Action::Trim],
            logs: vec!["orders".to_owned(), "eu/*".to_owned()],
            expires_ms: Some(9),
            quota: Quota { read_bytes_per_s: Some(5), ..Quota::default() },
            ..Token::default()
        }
    }

    #[test]
    fn permits_its_actions_on_its_logs_only() {
        let token = token();
        assert!(token.permits(Action::Append, "orders") && token.permits(Action::Trim, "eu/a/b"));
        assert!(!token.permits(Action::Read, "orders") && !token.permits(Action::Admin, "orders"));
        for other in ["orders2", "order", "eu", "us/eu/a"] {
            assert!(!token.permits(Action::Append, other), "{other}");
        }
        assert!(!token.has_expired(8) && token.has_expired(9));
    }

    #[test]
    fn no_pattern_reaches_an_audit_log() {
        let audit = Token::audit_log(GroupId(2), 5);
        assert_eq!(GroupId::of_log_name(&audit, 5), GroupId(2));
        let all = Token { logs: vec!["*".to_owned(), audit.clone()], ..token() };
        assert!(all.sees("default") && !all.sees(&audit));
        assert!(Token::root().permits(Action::Read, &audit));
    }

    #[test]
    fn only_explicit_patterns_and_backups_reach_kafkas_internal_logs() {
        let sees = |action, pattern: &str, log| {
            Token { actions: vec![action], logs: vec![pattern.to_owned()], ..token() }.sees(log)
        };
        let catalog = "loggos/kafka/topics";
        assert!(!sees(Action::Append, "*", catalog) && !sees(Action::Read, "loggos/*", catalog));
        assert!(sees(Action::Read, "*", catalog) && sees(Action::Trim, "loggos/kafka/*", catalog));
        assert!(sees(Action::Append, "*", "kafka/orders/0"));
    }

    #[test]
    fn rule_grants_only_its_own_permission() {
        let logs = ["orders", "read:in/*", "create:kafka/t/*", "delete:old", "all:s2*"];
        let token = Token { logs: logs.map(str::to_owned).into(), ..token() };
        assert_eq!((token.validate(), token.feature_level()), (Ok(()), Rule::FEATURE_LEVEL));
        for (log, expected) in [
            ("orders", &[Action::Append, Action::Trim][..]),
            ("in/a", &[Action::Read]),
            ("kafka/t/0", &[]),
            ("old", &[Action::Trim]),
            ("s2x", &Action::ALL[..4]),
        ] {
            let permitted = Action::ALL.into_iter().filter(|action| token.permits(*action, log));
            assert_eq!(Vec::from_iter(permitted), expected, "{log}");
            assert_eq!(token.sees(log), !expected.is_empty(), "{log}");
        }
        assert!(token.allows(Permission::Create, "kafka/t/0"));
        assert!(!token.allows(Permission::Delete, "kafka/t/0") && !token.has(Action::Admin));
        assert!(!token.sees("s2/catalog") && !token.sees("read:in/a"));
    }

    #[test]
    fn rules_have_their_own_limits() {
        let with = |count: usize, size: usize| {
            let logs = (0..count).map(|index| format!("read:{index:0size$}")).collect();
            Token { logs, ..token() }
        };
        for token in [with(255, 10), with(1, 6000)] {
            assert_eq!(Token::decode(&token.encode()), Some(token));
        }
        for token in [with(256, 10), with(100, 60), with(1, 7000)] {
            assert_eq!(token.validate(), Err(Token::TOO_LARGE));
        }
    }

    #[test]
    fn secret_of_a_hash_cannot_be_typed_and_survives_a_frame() {
        let (bare, admin) = (Secret::of_hash([0xab; 32]), Secret::of_random([1; 32]));
        let vouched = bare.vouched_by(&admin);
        assert_eq!((bare.voucher(), vouched.voucher()), (None, Some(admin.clone())));
        assert_eq!((Secret::new(bare.expose()), admin.stand_in()), (None, None));
        assert_eq!(Secret::decode(&format!("{}0", bare.expose())), None);
        for secret in [bare, vouched] {
            assert_eq!(secret.known_hash(), Some([0xab; 32]));
            assert_eq!(Secret::decode(secret.expose()), Some(secret));
        }
    }

    #[test]
    fn has_one_encoding() {
        let bytes = token().encode();
        assert_eq!(Token::decode(&bytes), Some(token()));
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(Token::decode(&flipped).is_none_or(|other| other.encode() == flipped));
            assert_eq!(Token::decode(&bytes[..bit / 8]), None);
        }
    }

    #[test]
    fn secret_of_a_certificate_cannot_be_typed_and_survives_a_frame() {
        let longest = "x".repeat(Secret::BYTES_MAX);
        let (bare, admin) =
            (Secret::of_certificate(&longest).unwrap(), Secret::new(&longest).unwrap());
        let vouched = bare.vouched_by(&admin);
        assert_eq!((bare.voucher(), vouched.voucher()), (None, Some(admin)));
        for secret in [bare, vouched] {
            assert_eq!(secret.certificate_subject(), Some(&*longest));
            let request = AccessRequest::Create(token(), secret);
            assert_eq!(AccessRequest::decode(&request.encode()), Ok(request));
        }
        assert_eq!(Secret::new(Secret::of_certificate("a").unwrap().expose()), None);
        for subject in ["", " ", "a ", "a\nb", &format!("{longest}x")] {
            assert!(Secret::of_certificate(subject).is_err(), "{subject:?}");
        }
    }

    #[test]
    fn secret_is_not_printed() {
        let secret = Secret::of_random([0xab; 32]);
        let request = AccessRequest::Create(token(), secret.clone());
        assert_eq!(AccessRequest::decode(&request.encode()), Ok(request.clone()));
        assert!(!format!("{request:?}").contains("abab"));
        assert_ne!(secret, Secret::of_random([0xaa; 32]));
        assert_eq!(Secret::new("a b"), None);
    }
}
