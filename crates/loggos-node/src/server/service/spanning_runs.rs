//! Validates and answers *spanning runs*: requests that append to several logs, one *part* each.

use loggos_base::{AppendConditions, LogId, SessionId};
use loggos_protocol::spanning::{self, PARTS_MAX, Part, RESULT_SIZE};
use loggos_state::{Command, CommandOutcome};

use super::Server;
use crate::node::RequestHandle;
use crate::server::append_checks::{check_append, check_level, check_size};
use crate::server::authorizer::Caller;
use crate::server::commands::{append_error, invalid_argument};
use crate::server::error::RequestError;
use crate::server::log_numbers::NO_LOG;
use crate::wire::{ErrorCode, RequestId, Response};

impl Server {
    #[inline(never)]
    pub(super) fn append_spanning(
        &mut self,
        caller: Caller,
        run: Command<'_>,
    ) -> Result<(), RequestError> {
        let (count, parts) = spanning::split_header(run.block).expect("the caller has checked");
        if count == 0 {
            return self.answer_probe(caller);
        }
        if self.node.feature_level() < self.limits.spanning_feature_level {
            // Clients check the feature level first, so this node must be lagging.
            let text = "this node has not reached the feature level for runs that span logs";
            return Err(RequestError::new(ErrorCode::Unavailable, text));
        }
        check_size(run.block.len(), self.node.options().large_append_bytes_max())?;
        check_parts(&run, count, parts)?;
        let mut is_open =
            |log| self.numbers.is_valid(log) && !self.authorizer.is_audit_log(&self.node, log);
        let block = if Part::all(parts).all(|part| is_open(part.log)) {
            run.block
        } else {
            &without_closed_logs(run.block, is_open)
        };
        Ok(self.node.submit_spanning(caller.now, caller.handle, &Command { block, ..run })?)
    }

    /// Tells a client whether it may append to several logs in one request. If not, the question
    /// may make the leader raise the feature level.
    fn answer_probe(&mut self, caller: Caller) -> Result<(), RequestError> {
        let level = self.limits.spanning_feature_level;
        check_level(&self.node, "a run that spans logs", level).inspect_err(|_| {
            self.node.raise_to_founders_level(caller.now, level, "a client writes to many logs");
        })?;
        self.respond_parts(caller.handle, &[]);
        Ok(())
    }

    #[inline(never)]
    pub(super) fn respond_parts(&mut self, handle: RequestHandle, outcomes: &[CommandOutcome]) {
        let request = RequestId(handle.request);
        let reply = &mut Vec::with_capacity(outcomes.len() * RESULT_SIZE);
        for outcome in outcomes {
            let result = match *outcome {
                CommandOutcome::Appended(range) => Ok(range.first),
                CommandOutcome::Rejected(rejection) => {
                    let error = append_error(rejection, self.numbers);
                    if !rejection.is_of_part() {
                        return self.clients.fail(handle.conn, request, error);
                    }
                    Err(self.clients.count_failure(&error))
                }
                _ => unreachable!("a part is an append"),
            };
            spanning::push_result(reply, result);
        }
        self.clients
            .respond(handle.conn, &Response::Keys { request, term: 0, leader: None, reply });
    }
}

fn check_parts(run: &Command<'_>, count: usize, parts: &[u8]) -> Result<(), RequestError> {
    let conditions @ AppendConditions { session, if_tail, fence, .. } = run.conditions;
    if session == SessionId::NONE || if_tail.is_some() || fence.is_some() {
        return Err(invalid_argument("a run that spans logs needs a session, and no conditions"));
    }
    let (mut found, mut records, mut bytes) = (0, 0, 0);
    for part in Part::all(parts).take(PARTS_MAX) {
        let append = Command::append(part.log, part.records.into(), part.block);
        check_append(&Command { conditions, ..append }, usize::MAX)?;
        found += 1;
        records += append.records;
        bytes += Part::size(part.block.len());
    }
    if (found, records, bytes) != (count, run.records, parts.len()) {
        return Err(invalid_argument(
            "a run has over 1,024 parts, or they do not match its header",
        ));
    }
    Ok(())
}

/// Redirects the parts whose log fails `is_open` to a nonexistent log, so that only they fail.
#[cold]
fn without_closed_logs(block: &[u8], mut is_open: impl FnMut(LogId) -> bool) -> Vec<u8> {
    let (header, parts) = block.split_at(spanning::HEADER_SIZE);
    let mut copy = header.to_vec();
    for Part { log, records, block, .. } in Part::all(parts) {
        let log = if is_open(log) { log } else { NO_LOG };
        let start = Part::reserve(&mut copy, log, records, block.len() as u16);
        copy[start..][..block.len()].copy_from_slice(block);
    }
    copy
}
