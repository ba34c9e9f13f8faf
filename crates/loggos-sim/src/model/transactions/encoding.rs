//! The model's own encoding of the transactions in a checkpoint of version 14. They follow the key
//! spaces, which the model does not parse, so it compares the checkpoint's last bytes instead.
//!
//! All numbers are varints. A zero ends the empty table of pointers, and three more stand for the
//! absent pause. The last transaction's number follows, and then the tables of ids, of open
//! transactions and of aborted records, each after its count.

use std::collections::BTreeMap;

use super::{Positions, Transactions, ranges};

#[derive(Default)]
struct Varints(Vec<u8>);

impl Varints {
    fn put(&mut self, numbers: &[u64]) {
        for mut number in numbers.iter().copied() {
            while number >= 128 {
                self.0.push((number % 128 + 128) as u8);
                number /= 128;
            }
            self.0.push(number as u8);
        }
    }

    fn put_name(&mut self, name: &str) {
        self.put(&[name.len() as u64]);
        self.0.extend_from_slice(name.as_bytes());
    }

    /// The number of ranges, and for each its distance from the previous one and its length.
    fn put_positions(&mut self, positions: &Positions) {
        let (all, mut end) = (ranges(positions), 0);
        self.put(&[all.len() as u64]);
        for range in all {
            self.put(&[range.start - end, range.end - range.start]);
            end = range.end;
        }
    }
}

impl Transactions {
    /// The bytes before a checkpoint's checksum, or none if there has been no transaction.
    pub(in crate::model) fn encode(&self) -> Vec<u8> {
        let Some(group) = self.group else { return Vec::new() };
        let mut out = Varints::default();
        out.put(&[0, 0, 0, 0, self.last_number, self.ids.len() as u64]);
        for (name, id) in &self.ids {
            let (producer, epoch) = (id.user.producer, u64::from(id.user.epoch));
            out.put_name(name);
            out.put(&[producer, epoch, id.cause.is_some().into()]);
            if let Some(cause) = id.cause {
                out.put(&[producer, epoch - 1, cause as u64]);
            }
            let (token, participants) = (0, u64::from(id.number > 0) << group.0);
            out.put(&[id.stage as u64, id.claim.nonce, token, id.claim.timeout_ms, id.time_ms]);
            out.put(&[id.number, id.began_ms, participants]);
        }
        let open = self.ids.iter().filter(|(_, id)| id.is_open());
        let open = BTreeMap::from_iter(open.map(|(name, id)| (id.user.producer, (name, id))));
        out.put(&[open.len() as u64]);
        for (producer, (name, id)) in open {
            out.put(&[producer, group.0.into()]);
            out.put_name(name);
            out.put(&[producer, id.user.epoch.into(), id.number, id.began_ms]);
            out.put(&[id.written.len() as u64]);
            for (log, positions) in &id.written {
                out.put(&[log.0.into()]);
                out.put_positions(positions);
            }
        }
        out.put(&[self.listed.len() as u64]);
        for (log, listed) in &self.listed {
            out.put(&[log.0.into(), listed.erased]);
            out.put_positions(&listed.positions);
        }
        out.0
    }
}
