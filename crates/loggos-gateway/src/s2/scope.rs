//! The permissions of an access token in the S2 API: operations on basins, streams and tokens.
//!
//! A token that S2's API has issued carries its scope. A token from `loggos token create` grants
//! actions on basin patterns, which this module maps to operations.

use loggos_client::{Action, Token};
use s2_api::v1::access::{
    AccessTokenScope, MaybeEmpty, Operation, ReadWritePermissions, ResourceSet,
};
use serde::{Deserialize, Serialize};

/// What [`Token::s2_scope`] holds, in JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Issued {
    pub scope: AccessTokenScope,
    pub auto_prefix_streams: bool,
    /// The sub-second part of the expiry, kept because SDKs expect the exact time back.
    pub expiry_subsec_ns: u32,
}

impl Issued {
    pub(super) fn of(token: &Token) -> Option<Issued> {
        serde_json::from_str(token.s2_scope.as_ref()?).ok()
    }
}

/// Matches one exact name, or all names with a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Pattern {
    text: String,
    is_prefix: bool,
}

/// The set of names that match any of the patterns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Names(Vec<Pattern>);

impl Names {
    fn all() -> Names {
        Names(vec![Pattern { text: String::new(), is_prefix: true }])
    }

    fn of<E: AsRef<str>, P: AsRef<str>>(set: &Option<ResourceSet<MaybeEmpty<E>, P>>) -> Names {
        let (text, is_prefix) = match set {
            None | Some(ResourceSet::Exact(MaybeEmpty::Empty)) => return Names::default(),
            Some(ResourceSet::Exact(MaybeEmpty::NonEmpty(name))) => (name.as_ref(), false),
            Some(ResourceSet::Prefix(prefix)) => (prefix.as_ref(), true),
        };
        Names(vec![Pattern { text: text.to_owned(), is_prefix }])
    }

    fn has(&self, text: &str, is_prefix: bool) -> bool {
        self.0.iter().any(|own| {
            if own.is_prefix { text.starts_with(&own.text) } else { !is_prefix && text == own.text }
        })
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.has(name, false)
    }

    fn includes(&self, other: &Names) -> bool {
        other.0.iter().all(|pattern| self.has(&pattern.text, pattern.is_prefix))
    }
}

fn bits(operations: &[Operation]) -> u32 {
    operations.iter().fold(0, |bits, operation| bits | 1 << *operation as u32)
}

/// What one token permits.
#[derive(Clone, Debug, Default)]
pub(super) struct Scope {
    pub basins: Names,
    pub streams: Names,
    pub tokens: Names,
    /// Prepended to stream names in requests, and stripped from them in responses.
    pub stream_prefix: String,
    operations: u32,
}

impl Scope {
    /// Returns a token's scope. `None` gives full access.
    pub(super) fn of_token(token: Option<&Token>) -> Scope {
        use Operation::*;
        let Some(token) = token.filter(|token| !token.has(Action::Admin)) else {
            let (basins, streams, tokens) = (Names::all(), Names::all(), Names::all());
            return Scope { basins, streams, tokens, operations: u32::MAX, ..Scope::default() };
        };
        if let Some(issued) = Issued::of(token) {
            return Scope::of_issued(&issued);
        }
        let looks = bits(&[ListBasins, GetBasinConfig, ListStreams, GetStreamConfig, CheckTail]);
        let operations = token.actions.iter().map(|action| match action {
            Action::Append => bits(&[Append, Fence]),
            Action::Read => bits(&[Read]),
            Action::Trim => bits(&[Trim]),
            Action::Manage | Action::Admin => {
                bits(&[CreateBasin, ReconfigureBasin, DeleteBasin])
                    | bits(&[CreateStream, ReconfigureStream, DeleteStream])
            }
        });
        let basins = token.basins.iter().map(|pattern| Pattern {
            text: pattern.trim_end_matches('*').to_owned(),
            is_prefix: pattern.ends_with('*'),
        });
        Scope {
            basins: Names(basins.collect()),
            streams: Names::all(),
            operations: operations.fold(0, |all, more| all | more | looks),
            ..Scope::default()
        }
    }

