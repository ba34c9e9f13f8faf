//! Serves the requests about access tokens that travel as mail requests.

use loggos_base::{AccessRequest, TokenId};
use loggos_protocol::Rule;
use loggos_protocol::placement::{FEATURE_LEVEL, PlacementReply};
use loggos_protocol::token_records::{EditCommand, TokenRecord};

use super::Server;
use crate::node::RequestHandle;
use crate::server::append_checks::check_level;
use crate::server::authorizer::Caller;
use crate::server::error::RequestError;

impl Server {
    pub(super) fn create_token(
        &mut self,
        caller: Caller,
        seen: TokenId,
        creation: AccessRequest,
    ) -> Result<(), RequestError> {
        check_level(&self.node, "creating a token conditionally", FEATURE_LEVEL)?;
        let tokens = self.node.machine().tokens();
        if tokens.has_revoked_after(seen) {
            self.respond_placement(caller.handle, PlacementReply::LastToken(tokens.last().0));
            return Ok(());
        }
        let from = self.clients.address(caller.handle.conn);
        self.authorizer.submit(&mut self.node, from, caller, creation, Some(seen))
    }

    pub(super) fn edit_token(
        &mut self,
        caller: Caller,
        command: &EditCommand,
    ) -> Result<(), RequestError> {
        check_level(&self.node, "changing a token", Rule::FEATURE_LEVEL)?;
        let tokens = self.node.machine().tokens();
        if tokens.is_overtaken(command) {
            self.respond_placement(caller.handle, PlacementReply::LastToken(tokens.last().0));
            return Ok(());
        }
        let from = self.clients.address(caller.handle.conn);
        self.authorizer.submit_edit(&mut self.node, from, caller, command)
    }

    /// Answers `FindToken`, once a read has been confirmed.
    pub(super) fn describe_token(&mut self, handle: RequestHandle, name: &str) {
        let record = self.node.machine().tokens().record(name).map(TokenRecord::encode);
        self.respond_placement(handle, PlacementReply::Token(record.unwrap_or_default()));
    }
}
