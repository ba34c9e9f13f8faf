//! The model of a run that spans logs.

use super::batch::{Append, Command};
use super::{Decision, Model, Step};

impl Model {
    /// Takes the parts from `commands`. Returns a step for the head, and one for each part.
    pub(super) fn apply_spanning<'a>(
        &mut self,
        head: Append<'a>,
        commands: impl Iterator<Item = Command<'a>>,
    ) -> Vec<Step<'a>> {
        let succeeds = |decided| matches!(decided, Decision::Appended { .. });
        let Append { session: id, sequence, parts, .. } = head;
        let (decided, is_new) = self.append(&head);
        let has_turn = is_new && succeeds(decided);
        let mut steps = vec![Step { command: Command::Append(head), decided, adds: false }];
        for command in commands.take(parts) {
            let Command::Append(part) = &command else { unreachable!("a part is an append") };
            let decided = if has_turn { self.append_now(part) } else { decided };
            steps.push(Step { command, decided, adds: has_turn && succeeds(decided) });
        }
        if has_turn {
            let mut session = self.take_session(id).expect("the run has had its turn in it");
            session.parts.insert(sequence.0, steps[1..].iter().map(|part| part.decided).collect());
            self.put_session(id, session);
        }
        steps
    }
}