    pub(super) fn of_issued(Issued { scope, auto_prefix_streams, .. }: &Issued) -> Scope {
        use Operation::*;
        let group =
            |granted: Option<ReadWritePermissions>, read: &[Operation], write: &[Operation]| {
                let ReadWritePermissions { read: reads, write: writes } = granted?;
                let bits_if =
                    |is_set, operations| if is_set == Some(true) { bits(operations) } else { 0 };
                Some(bits_if(reads, read) | bits_if(writes, write))
            };
        let groups = scope.op_groups.iter().flat_map(|groups| {
            [
                group(
                    groups.account,
                    &[
                        ListBasins,
                        ListAccessTokens,
                        AccountMetrics,
                        ListLocations,
                        GetDefaultLocation,
                    ],
                    &[
                        CreateBasin,
                        DeleteBasin,
                        IssueAccessToken,
                        RevokeAccessToken,
                        SetDefaultLocation,
                    ],
                ),
                group(
                    groups.basin,
                    &[GetBasinConfig, ListStreams, BasinMetrics],
                    &[ReconfigureBasin, CreateStream, DeleteStream],
                ),
                group(
                    groups.stream,
                    &[Read, CheckTail, GetStreamConfig, StreamMetrics],
                    &[Append, Trim, Fence, ReconfigureStream],
                ),
            ]
        });
        let single = bits(scope.ops.as_deref().unwrap_or_default());
        let streams = Names::of(&scope.streams);
        let prefix = streams.0.first().filter(|_| *auto_prefix_streams).map(|of| of.text.clone());
        Scope {
            basins: Names::of(&scope.basins),
            streams,
            tokens: Names::of(&scope.access_tokens),
            stream_prefix: prefix.unwrap_or_default(),
            operations: groups.flatten().fold(single, |all, more| all | more),
        }
    }

    pub(super) fn has(&self, operation: Operation) -> bool {
        self.operations & bits(&[operation]) != 0
    }

    pub(super) fn is_empty(&self) -> bool {
        self.operations == 0
    }

    /// Whether it permits everything that `other` does.
    pub(super) fn includes(&self, other: &Scope) -> bool {
        other.operations & !self.operations == 0
            && self.basins.includes(&other.basins)
            && self.streams.includes(&other.streams)
            && self.tokens.includes(&other.tokens)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn issued(scope: Value) -> Scope {
        let scope = serde_json::from_value(scope).unwrap();
        Scope::of_issued(&Issued { scope, auto_prefix_streams: false, expiry_subsec_ns: 0 })
    }

    #[test]
    fn no_scope_includes_a_wider_one() {
        let of = |streams: Value, ops: &[&str]| issued(json!({"streams": streams, "ops": ops}));
        let own = of(json!({"prefix": "a/"}), &["read", "append"]);
        assert!(own.includes(&of(json!({"prefix": "a/b"}), &["read"])));
        assert!(own.includes(&of(json!({"exact": "a/"}), &["append"])));
        assert!(!own.includes(&of(json!({"prefix": "a"}), &["read"])));
        assert!(!own.includes(&of(json!({"prefix": "a/"}), &["trim"])));
        assert!(!own.includes(&issued(json!({"basins": {"prefix": ""}, "ops": ["read"]}))));
        assert!(!own.includes(&issued(json!({"op_groups": {"stream": {"read": true}}}))));
        assert!(
            !of(json!({"exact": "a"}), &["read"]).includes(&of(json!({"prefix": "a"}), &["read"]))
        );
    }

    #[test]
    fn native_tokens_reach_their_basins_and_no_tokens() {
        let (actions, basins) = (vec![Action::Read], vec!["team-a-*".to_owned()]);
        let scope = Scope::of_token(Some(&Token { actions, basins, ..Token::default() }));
        assert!(scope.has(Operation::Read) && !scope.has(Operation::Append));
        assert!(scope.basins.contains("team-a-orders") && !scope.basins.contains("team-b-orders"));
        assert!(!scope.has(Operation::IssueAccessToken) && !scope.tokens.contains("x"));
        assert!(Scope::of_token(Some(&Token::default())).is_empty());
    }
}
