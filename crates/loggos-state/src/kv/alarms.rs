//! The alarms that operators have raised in a key space, and the changes that they block.

use loggos_protocol::kv::{
    Alarm, AlarmKind, Change, Encoded, KeyValue, Op, RangeResult, Reader, Rejection, Txn,
};

/// The limit on raised alarms, which allows both kinds of alarm on every member.
const ALARMS_MAX: usize = 32;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Alarms(Vec<Alarm>);

fn may_put(txn: &Txn) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        Op::Put(_) => true,
        Op::Txn(nested) => may_put(nested),
        Op::Range(_) | Op::Delete(_) => false,
    })
}

impl Alarms {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Raises or clears an alarm, and returns whether that changed anything.
    pub(super) fn set(&mut self, alarm: Alarm, is_raised: bool) -> Result<bool, Rejection> {
        match (self.0.binary_search(&alarm), is_raised) {
            (Err(_), true) if self.0.len() >= ALARMS_MAX => return Err(Rejection::NoSpace),
            (Err(at), true) => self.0.insert(at, alarm),
            (Ok(at), false) => _ = self.0.remove(at),
            _ => return Ok(false),
        }
        Ok(true)
    }

    pub(super) fn blocks(&self, change: &Change) -> bool {
        self.0.iter().any(|alarm| match change {
            Change::Grant(..) => true,
            Change::Txn(txn) => alarm.kind == AlarmKind::Corrupt || may_put(txn),
            Change::Compact(_) | Change::Revoke(_) => alarm.kind == AlarmKind::Corrupt,
            Change::KeepAlive(_) | Change::Configure(_) | Change::ClearAlarm => false,
        })
    }

    /// The answer to [`loggos_protocol::kv::Query::list_alarms`].
    pub(super) fn listing(&self) -> RangeResult {
        let as_key = |alarm: &Alarm| {
            let mut key = Vec::new();
            alarm.put(&mut key);
            KeyValue { key: key.into(), ..KeyValue::default() }
        };
        let kvs = self.0.iter().map(as_key).collect();
        RangeResult { kvs, count: self.0.len() as u64, has_more: false }
    }
}

impl Encoded for Alarms {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }

    fn take(from: &mut Reader<'_>) -> Option<Alarms> {
        Vec::take(from).filter(|all| all.len() <= ALARMS_MAX && all.is_sorted()).map(Alarms)
    }
}
