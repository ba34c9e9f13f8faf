//! CreateAcls: adds rules to access tokens.

use std::collections::{BTreeMap, HashMap};

use loggos_protocol::token_records::TokenEdit;
use tokio::time::sleep;

use super::binding::Binding;
use super::{edit_failure, require_tokens};
use crate::accounts::TOKEN_CHECK_INTERVAL;
use crate::api::admin::{change_each, write_result};
use crate::api::call::Call;
use crate::api::operations::require_admin;
use crate::caller::Caller;
use crate::error::{Code, Failure};
use crate::wire::{Decoded, Reader, Writer};

pub(in crate::api) struct CreateAcls {
    bindings: Vec<Result<Binding, Failure>>,
}

/// The name of a token, and the rule to add to it.
fn to_grant(
    caller: &Caller,
    binding: Result<Binding, Failure>,
) -> Result<(String, String), Failure> {
    require_tokens(caller)?;
    require_admin(caller)?;
    let binding = binding?;
    let (rule, name) = (binding.to_rule()?, binding.user);
    let alone = TokenEdit { name: name.clone(), is_grant: true, entries: vec![rule.clone()] };
    alone.validate().map_err(|why| Code::InvalidRequest.because(why))?;
    Ok((name, rule))
}

async fn grant(caller: &Caller, name: &str, rules: &[String]) -> Result<(), Failure> {
    let granted = async {
        caller.audit("grant", name).await?;
        caller.app.client.grant(name, rules).await
    };
    granted.await.map_err(|error| edit_failure(name, error))
}

impl Call for CreateAcls {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        Ok(CreateAcls { bindings: input.structs(Binding::read)? })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let grants = Vec::from_iter(self.bindings.into_iter().map(|it| to_grant(caller, it)));
        let mut by_token = BTreeMap::<_, Vec<_>>::new();
        for (name, rule) in grants.iter().flatten() {
            by_token.entry(name).or_default().push(rule.clone());
        }
        let by_token = Vec::from_iter(by_token);
        let results = change_each(&by_token, |name, rules| grant(caller, name, rules)).await;
        let results = HashMap::<_, _>::from_iter(results);
        if results.values().any(Result::is_ok) {
            // By then, every open connection has to check its token again.
            sleep(TOKEN_CHECK_INTERVAL).await;
        }
        out.throttle_time();
        out.structs(&grants, |out, asked| match asked {
            Ok((name, _)) => write_result(out, &results[&name], 0),
            refused => write_result(out, refused, 0),
        });
    }
}
