//! One append to a stream's log, combining the inputs of any number of clients.
//!
//! The sequencer builds each round. This module implements S2's rules for conditions, timestamps
//! and commands, without I/O or a clock. The responses are valid only if the log still ends where
//! the round begins.

use loggos_client::NewRecord;
use s2_api::v1::stream::AppendConditionFailed::{FencingTokenMismatch, SeqNumMismatch};
use s2_common::config::{TimestampingConfig, TimestampingMode};
use s2_common::record::{CommandRecord, StreamPosition};
use s2_common::stream::AppendAck;

use super::catalog::StreamEnd;
use super::error::{S2Error, S2Result};
use super::record::{Effects, Input};

/// The result of a client's inputs: acks up to the first failure. No later input was appended.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub acks: Vec<AppendAck>,
    pub error: Option<S2Error>,
}

impl From<S2Error> for Outcome {
    fn from(error: S2Error) -> Outcome {
        Outcome { acks: Vec::new(), error: Some(error) }
    }
}

pub(super) struct Round {
    end: StreamEnd,
    timestamping: TimestampingConfig,
    now_ms: u64,
    records: Vec<NewRecord>,
    /// `Some` once there is a command of any kind.
    trim_before: Option<u64>,
}

impl Round {
    pub(super) fn new(end: StreamEnd, timestamping: TimestampingConfig, now_ms: u64) -> Round {
        Round { end, timestamping, now_ms, records: Vec::new(), trim_before: None }
    }

    /// Adds a client's inputs, up to the first that fails.
    pub(super) fn add(&mut self, inputs: &[Input]) -> Outcome {
        self.records.reserve(inputs.iter().map(|input| input.records.len()).sum());
        let mut acks = Vec::with_capacity(inputs.len());
        let added = inputs.iter().try_for_each(|input| {
            self.check(input)?;
            acks.push(self.sequence(input));
            Ok(())
        });
        Outcome { acks, error: added.err() }
    }

    fn check(&self, input: &Input) -> S2Result<()> {
        if input.token.as_ref().is_some_and(|token| *token != self.end.token) {
            return Err(S2Error::Condition(FencingTokenMismatch(self.end.token.clone())));
        }
        if input.match_seq_num.is_some_and(|wanted| wanted != self.end.tail) {
            return Err(S2Error::Condition(SeqNumMismatch(self.end.tail)));
        }
        if self.timestamping.mode == TimestampingMode::ClientRequire
            && input.records.iter().any(|record| record.client_timestamp_ms.is_none())
        {
            return Err(S2Error::invalid("this stream requires a timestamp on every record"));
        }
        Ok(())
    }

    fn sequence(&mut self, input: &Input) -> AppendAck {
        let timestamp = self.next_timestamp(&input.records[0]);
        let start = StreamPosition { seq_num: self.end.tail, timestamp };
        for record in &input.records {
            self.end.timestamp = self.next_timestamp(record);
            self.end.tail += 1;
            self.records.push(record.clone().with_timestamp_ms(self.end.timestamp));
        }
        for (index, command) in &input.commands {
            let before = self.trim_before.get_or_insert(0);
            match command {
                CommandRecord::Fence(token) => self.end.token = token.clone(),
                // A trim can remove its own record, but no later one.
                CommandRecord::Trim(to) => {
                    *before = (start.seq_num + index + 1).min(*to).max(*before)
                }
            }
        }
        let end = StreamPosition { seq_num: self.end.tail, timestamp: self.end.timestamp };
        AppendAck { start, end, tail: end }
    }

    fn next_timestamp(&self, record: &NewRecord) -> u64 {
        let TimestampingConfig { mode, uncapped } = self.timestamping;
        let timestamp = match record.client_timestamp_ms {
            Some(_) if mode == TimestampingMode::Arrival => self.now_ms,
            Some(given) if uncapped || given < self.now_ms => given,
            _ => self.now_ms,
        };
        timestamp.max(self.end.timestamp)
    }

    /// Returns the records to append, the stream's new end, and the effects of the commands.
    pub(super) fn finish(self) -> (Vec<NewRecord>, StreamEnd, Option<Effects>) {
        let Round { mut records, end, trim_before, .. } = self;
        let effects =
            trim_before.map(|trim_before| Effects { token: end.token.clone(), trim_before });
        if let Some(effects) = &effects {
            let last = records.pop().expect("a command is a record");
            records.push(effects.add_to(last));
        }
        (records, end, effects)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn input(json: Value) -> Input {
        let input: s2_api::v1::stream::AppendInput = serde_json::from_value(json).unwrap();
        input.decode(Default::default()).unwrap().into()
    }

    #[test]
    fn timestamps_are_capped_and_never_go_back() {
        use TimestampingMode::*;
        let given =
            [Some(5), Some(30), Some(20), Some(900), None].map(|at| json!({"timestamp": at}));
        for (mode, uncapped, expected) in [
            (ClientPrefer, false, &[10, 30, 30, 100, 100][..]),
            (ClientPrefer, true, &[10, 30, 30, 900, 900]),
            (Arrival, true, &[100; 5]),
            (ClientRequire, false, &[]),
        ] {
            let end = StreamEnd { timestamp: 10, ..StreamEnd::default() };
            let mut round = Round::new(end, TimestampingConfig { mode, uncapped }, 100);
            round.add(&[input(json!({"records": given}))]);
            let stamped = round.finish().0.into_iter().filter_map(|of| of.client_timestamp_ms);
            assert_eq!(stamped.collect::<Vec<_>>(), expected, "{mode:?}");
        }
    }

    #[test]
    fn commands_count_for_the_rest_of_their_round() {
        let mut round = Round::new(StreamEnd::default(), TimestampingConfig::default(), 0);
        let command = |name, body| json!({"headers": [["", name]], "body": body});
        let with = |token: Option<&str>| input(json!({"records": [{}], "fencing_token": token}));
        round.add(&[input(
            json!({"records": [command("fence", "a"), command("trim", "99999999")]}),
        )]);
        let outcome = round.add(&[with(Some("a")), with(None), with(Some("")), with(None)]);
        assert_eq!(outcome.acks.len(), 2, "nothing follows an input that failed");
        assert_eq!(outcome.error.unwrap().json(), r#"{"fencing_token_mismatch":"a"}"#);
        let (records, end, effects) = round.finish();
        assert_eq!(effects, Some(Effects { token: "a".parse().unwrap(), trim_before: 2 }));
        assert_eq!((end.tail, Effects::of(&records[3].headers)), (4, effects));
    }
}
