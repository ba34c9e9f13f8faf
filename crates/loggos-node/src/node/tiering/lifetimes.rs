//! Divides the blocks of a round by how long their logs retain them. Each class gets its own
//! objects, so that an object's records expire at about the same time, and it can be deleted whole.

use std::collections::BTreeMap;

use loggos_base::Retention;
use loggos_io::tier::RecordBlock;
use loggos_state::StateMachine;

/// The ages in one class differ by less than this factor.
const AGE_FACTOR: u64 = 4;
/// Ages beyond these bounds count as the bounds. A round therefore has at most 12 classes.
const AGE_S_MIN: u64 = 10 * 60;
const AGE_S_MAX: u64 = 3 * 365 * 24 * 3600;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Lifetime {
    Unlimited,
    /// Only later appends make records expire.
    BySize,
    /// The logarithm of the age at which records expire.
    ByAge(u32),
}

impl Lifetime {
    fn of(Retention { age_s, bytes, records }: Retention) -> Lifetime {
        match (age_s, bytes.or(records)) {
            (Some(age_s), _) => Lifetime::ByAge(age_s.clamp(AGE_S_MIN, AGE_S_MAX).ilog(AGE_FACTOR)),
            (None, Some(_)) => Lifetime::BySize,
            (None, None) => Lifetime::Unlimited,
        }
    }
}

/// Groups the blocks by lifetime, and keeps their order within each class.
pub(super) fn classify(blocks: Vec<RecordBlock>, machine: &StateMachine) -> Vec<Vec<RecordBlock>> {
    let mut classes = BTreeMap::<Lifetime, Vec<RecordBlock>>::new();
    for block in blocks {
        let retention = machine.logs().get(block.log).map(|log| log.config.retention);
        classes.entry(Lifetime::of(retention.unwrap_or_default())).or_default().push(block);
    }
    classes.into_values().collect()
}
