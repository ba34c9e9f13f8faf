//! Rules, which give an access token one permission on one pattern.

use std::fmt;

use super::Action;

/// The names under these prefixes come from Kafka's clients, and may contain any character.
const FREE_FORM_PREFIXES: [&str; 2] = ["kafka-groups/", "kafka-transactions/"];

/// What a [`Rule`] permits: an [`Action`], or one of the finer operations of Kafka's ACLs. As in
/// Kafka, all but `Create`, `AlterConfigs` and `DescribeConfigs` also let the token see the logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Permission {
    /// Append records, and raise fences unless the rule is one of Kafka's ACLs.
    Append,
    /// Read and follow records.
    Read,
    /// Drop the records below a position.
    Trim,
    /// [`Action::Manage`], which includes `Create`, `Delete`, `Alter` and `AlterConfigs`.
    Manage,
    /// Describe a Kafka topic or consumer group.
    Describe,
    /// Read the settings of a Kafka topic or consumer group.
    DescribeConfigs,
    /// Create a Kafka topic.
    Create,
    /// Delete a Kafka topic or consumer group. In a rule, it also permits trimming.
    Delete,
    /// Add partitions to a Kafka topic.
    Alter,
    /// Change the settings of a Kafka topic or consumer group.
    AlterConfigs,
    /// All of the above.
    All,
}

impl Permission {
    const NAMES: [(Permission, &str); 11] = [
        (Permission::Append, "append"),
        (Permission::Read, "read"),
        (Permission::Trim, "trim"),
        (Permission::Manage, "manage"),
        (Permission::Describe, "describe"),
        (Permission::DescribeConfigs, "describe-configs"),
        (Permission::Create, "create"),
        (Permission::Delete, "delete"),
        (Permission::Alter, "alter"),
        (Permission::AlterConfigs, "alter-configs"),
        (Permission::All, "all"),
    ];

    /// The name used in rules and messages.
    pub fn name(self) -> &'static str {
        Permission::NAMES[self as usize].1
    }

    /// The permission for an action. There is none for [`Action::Admin`], which has no pattern.
    pub fn of_action(action: Action) -> Option<Permission> {
        match action {
            Action::Append => Some(Permission::Append),
            Action::Read => Some(Permission::Read),
            Action::Trim => Some(Permission::Trim),
            Action::Manage => Some(Permission::Manage),
            Action::Admin => None,
        }
    }

    /// The action that includes this permission, if a single one does.
    pub fn action(self) -> Option<Action> {
        use Permission::*;
        match self {
            Append => Some(Action::Append),
            Read => Some(Action::Read),
            Trim => Some(Action::Trim),
            Manage | Create | Delete | Alter | AlterConfigs => Some(Action::Manage),
            Describe | DescribeConfigs | All => None,
        }
    }

    /// Whether a rule with this permission also grants `other`.
    pub fn implies(self, other: Permission) -> bool {
        use Permission::*;
        self == other
            || matches!(
                (self, other),
                (All, _)
                    | (Append | Read | Trim | Manage | Delete | Alter, Describe)
                    | (Manage | AlterConfigs, DescribeConfigs)
                    | (Manage, Create | Delete | Alter | AlterConfigs)
                    | (Delete, Trim)
            )
    }
}

/// An entry of [`Token::logs`](super::Token::logs) that has its own permission, such as
/// `read:orders/*`. The token's actions do not apply to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rule<'a> {
    /// What the rule permits.
    pub permission: Permission,
    /// A name, or a prefix followed by `*`.
    pub pattern: &'a str,
}

impl<'a> Rule<'a> {
    /// The feature level required for tokens with rules, and for changes to a token.
    pub const FEATURE_LEVEL: u16 = 9;

    /// Creates a rule without checking its pattern.
    pub fn new(permission: Permission, pattern: &'a str) -> Rule<'a> {
        Rule { permission, pattern }
    }

    /// Parses `PERMISSION:PATTERN`. Returns `None` for a plain pattern or an unknown permission.
    pub fn parse(entry: &'a str) -> Option<Rule<'a>> {
        let (name, pattern) = entry.split_once(':')?;
        let (permission, _) = Permission::NAMES.into_iter().find(|(_, known)| *known == name)?;
        Some(Rule { permission, pattern })
    }
}

impl fmt::Display for Rule<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.permission.name(), self.pattern)
    }
}

/// Checks a pattern that is not part of a rule.
pub(super) fn check_pattern(pattern: &str) -> Result<(), &'static str> {
    let permitted = |c: u8| c.is_ascii_alphanumeric() || b".-_/".contains(&c);
    let is_valid =
        !pattern.is_empty() && pattern.strip_suffix('*').unwrap_or(pattern).bytes().all(permitted);
    is_valid.then_some(()).ok_or("a pattern must be a name, or a prefix followed by `*`")
}

/// Checks a rule or a plain pattern.
pub(super) fn check_entry(entry: &str) -> Result<(), &'static str> {
    if !entry.contains(':') {
        return check_pattern(entry);
    }
    let unknown = "a rule must begin with append, read, trim, manage, describe, describe-configs, \
                   create, delete, alter, alter-configs or all, followed by a colon";
    let Rule { pattern, .. } = Rule::parse(entry).ok_or(unknown)?;
    let is_free_form = FREE_FORM_PREFIXES.iter().any(|prefix| pattern.starts_with(prefix));
    if is_free_form && !pattern.contains(char::is_control) {
        return Ok(());
    }
    check_pattern(pattern)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_permission_survives_its_text() {
        for (permission, _) in Permission::NAMES {
            let rule = Rule::new(permission, "kafka-groups/a: b*");
            assert_eq!(Rule::parse(&rule.to_string()), Some(rule));
            assert_eq!(check_entry(&rule.to_string()), Ok(()));
        }
        for wrong in ["admin:*", "read:", ":a", "read:a b", "Read:a", "read:kafka-groups/\n"] {
            assert!(check_entry(wrong).is_err(), "{wrong:?}");
        }
    }
}
