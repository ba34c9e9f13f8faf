//! Applies a *spanning run*: one request that appends to several logs, with a *part* for each.
//!
//! The run consumes one sequence number of its session. If it is new, each part is checked and
//! appended by itself, and the session remembers all results. Otherwise no part has an effect.

use loggos_base::{Position, SlotLayout};

use super::StateMachine;
use crate::batch::{Command, CommandKind};
use crate::outcome::{AppendRejection, AppendResult, CommandOutcome, PositionRange};
use crate::sessions::DuplicateCheck;

impl StateMachine {
    /// Applies the run that `head` starts, and adds an outcome for `head` and for each part.
    #[inline(never)]
    pub(super) fn apply_spanning<'a>(
        &mut self,
        head: Command<'_>,
        parts: impl Iterator<Item = (usize, Command<'a>)>,
        layout: &mut SlotLayout,
        outcomes: &mut Vec<CommandOutcome>,
    ) {
        let count = head.parts().expect("it begins a run");
        outcomes.push(CommandOutcome::Spanning { parts: count });
        let check = match self.authorize(&head) {
            Ok(()) | Err(AppendRejection::Denied) => {
                // Store a placeholder result with a nonzero count. If the client later tries to
                // cancel this sequence number with an empty append, the count tells it that the run
                // was applied.
                let result = || Ok(PositionRange { first: Position(0), records: count as u32 });
                self.sessions.apply_once(&head.conditions, head.token, self.time_ms, result)
            }
            Err(rejection) => DuplicateCheck::Rejected(rejection),
        };
        let is_new = matches!(check, DuplicateCheck::New(_));
        let mut results = Vec::with_capacity(count);
        for (number, (index, part)) in parts.enumerate() {
            let result = match check {
                DuplicateCheck::New(_) => self.append_part(&Command { token: head.token, ..part }),
                DuplicateCheck::Duplicate(_) => self.sessions.part_result(&head.conditions, number),
                DuplicateCheck::Rejected(rejection) => Err(rejection),
            };
            if part.records > 0 && !(is_new && result.is_ok()) {
                layout.refuse(index);
            }
            results.push(result);
        }
        outcomes.extend(results.iter().copied().map(CommandOutcome::from));
        if is_new {
            self.sessions.remember_parts(&head.conditions, &results);
        }
    }

    #[inline(always)]
    fn append_part(&mut self, part: &Command<'_>) -> AppendResult {
        if part.kind != CommandKind::Append {
            return Err(AppendRejection::Denied);
        }
        self.authorize(part)?;
        let (now, block) = ((self.applied, self.timestamp_ms), (part.block, part.block.len()));
        let appended = self.logs.append(now, part.log, &Default::default(), part.records, block)?;
        self.records += u64::from(part.records);
        Ok(appended)
    }
}
