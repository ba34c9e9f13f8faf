//! State machine mutants, which alter the chosen values before they are applied.
//!
//! The checks know the original values, and therefore the state that each replica must reach.

use std::borrow::Cow;

use loggos_base::{NodeId, SessionConfig, Slot};
use loggos_state::{BatchError, BatchView, CommandKind};

/// The shortest and the longest time-out of a session, in ms.
const TIMEOUTS_MS: (u32, u32) = (1_000, 24 * 3_600_000);
/// The slots that the diverging replica skips. The range is wide enough to include records.
const LEFT_OUT: std::ops::Range<u64> = 20..30;

/// The value that `node` applies in `slot` instead of `value`, under the active mutant.
pub(crate) fn applied(node: NodeId, slot: Slot, value: &[u8]) -> Cow<'_, [u8]> {
    let batch = match BatchView::parse(value) {
        Ok(batch) => batch,
        Err(BatchError::Kind(_)) if mutant!(UnknownKindApplied) => return Cow::Borrowed(&[]),
        Err(_) => return Cow::Borrowed(value),
    };
    if node == NodeId(1) && LEFT_OUT.contains(&slot.0) && mutant!(AppliesDifferently) {
        return Cow::Borrowed(&[]);
    }
    let opened = batch.commands().filter(|command| command.kind == CommandKind::OpenSession);
    let mut changed = Cow::Borrowed(value);
    for command in opened {
        let Some(config) = SessionConfig::decode(command.block) else { continue };
        let config = session(slot, config);
        let at = command.block.as_ptr() as usize - value.as_ptr() as usize;
        changed.to_mut()[at..at + command.block.len()].copy_from_slice(&config.encode());
    }
    changed
}

fn session(slot: Slot, mut config: SessionConfig) -> SessionConfig {
    if mutant!(SessionNeverExpires) {
        config.timeout_ms = TIMEOUTS_MS.1;
    }
    if mutant!(SessionExpiresEarly) {
        config.timeout_ms = (config.timeout_ms / 4).max(TIMEOUTS_MS.0);
    }
    if mutant!(SecondSessionOfNonce) {
        config.nonce ^= u128::from(slot.0);
    }
    if mutant!(WindowFullAtHalf) {
        config.window = (config.window / 2).max(1);
    }
    config
}
