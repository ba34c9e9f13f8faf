//! Kafka's ACLs, which are a view of the access tokens. `User:NAME` is the token with that name,
//! and each ACL that is created becomes one of its rules.

mod binding;
mod create;
mod delete;
mod describe;
mod filter;

use loggos_client::{ClientError, ErrorCode};

use super::topic_changes::admin_failure;
use crate::caller::Caller;
use crate::error::{Code, Failure};

pub(super) use create::CreateAcls;
pub(super) use delete::DeleteAcls;
pub(super) use describe::DescribeAcls;

fn require_tokens(caller: &Caller) -> Result<(), Failure> {
    let disabled = || Code::SecurityDisabled.because("the cluster has no access tokens");
    caller.app.options.client.token.as_ref().map(drop).ok_or_else(disabled)
}

/// Maps the error of a change to the token `name`.
fn edit_failure(name: &str, error: ClientError) -> Failure {
    match error {
        ClientError::Server { code: ErrorCode::NoSuchToken, .. } => Code::InvalidRequest
            .because(format!("there is no token `{name}`: create it with `loggos token create`")),
        ClientError::Options(_) | ClientError::Server { code: ErrorCode::Unsupported, .. } => {
            Code::InvalidRequest.because(error)
        }
        error => admin_failure(error),
    }
}
