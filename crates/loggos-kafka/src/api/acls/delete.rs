//! DeleteAcls: removes rules from access tokens.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use loggos_client::Token;

use super::binding::Binding;
use super::describe::valid_tokens;
use super::filter::Filter;
use super::{edit_failure, require_tokens};
use crate::api::admin::{change_each, write_result};
use crate::api::call::Call;
use crate::api::operations::require_admin;
use crate::caller::Caller;
use crate::error::{Code, Failure};
use crate::wire::{Decoded, Reader, Writer};

/// Bounds the work of a request, which compares each filter with each ACL.
const COMPARISONS_MAX: usize = 10_000_000;
/// Bounds the size of the response, which lists the matches of each filter.
const MATCHES_MAX: usize = 100_000;

pub(in crate::api) struct DeleteAcls {
    filters: Vec<Filter>,
}

/// Each ACL with the rule to withdraw, or with the reason why no withdrawal would remove just it.
type Deletions = BTreeMap<Binding, Result<String, Failure>>;

fn deletions_of(tokens: &[Token]) -> Deletions {
    let mut deletions = Deletions::new();
    for (binding, entry) in tokens.iter().flat_map(Binding::all_of) {
        let rule = binding.to_rule().ok().filter(|rule| Some(&**rule) == entry).ok_or_else(|| {
            Code::InvalidRequest.because(match entry {
                Some(entry) => format!(
                    "it is part of the token's `{entry}`: remove that with `loggos token withdraw`"
                ),
                None => "it is part of the token's `admin`: revoke the token".to_owned(),
            })
        });
        // An ACL with several sources would stay in effect unless all of them are removed.
        if rule.is_err() || !deletions.contains_key(&binding) {
            deletions.insert(binding, rule);
        }
    }
    deletions
}

async fn withdraw(caller: &Caller, name: &str, rules: &BTreeSet<&String>) -> Result<(), Failure> {
    let rules = Vec::from_iter(rules.iter().copied().cloned());
    let withdrawn = async {
        caller.audit("withdraw", name).await?;
        caller.app.client.withdraw(name, &rules).await
    };
    withdrawn.await.map_err(|error| edit_failure(name, error))
}

impl DeleteAcls {
    /// The ACLs that each filter matches.
    async fn find(&self, caller: &Caller) -> Result<Vec<Deletions>, Failure> {
        require_tokens(caller)?;
        require_admin(caller)?;
        let all = deletions_of(&valid_tokens(caller).await?);
        let too_many = || Code::PolicyViolation.because("too many ACLs at once: split the request");
        if self.filters.len().saturating_mul(all.len()) > COMPARISONS_MAX {
            return Err(too_many());
        }
        let (mut found, mut count) = (Vec::new(), 0);
        for filter in &self.filters {
            let matches = all.iter().filter(|(binding, _)| filter.matches(binding));
            let matches =
                Deletions::from_iter(matches.map(|(it, rule)| (it.clone(), rule.clone())));
            count += matches.len();
            if count > MATCHES_MAX {
                return Err(too_many());
            }
            found.push(matches);
        }
        Ok(found)
    }
}

impl Call for DeleteAcls {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        Ok(DeleteAcls { filters: input.structs(Filter::read)? })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let found = self.find(caller).await;
        let mut by_token = BTreeMap::<_, BTreeSet<_>>::new();
        for (binding, rule) in found.iter().flatten().flatten() {
            if let Ok(rule) = rule {
                by_token.entry(&binding.user).or_default().insert(rule);
            }
        }
        let by_token = Vec::from_iter(by_token);
        let results = change_each(&by_token, |name, rules| withdraw(caller, name, rules)).await;
        let (results, none) = (HashMap::<_, _>::from_iter(results), Deletions::new());
        out.throttle_time();
        out.structs(0..self.filters.len(), |out, index| {
            write_result(out, &found, 0);
            out.structs(found.as_ref().map_or(&none, |all| &all[index]), |out, (binding, rule)| {
                match rule {
                    Ok(_) => write_result(out, &results[&&binding.user], 0),
                    refused => write_result(out, refused, 0),
                }
                binding.pattern.write(out);
                binding.write_entry(out);
            });
        });
    }
}
