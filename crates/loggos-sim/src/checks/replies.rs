//! Replies: each client receives the outcome that the log decided for its own request.
//!
//! Property: a reply that depends on the order of the log (the position of records, the number of a
//! log or session, an append that was fenced, expired or out of order) equals, in code and detail,
//! what the reference model decides for a command with the same request, in a slot that was applied
//! while the client was connected. Refusals that no slot decides are checked in
//! `cluster::refusals`.

use std::collections::HashMap;

use loggos_base::SessionId;
use loggos_node::wire::ErrorCode;

use super::Violation;
use crate::model::batch::Command;
use crate::model::{Decision, Step};
use crate::parts::coverage::{Check, Coverage};
use crate::parts::history::{ObservedReply, Request};
use crate::parts::record::Record;
use crate::parts::time::Time;

const NAME: &str = "replies";

#[derive(Default)]
pub(super) struct Replies {
    decided: HashMap<Request, Vec<(Time, Decision)>>,
}

impl Replies {
    /// Records the model's decisions for a slot when it is first applied.
    pub(super) fn chosen(&mut self, now: Time, steps: &[Step<'_>]) {
        for step in steps {
            let request = match &step.command {
                Command::Append(append) if append.session != SessionId::NONE => {
                    Request::Append(append.session, append.sequence)
                }
                Command::Append(append) => {
                    let first = append.records.first().and_then(Record::read);
                    let Some(record) = first else { continue };
                    Request::Plain(record.value)
                }
                Command::OpenSession { nonce, .. } => Request::OpenSession(*nonce),
                Command::CloseSession(session) => Request::CloseSession(*session),
                Command::CreateLog { name, .. } => Request::CreateLog((*name).to_owned()),
                Command::DeleteLog(log) => Request::DeleteLog(*log),
                Command::Trim { log, before, .. } => Request::Trim(*log, *before),
                Command::SetRetention { log, .. } => Request::SetRetention(*log),
                Command::Members
                | Command::Backdate
                | Command::EndRestore
                | Command::Relocate(_)
                | Command::Tier(_)
                | Command::Cleaning(..) => continue,
                // These replies are checked in `keys`.
                Command::ChangeKeys(_) | Command::Tick(..) => continue,
                // These outcomes are checked in `transactions`.
                Command::Transaction(..) => continue,
            };
            self.decided.entry(request).or_default().push((now, step.decided));
        }
    }

    /// Checks a reply.
    ///
    /// # Errors
    /// When no slot has decided this.
    pub(super) fn check(
        &self,
        reply: &ObservedReply,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        let ObservedReply { request, since, at, decided: reported, node } = reply;
        let is_decided = match reported {
            Decision::Refused { code, .. } => is_decided_by_slots(*code),
            _ => true,
        };
        if !is_decided || matches!(request, Request::Read(..) | Request::Follow(_)) {
            return Ok(());
        }
        let decided = self.decided.get(request).map_or(&[][..], Vec::as_slice);
        if decided.iter().any(|(when, decided)| when >= since && when <= at && decided == reported)
        {
            let is_refusal = matches!(reported, Decision::Refused { .. });
            coverage.hit(if is_refusal { Check::RefusalChecked } else { Check::AnswerChecked });
            return Ok(());
        }
        let text = format!("node {} tells {request:?} {reported:?} at {at}", node + 1);
        Err(Violation::new(NAME, format!("{text}, and since {since} was decided: {decided:?}")))
    }
}

/// Whether a command is refused with this code only when it is applied.
pub(crate) fn is_decided_by_slots(code: ErrorCode) -> bool {
    match code {
        ErrorCode::NoSuchLog
        | ErrorCode::TailMoved
        | ErrorCode::Fenced
        | ErrorCode::SessionExpired
        | ErrorCode::OutOfOrder
        | ErrorCode::Forgotten
        | ErrorCode::LimitReached
        // (The clients of the simulation stay below the limits of the node itself.)
        | ErrorCode::TooLarge => true,
        ErrorCode::Overloaded
        | ErrorCode::NotLeader
        | ErrorCode::Unavailable
        | ErrorCode::OutcomeUnknown
        | ErrorCode::DiskFull
        | ErrorCode::Unsupported
        | ErrorCode::BadRequest
        | ErrorCode::Corrupted
        | ErrorCode::NotFounded
        | ErrorCode::ChangePending
        // These clients have no access tokens. The `access` tests cover those.
        | ErrorCode::Denied
        | ErrorCode::Unauthenticated
        | ErrorCode::TokenExists
        | ErrorCode::NoSuchToken
        // Only reads and subscriptions get this error.
        | ErrorCode::Trimmed => false,
    }
}
