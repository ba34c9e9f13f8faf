//! DescribeAcls: reports the access tokens as rules that allow operations from any host.

use std::collections::{BTreeMap, BTreeSet};
use std::time::UNIX_EPOCH;

use loggos_client::{Action, Token};

use super::admin::write_result;
use super::call::Call;
use super::operations::{on_group_with, on_topic_with, require_admin};
use super::topic_changes::admin_failure;
use crate::caller::Caller;
use crate::error::{Code, Failure};
use crate::groups::scope_name;
use crate::wire::{Decoded, Reader, Writer};

/// Matches every value in each numeric field of a filter.
const ANY: i8 = 1;
const WILDCARD: &str = "*";
const ALLOW: i8 = 3;
const ALL_OPERATIONS: i32 = 1 << 2;

const TOPIC: i8 = 2;
const GROUP: i8 = 3;
const CLUSTER: i8 = 4;

/// The filter pattern type that selects every ACL pattern which applies to the given name.
const MATCH: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Pattern {
    resource: i8,
    name: String,
    kind: i8,
}

impl Pattern {
    /// Translates a token's pattern of log names into a pattern of topics or of consumer groups,
    /// depending on `resource`. Returns `None` if it covers no resource of that type.
    fn of(resource: i8, logs: &str) -> Option<Pattern> {
        let root = if resource == TOPIC { "kafka/".to_owned() } else { scope_name("") };
        let (name, kind) = match logs.strip_suffix('*') {
            Some(prefix) if root.starts_with(prefix) => (WILDCARD, LITERAL),
            Some(prefix) => (prefix.strip_prefix(&root)?, PREFIXED),
            None => (logs.strip_prefix(&root)?, LITERAL),
        };
        let (name, kind) = match name.split_once('/') {
            Some((topic, _partitions)) if resource == TOPIC => (topic, LITERAL),
            None if resource == TOPIC && !logs.ends_with('*') => return None,
            _ => (name, kind),
        };
        Some(Pattern { resource, name: name.to_owned(), kind })
    }

    fn applies_to(&self, name: &str) -> bool {
        [name, WILDCARD].contains(&&*self.name)
            || self.kind == PREFIXED && name.starts_with(&self.name)
    }
}

/// Returns the ACL patterns that a token covers, each with a bit mask of the allowed operations.
fn grants(token: &Token) -> Vec<(Pattern, i32)> {
    if token.has(Action::Admin) {
        let all = |(resource, name): (_, &str)| {
            (Pattern { resource, name: name.to_owned(), kind: LITERAL }, ALL_OPERATIONS)
        };
        return [(TOPIC, WILDCARD), (GROUP, WILDCARD), (CLUSTER, "kafka-cluster")].map(all).into();
    }
    let has = |action| token.has(action);
    let grants = token.logs.iter().flat_map(|logs| {
        [(TOPIC, on_topic_with(has)), (GROUP, on_group_with(has))]
            .map(|(resource, operations)| Some((Pattern::of(resource, logs)?, operations)))
    });
    grants.flatten().collect()
}

/// The principals and operations that are allowed on each pattern.
type Rules = BTreeMap<Pattern, BTreeSet<(String, i8)>>;

/// The request, which is a filter on ACL rules. A field that is `None` matches any value.
pub(super) struct DescribeAcls {
    resource: i8,
    name: Option<String>,
    kind: i8,
    principal: Option<String>,
    host: Option<String>,
    operation: i8,
    permission: i8,
}

impl DescribeAcls {
    fn matches(&self, pattern: &Pattern, principal: &str, operation: i8) -> bool {
        let has_name =
            |name| name == pattern.name || self.kind == MATCH && pattern.applies_to(name);
        [ANY, pattern.resource].contains(&self.resource)
            && [ANY, MATCH, pattern.kind].contains(&self.kind)
            && [ANY, operation].contains(&self.operation)
            && [ANY, ALLOW].contains(&self.permission)
            && self.name.as_deref().is_none_or(has_name)
            && self.principal.as_deref().is_none_or(|wanted| wanted == principal)
            && self.host.as_deref().is_none_or(|host| host == WILDCARD)
    }

    async fn rules(&self, caller: &Caller) -> Result<Rules, Failure> {
        if caller.app.options.client.token.is_none() {
            return Err(Code::SecurityDisabled.because("the cluster has no access tokens"));
        }
        require_admin(caller)?;
        let tokens = caller.app.client.list_tokens().await.map_err(admin_failure)?;
        let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let mut rules = Rules::new();
        for token in tokens.iter().filter(|token| !token.has_expired(now_ms)) {
            let principal = format!("User:{}", token.name);
            for (pattern, operations) in grants(token) {
                let allowed = (0..i32::BITS as i8).filter(|bit| operations & (1 << bit) != 0);
                for operation in allowed.filter(|of| self.matches(&pattern, &principal, *of)) {
                    rules
                        .entry(pattern.clone())
                        .or_default()
                        .insert((principal.clone(), operation));
                }
            }
        }
        Ok(rules)
    }
}

impl Call for DescribeAcls {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        Ok(DescribeAcls {
            resource: input.i8()?,
            name: input.nullable_string()?,
            kind: input.since(1, Reader::i8)?.unwrap_or(LITERAL),
            principal: input.nullable_string()?,
            host: input.nullable_string()?,
            operation: input.i8()?,
            permission: input.i8()?,
        })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let rules = self.rules(caller).await;
        out.throttle_time();
        write_result(out, &rules, 0);
        out.structs(rules.unwrap_or_default(), |out, (pattern, allowed)| {
            out.i8(pattern.resource);
            out.string(&pattern.name);
            out.since(1, |out| out.i8(pattern.kind));
            out.structs(allowed, |out, (principal, operation)| {
                out.string(&principal);
                out.string(WILDCARD);
                out.i8(operation);
                out.i8(ALLOW);
            });
        });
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
}
