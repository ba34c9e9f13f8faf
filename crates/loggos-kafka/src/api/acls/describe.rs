//! DescribeAcls: reports the access tokens as ACLs that allow operations from any host.

use std::collections::{BTreeMap, BTreeSet};
use std::time::UNIX_EPOCH;

use loggos_client::{Permission, Token};

use super::binding::{Binding, Pattern};
use super::filter::Filter;
use super::require_tokens;
use crate::api::admin::write_result;
use crate::api::call::Call;
use crate::api::operations::{allows_on_cluster, require_admin};
use crate::api::topic_changes::admin_failure;
use crate::caller::Caller;
use crate::error::Failure;
use crate::wire::{Decoded, Reader, Writer};

pub(in crate::api) struct DescribeAcls(Filter);

/// The tokens that have not expired.
pub(super) async fn valid_tokens(caller: &Caller) -> Result<Vec<Token>, Failure> {
    let mut tokens = caller.app.client.list_tokens().await.map_err(admin_failure)?;
    let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    tokens.retain(|token| !token.has_expired(now_ms));
    Ok(tokens)
}

impl DescribeAcls {
    async fn find(&self, caller: &Caller) -> Result<BTreeMap<Pattern, BTreeSet<Binding>>, Failure> {
        require_tokens(caller)?;
        if !allows_on_cluster(caller, Permission::Describe) {
            require_admin(caller)?;
        }
        let mut found = BTreeMap::<_, BTreeSet<_>>::new();
        for token in valid_tokens(caller).await? {
            for (binding, _) in Binding::all_of(&token) {
                if self.0.matches(&binding) {
                    found.entry(binding.pattern.clone()).or_default().insert(binding);
                }
            }
        }
        Ok(found)
    }
}

impl Call for DescribeAcls {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        Filter::read(input).map(DescribeAcls)
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let found = self.find(caller).await;
        out.throttle_time();
        write_result(out, &found, 0);
        out.structs(found.unwrap_or_default(), |out, (pattern, bindings)| {
            pattern.write(out);
            out.structs(bindings, |out, binding| binding.write_entry(out));
        });
    }
}
