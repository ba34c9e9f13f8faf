//! The caller of an S2 request and its scope, which every handler checks before it acts.
//!
//! Guarantee: a handler gets the key of a stream only by naming an operation that is permitted on
//! it. Operations that change names or settings are in the audit log before they begin.

use axum::extract::FromRequestParts;
use axum::http::Method;
use axum::http::request::Parts;
use s2_api::v1::access::Operation;
use s2_api::v1::error::ErrorCode;
use s2_common::config::OptionalStreamConfig;
use s2_common::record::CommandRecord;
use s2_common::stream::StreamName;

use super::catalog::stream_key;
use super::error::{S2Error, S2Result};
use super::extract::StreamPath;
use super::record::Input;
use super::scope::Scope;
use super::store::Access;
use crate::common::accounts::Usage;
use crate::common::request::refuse_parameters;
use crate::common::request_caller::Caller;

#[derive(Clone, Debug)]
pub(super) struct Grant {
    pub caller: Caller,
    pub scope: Scope,
}

impl<S: Send + Sync> FromRequestParts<S> for Grant {
    type Rejection = S2Error;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> S2Result<Grant> {
        let caller = Caller::from_request_parts(parts, state).await?;
        caller.charge(Usage::Requests, 1).await;
        // Changes take no query parameters. A destructive one rejects them, because the client may
        // have meant one as a condition.
        let only_creates = parts.method == Method::POST && !parts.uri.path().ends_with("/records");
        if !parts.method.is_safe() && !only_creates {
            refuse_parameters(&parts.uri, |_| true)
                .map_err(|error| S2Error::new(ErrorCode::BadQuery, error.message))?;
        }
        Ok(Grant { scope: Scope::of_token(caller.token()), caller })
    }
}

/// The operation's name in S2, such as `create-stream`.
fn name_of(operation: Operation) -> String {
    serde_json::json!(operation).as_str().unwrap_or_default().to_owned()
}

impl Grant {
    /// Fails unless the operation is permitted, and its subject `is_in_scope`.
    pub(super) fn require(&self, operation: Operation, is_in_scope: bool) -> S2Result<()> {
        if self.scope.has(operation) && is_in_scope {
            return Ok(());
        }
        let why = format!("the token does not permit `{}` here", name_of(operation));
        Err(S2Error::new(ErrorCode::PermissionDenied, why))
    }

    /// Rechecks the token, then writes the operation to the audit log. Without the recheck, a
    /// client could delay its request body until after a revocation and still issue itself a new
    /// token.
    pub(super) async fn audit(&self, operation: Operation, subject: &str) -> S2Result<()> {
        self.caller.check_again().await?;
        Ok(self.caller.audit(&name_of(operation), subject).await?)
    }

    pub(super) fn basin(&self, operation: Operation, basin: &str) -> S2Result<()> {
        self.require(operation, self.scope.basins.contains(basin))
    }

    /// Like [`Grant::basin`], but also writes to the audit log.
    pub(super) async fn change_basin(&self, operation: Operation, basin: &str) -> S2Result<()> {
        self.basin(operation, basin)?;
        self.audit(operation, basin).await
    }

    /// Authorises the operation and returns the stream's catalog key, with the token's prefix.
    pub(super) fn stream(&self, operation: Operation, path: &StreamPath) -> S2Result<String> {
        let name: StreamName = format!("{}{}", self.scope.stream_prefix, path.stream).parse()?;
        self.basin(operation, &path.basin)?;
        self.require(operation, self.scope.streams.contains(&name))?;
        Ok(stream_key(&path.basin, &name))
    }

    /// Like [`Grant::stream`], but also writes to the audit log.
    pub(super) async fn change_stream(
        &self,
        operation: Operation,
        path: &StreamPath,
    ) -> S2Result<String> {
        let key = self.stream(operation, path)?;
        self.audit(operation, &key).await?;
        Ok(key)
    }

    /// Like [`Grant::stream`], for any kind of write. [`Grant::permit`] then checks each record.
    pub(super) fn stream_to_write(&self, path: &StreamPath) -> S2Result<String> {
        let commands = [Operation::Trim, Operation::Fence];
        let command = commands.into_iter().find(|operation| self.scope.has(*operation));
        self.stream(command.unwrap_or(Operation::Append), path)
    }

    /// A trim also arrives as an append, but a token that may only trim creates no stream.
    pub(super) fn append_access(&self, config: OptionalStreamConfig) -> Access {
        Access::Append(self.may_set_up_streams().then_some(config))
    }

    /// Any reader may create a stream with its basin's defaults. Settings of its own, such as a
    /// short retention, would let it drop the records of the stream's writers.
    pub(super) fn read_access(&self, config: OptionalStreamConfig) -> Access {
        let is_permitted = config == OptionalStreamConfig::default() || self.may_set_up_streams();
        Access::Read(is_permitted.then_some(config))
    }

    fn may_set_up_streams(&self) -> bool {
        let operations = [Operation::CreateStream, Operation::Append, Operation::Fence];
        operations.into_iter().any(|operation| self.scope.has(operation))
    }

    /// Fails unless each record of the input is of a kind that is permitted.
    pub(super) fn permit(&self, input: Input) -> S2Result<Input> {
        if input.records.len() > input.commands.len() {
            self.require(Operation::Append, true)?;
        }
        input
            .commands
            .iter()
            .try_for_each(|(_, command)| self.require(operation_of(command), true))?;
        Ok(input)
    }

    /// Waits for the quota, and audits the commands among the inputs: each kind once.
    pub(super) async fn admit(&self, key: &str, inputs: &[Input]) -> S2Result<()> {
        self.caller.charge(Usage::WriteBytes, inputs.iter().map(|input| input.bytes).sum()).await;
        for operation in [Operation::Fence, Operation::Trim] {
            let mut commands = inputs.iter().flat_map(|input| &input.commands);
            if commands.any(|(_, command)| operation_of(command) as u32 == operation as u32) {
                self.audit(operation, key).await?;
            }
        }
        // Recheck the token, because records may arrive long after the request's headers.
        Ok(self.caller.check_again().await?)
    }

    /// Waits for the quota. Then fails if the token was revoked before these bytes were read.
    pub(super) async fn release(&self, bytes: usize) -> S2Result<()> {
        self.caller.charge(Usage::ReadBytes, bytes).await;
        Ok(self.caller.check_again().await?)
    }
}

fn operation_of(command: &CommandRecord) -> Operation {
    match command {
        CommandRecord::Fence(_) => Operation::Fence,
        CommandRecord::Trim(_) => Operation::Trim,
    }
}
