//! Translates between ACLs and the patterns and rules of an access token.

use loggos_client::{Action, Permission, Rule, Token};
use loggos_protocol::transaction::KAFKA_PREFIX;

use crate::api::operations::{self, CLUSTER_SCOPE, on_group_with, on_topic_with};
use crate::error::{Code, Failure};
use crate::groups::scope_name;
use crate::topics::{has_shared_prefix, log_prefix};
use crate::wire::{Decoded, Reader, Writer};

pub(super) const WILDCARD: &str = "*";
pub(super) const USER_PREFIX: &str = "User:";
pub(super) const ALLOW: i8 = 3;

const TOPIC: i8 = 2;
const GROUP: i8 = 3;
const CLUSTER: i8 = 4;
const TRANSACTIONAL_ID: i8 = 5;

pub(super) const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;

/// The resources that an ACL applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pattern {
    pub(super) resource: i8,
    pub(super) name: String,
    pub(super) kind: i8,
}

/// The prefix of the names by which tokens cover resources of this type.
fn root_of(resource: i8) -> Option<String> {
    match resource {
        TOPIC => Some("kafka/".to_owned()),
        GROUP => Some(scope_name("")),
        TRANSACTIONAL_ID => Some(KAFKA_PREFIX.to_owned()),
        _ => None,
    }
}

impl Pattern {
    fn new(resource: i8, name: &str, kind: i8) -> Pattern {
        Pattern { resource, name: name.to_owned(), kind }
    }

    /// Translates a token's pattern of log names. Returns `None` if it covers no resource of this
    /// type.
    fn of(resource: i8, logs: &str) -> Option<Pattern> {
        let Some(root) = root_of(resource) else {
            return (logs == CLUSTER_SCOPE).then(|| Pattern::new(CLUSTER, logs, LITERAL));
        };
        let (name, kind) = match logs.strip_suffix('*') {
            Some(prefix) if root.starts_with(prefix) => (WILDCARD, LITERAL),
            Some(prefix) => (prefix.strip_prefix(&root)?, PREFIXED),
            None => (logs.strip_prefix(&root)?, LITERAL),
        };
        match name.split_once('/') {
            Some((topic, _partitions)) if resource == TOPIC => {
                Some(Pattern::new(TOPIC, topic, LITERAL))
            }
            None if resource == TOPIC && !logs.ends_with('*') => None,
            _ => Some(Pattern::new(resource, name, kind)),
        }
    }

    /// The inverse of [`Pattern::of`], if there is one.
    fn to_logs(&self) -> Option<String> {
        let (root, name) = (root_of(self.resource).unwrap_or_default(), &self.name);
        let logs = match (self.resource, self.kind) {
            (_, PREFIXED) => format!("{root}{name}*"),
            (TOPIC, _) if has_shared_prefix(name) => return None,
            (TOPIC, _) if name != WILDCARD => log_prefix(name) + "*",
            _ => format!("{root}{name}"),
        };
        (!name.is_empty() && Pattern::of(self.resource, &logs).as_ref() == Some(self))
            .then_some(logs)
    }

    pub(super) fn applies_to(&self, name: &str) -> bool {
        if self.kind == PREFIXED {
            name.starts_with(&self.name)
        } else {
            [name, WILDCARD].contains(&&*self.name)
        }
    }

    pub(super) fn write(&self, out: &mut Writer) {
        out.i8(self.resource);
        out.string(&self.name);
        out.since(1, |out| out.i8(self.kind));
    }
}

/// The operations that an ACL on this type of resource can allow. Those that change the cluster
/// are missing, because they need a token with `admin`.
fn operations_on(resource: i8) -> &'static [(i32, Permission)] {
    use operations::*;
    const ON_CLUSTER: [(i32, Permission); 4] = [
        (IDEMPOTENT_WRITE, Permission::Append),
        (CREATE, Permission::Create),
        (DESCRIBE, Permission::Describe),
        (DESCRIBE_CONFIGS, Permission::DescribeConfigs),
    ];
    if resource == CLUSTER { &ON_CLUSTER } else { &PERMISSIONS }
}

/// An ACL that allows a user one operation from any host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Binding {
    pub(super) pattern: Pattern,
    /// The name of the token.
    pub(super) user: String,
    pub(super) operation: i8,
}

impl Binding {
    /// Reads an ACL. The inner error says why no token could have it.
    pub(super) fn read(input: &mut Reader) -> Decoded<Result<Binding, Failure>> {
        let (resource, name) = (input.i8()?, input.string()?);
        let pattern =
            Pattern { resource, name, kind: input.since(1, Reader::i8)?.unwrap_or(LITERAL) };
        let (principal, host) = (input.string()?, input.string()?);
        let (operation, permission) = (input.i8()?, input.i8()?);
        let why = match principal.strip_prefix(USER_PREFIX) {
            _ if permission != ALLOW => {
                "only ALLOW is supported: everything else is denied already"
            }
            _ if host != WILDCARD => "the host must be `*`, because a token is valid from anywhere",
            None | Some(WILDCARD) => "the principal must be `User:` and the name of one token",
            Some(user) => return Ok(Ok(Binding { pattern, user: user.to_owned(), operation })),
        };
        Ok(Err(Code::InvalidRequest.because(why)))
    }

