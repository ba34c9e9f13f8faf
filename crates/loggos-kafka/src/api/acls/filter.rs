//! The filter of DescribeAcls and DeleteAcls.

use super::binding::{ALLOW, Binding, LITERAL, USER_PREFIX, WILDCARD};
use crate::wire::{Decoded, Reader};

/// Matches every value in each numeric field.
const ANY: i8 = 1;
/// The pattern type that selects every ACL pattern which applies to the given name.
const MATCH: i8 = 2;

/// A field that is `None` matches any value.
pub(super) struct Filter {
    resource: i8,
    name: Option<String>,
    kind: i8,
    principal: Option<String>,
    host: Option<String>,
    operation: i8,
    permission: i8,
}

impl Filter {
    pub(super) fn read(input: &mut Reader) -> Decoded<Filter> {
        Ok(Filter {
            resource: input.i8()?,
            name: input.nullable_string()?,
            kind: input.since(1, Reader::i8)?.unwrap_or(LITERAL),
            principal: input.nullable_string()?,
            host: input.nullable_string()?,
            operation: input.i8()?,
            permission: input.i8()?,
        })
    }

    pub(super) fn matches(&self, Binding { pattern, user, operation }: &Binding) -> bool {
        let has_name =
            |name| name == pattern.name || self.kind == MATCH && pattern.applies_to(name);
        [ANY, pattern.resource].contains(&self.resource)
            && [ANY, MATCH, pattern.kind].contains(&self.kind)
            && [ANY, *operation].contains(&self.operation)
            && [ANY, ALLOW].contains(&self.permission)
            && self.name.as_deref().is_none_or(has_name)
            && self.principal.as_deref().is_none_or(|of| of.strip_prefix(USER_PREFIX) == Some(user))
            && self.host.as_deref().is_none_or(|host| host == WILDCARD)
    }
}
