//! Resolves subscriptions against the gateway's topics, subject to the subscriber's access token.

use std::sync::Arc;

use loggos_client::Action;
use regex::bytes::{Regex, RegexBuilder};

use crate::accounts::Account;
use crate::caller::Caller;
use crate::groups::{Catalog, SubscribedTopic, Subscription};
use crate::topics::{Topic, Topics, log_name};

/// The size limit of a compiled pattern, which also bounds the time of a match.
const PATTERN_BYTES_MAX: usize = 256 << 10;

/// Compiles a pattern that must match a whole name. As in Kafka, the syntax is RE2's.
pub(super) fn compile_pattern(pattern: &str) -> Result<Regex, regex::Error> {
    let compile =
        |text: &str| RegexBuilder::new(text).unicode(false).size_limit(PATTERN_BYTES_MAX).build();
    let pattern = translate(pattern);
    // The added parentheses could hide unbalanced ones.
    compile(&pattern)?;
    compile(&format!("^(?:{pattern})$"))
}

/// Rewrites two common forms that only RE2 accepts: quoted text, as in `\Qa.b\E`, and a hyphen
/// after a class, as in `[\w-.]`.
fn translate(mut rest: &str) -> String {
    let mut translated = String::new();
    while let Some((plain, escaped)) = rest.split_once('\\') {
        translated.push_str(plain);
        let mut chars = escaped.chars();
        let letter = chars.next();
        rest = chars.as_str();
        if letter == Some('Q') {
            let quoted;
            (quoted, rest) = rest.split_once(r"\E").unwrap_or((rest, ""));
            translated.push_str(&regex::escape(quoted));
            continue;
        }
        translated.extend(['\\'].into_iter().chain(letter));
        if letter.is_some_and(|letter| "dDsSwW".contains(letter)) && rest.starts_with('-') {
            translated.push('\\');
        }
    }
    translated + rest
}

#[derive(Debug)]
pub(super) struct VisibleTopics {
    topics: Arc<Topics>,
    account: Arc<Account>,
    scope: Vec<String>,
}

impl VisibleTopics {
    pub(super) fn new(caller: &Caller) -> VisibleTopics {
        let token = caller.account.token();
        let scope =
            if token.has(Action::Admin) { vec!["*".to_owned()] } else { token.logs.clone() };
        VisibleTopics { topics: caller.app.topics.clone(), account: caller.account.clone(), scope }
    }

    /// Requires all partitions, because the member may be assigned any of them.
    fn is_visible(&self, topic: &Topic) -> bool {
        (0..topic.partitions).all(|index| self.account.token().sees(&log_name(&topic.name, index)))
    }
}

impl Catalog for VisibleTopics {
    fn revision(&self) -> u64 {
        self.topics.revision()
    }

    fn scope(&self) -> &[String] {
        &self.scope
    }

    fn resolve(&self, Subscription { names, pattern }: &Subscription) -> Vec<SubscribedTopic> {
        // The listed topics were checked when the member subscribed to them.
        let mut found = Vec::from_iter(names.iter().filter_map(|name| self.topics.cached(name)));
        if !pattern.is_empty()
            && let Ok(pattern) = compile_pattern(pattern)
        {
            let all = self.topics.all_cached().into_iter();
            found.extend(
                all.filter(|it| pattern.is_match(it.name.as_bytes()) && self.is_visible(it)),
            );
        }
        found.sort_by_key(|topic| topic.id);
        found.dedup_by_key(|topic| topic.id);
        // A partition is assigned only once it has a log.
        Vec::from_iter(found.iter().map(|topic| SubscribedTopic {
            id: topic.id,
            name: topic.name.as_str().into(),
            partitions: topic.logs.len() as i32,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_whole_names() {
        let pattern = compile_pattern(r"(^orders-\d+)|(?i)logs.*").unwrap();
        let names = ["orders-12", "LOGS.eu", "orders-12-old", "my-logs"];
        assert_eq!(names.map(|name| pattern.is_match(name.as_bytes())), [true, true, false, false]);
        let pattern = compile_pattern(r"\Qa.b\E[\w-.]+\d-").unwrap();
        assert_eq!(
            ["a.bc-.1-", "axbc-.1-"].map(|it| pattern.is_match(it.as_bytes())),
            [true, false]
        );
        for invalid in ["a\\", "a)|(b", "*", "(?=a)", "(a{999}){999}"] {
            assert!(compile_pattern(invalid).is_err(), "{invalid}");
        }
    }
}
