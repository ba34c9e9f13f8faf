//! Limits the rules that stand for Kafka's ACLs to what those allow in Kafka.
//!
//! The state machine applies such a rule like any other, because old slots must replay to the same
//! state. So the leader makes these checks before it proposes a command.

use super::{Action, Permission, Rule, Token, passes_shield};

const TOPIC_PREFIX: &str = "kafka/";

impl Rule<'_> {
    /// Whether the rule names Kafka's resources, and its permission is one of their operations.
    fn is_acl(&self) -> bool {
        let prefixes = [TOPIC_PREFIX, "kafka-groups/", "kafka-transactions/"];
        !matches!(self.permission, Permission::Manage | Permission::Trim)
            && (self.pattern == "kafka-cluster"
                || prefixes.iter().any(|prefix| self.pattern.starts_with(prefix)))
    }
}

impl Token {
    /// Whether any of the token's rules is one of Kafka's ACLs.
    #[doc(hidden)]
    pub fn has_acls(&self) -> bool {
        self.rules().any(|rule| rule.is_acl())
    }

    /// Like [`Token::has`], but ignores Kafka's ACLs.
    #[doc(hidden)]
    pub fn has_without_acls(&self, action: Action) -> bool {
        self.is_admin() || self.actions.contains(&action) || self.own_rules(action).next().is_some()
    }

    /// Like [`Token::permits`], but ignores Kafka's ACLs.
    #[doc(hidden)]
    pub fn permits_without_acls(&self, action: Action, log: &str) -> bool {
        let covers = |pattern| Token::matches(pattern, log) && passes_shield(pattern, log);
        self.is_admin()
            || (self.actions.contains(&action) && self.has_pattern_for(log))
            || (self.own_rules(action).any(|rule| covers(rule.pattern))
                && !log.starts_with(Token::AUDIT_PREFIX))
    }

    /// Like [`Token::permits`], for a request that names a log. An ACL covers only the records of
    /// partitions: their logs are managed through their topic, and groups are not logs.
    #[doc(hidden)]
    pub fn permits_on_log(&self, action: Action, log: &str) -> bool {
        self.permits_without_acls(action, log)
            || (action != Action::Manage && is_partition(log) && self.permits(action, log))
    }

    /// Whether the token may see the settings of the topic or group with this log or scope.
    #[doc(hidden)]
    pub fn sees_settings(&self, log: &str) -> bool {
        self.is_admin()
            || self.has_pattern_for(log)
            || self.has_rule(Permission::DescribeConfigs, log)
    }

    /// The rules other than ACLs that grant the action.
    fn own_rules(&self, action: Action) -> impl Iterator<Item = Rule<'_>> {
        let wanted = Permission::of_action(action);
        self.rules().filter(move |rule| {
            wanted.is_some_and(|wanted| rule.permission.implies(wanted)) && !rule.is_acl()
        })
    }
}

fn is_partition(log: &str) -> bool {
    let index = log.strip_prefix(TOPIC_PREFIX).and_then(|rest| rest.rsplit_once('/'));
    index.is_some_and(|(_, index)| index.parse::<u32>().is_ok())
}