    /// Writes the fields that follow the pattern.
    pub(super) fn write_entry(&self, out: &mut Writer) {
        out.string(&format!("{USER_PREFIX}{}", self.user));
        out.string(WILDCARD);
        out.i8(self.operation);
        out.i8(ALLOW);
    }

    /// The rule that grants exactly this ACL.
    pub(super) fn to_rule(&self) -> Result<String, Failure> {
        let Pattern { resource, name, .. } = &self.pattern;
        let logs = self.pattern.to_logs().ok_or_else(|| {
            Code::InvalidRequest.because(format!(
                "{name:?} is not a name or a prefix of topics, groups or transactional ids that a \
                 token can cover"
            ))
        })?;
        let mut known = operations_on(*resource).iter();
        let Some((_, permission)) = known.find(|(bit, _)| bit.ilog2() as i8 == self.operation)
        else {
            return Err(Code::InvalidRequest.because(match *resource {
                CLUSTER => {
                    "this operation on the cluster needs `loggos token create --allow admin`"
                }
                _ => "this operation does not apply to this resource",
            }));
        };
        Ok(Rule::new(*permission, &logs).to_string())
    }

    /// The ACLs that describe a token, each with the entry of [`Token::logs`] that it comes from.
    /// Those of `admin` have none.
    pub(super) fn all_of(token: &Token) -> Vec<(Binding, Option<&str>)> {
        let mut all = Vec::new();
        let mut add = |resource, logs, operations: i32, entry| {
            let Some(pattern) = Pattern::of(resource, logs) else { return };
            for operation in (0..i32::BITS as i8).filter(|bit| operations & (1 << bit) != 0) {
                let (pattern, user) = (pattern.clone(), token.name.clone());
                all.push((Binding { pattern, user, operation }, entry));
            }
        };
        for resource in [TOPIC, GROUP, CLUSTER, TRANSACTIONAL_ID] {
            if token.has(Action::Admin) {
                let everything = if resource == CLUSTER { CLUSTER_SCOPE } else { WILDCARD };
                add(resource, everything, operations::ALL, None);
            }
            for entry in &token.logs {
                let (logs, operations) = match Rule::parse(entry) {
                    Some(rule) => (rule.pattern, of_rule(resource, rule.permission)),
                    None => (entry.as_str(), of_actions(resource, &token.actions)),
                };
                add(resource, logs, operations, Some(entry.as_str()));
            }
        }
        all
    }
}

fn of_rule(resource: i8, permission: Permission) -> i32 {
    if permission == Permission::Manage {
        return of_actions(resource, &[Action::Manage]);
    }
    let found = operations_on(resource).iter().find(|(_, known)| *known == permission);
    found.map_or(0, |(bit, _)| *bit)
}

fn of_actions(resource: i8, actions: &[Action]) -> i32 {
    let allows = |wanted: Permission| wanted.action().is_some_and(|of| actions.contains(&of));
    match resource {
        TOPIC => on_topic_with(allows),
        GROUP => on_group_with(allows(Permission::Read), allows),
        TRANSACTIONAL_ID if allows(Permission::Append) => operations::WRITE | operations::DESCRIBE,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_of_logs_becomes_one_of_topics_or_groups() {
        let all = Some((WILDCARD, LITERAL));
        for (logs, expected) in [
            ("*", [all, all]),
            ("kafka*", [all, all]),
            ("kafka/*", [all, None]),
            ("kafka/shop*", [Some(("shop", PREFIXED)), None]),
            ("kafka/shop/*", [Some(("shop", LITERAL)), None]),
            ("kafka/shop/0", [Some(("shop", LITERAL)), None]),
            ("kafka/shop", [None, None]),
            ("kafka-groups/a", [None, Some(("a", LITERAL))]),
            ("kafka-groups/a/*", [None, Some(("a/", PREFIXED))]),
            ("shop*", [None, None]),
        ] {
            let found = [TOPIC, GROUP].map(|resource| Pattern::of(resource, logs));
            let found = found.each_ref().map(|of| of.as_ref().map(|of| (&*of.name, of.kind)));
            assert_eq!(found, expected, "{logs}");
        }
    }

    #[test]
    fn a_literal_acl_covers_no_other_topic() {
        let other = log_prefix(&"t".repeat(249));
        for length in 1..249 {
            let logs = Pattern::new(TOPIC, &"t".repeat(length), LITERAL).to_logs();
            assert!(logs.is_none_or(|of| !other.starts_with(of.trim_end_matches('*'))), "{length}");
        }
    }

    #[test]
    fn every_accepted_acl_is_described_exactly_as_it_was_created() {
        let long = "t".repeat(249);
        let names = ["", "*", "a", "a*", "a/b", "my group: 1", CLUSTER_SCOPE, &long];
        let mut accepted = 0;
        for (resource, kind) in (0..8).flat_map(|resource| (0..6).map(move |it| (resource, it))) {
            for (name, operation) in names.iter().flat_map(|it| (-1..16).map(move |op| (it, op))) {
                let pattern = Pattern::new(resource, name, kind);
                let binding = Binding { pattern, user: "shop".to_owned(), operation };
                let Ok(rule) = binding.to_rule() else { continue };
                let token = Token { name: "shop".into(), logs: vec![rule], ..Token::default() };
                assert_eq!(Binding::all_of(&token), [(binding, Some(&*token.logs[0]))]);
                accepted += 1;
            }
        }
        assert!(accepted > 200, "{accepted}");
    }
}
