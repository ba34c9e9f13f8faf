//! The results that a session remembers, in the form in which snapshots store them.

use std::collections::VecDeque;

use loggos_base::{FenceToken, LogId, Position, Sequence};
use loggos_protocol::ProducerRejection;

use crate::outcome::{AppendRejection, AppendResult, PositionRange, numbers_of};
use crate::snapshot::{COUNTER_MAX, DecodeError, Decoder, Encoder};

/// An append's result, encoded as the three numbers of [`numbers_of`]: u32, u32 and u64.
pub(super) type EncodedResult = [u8; ENCODED_RESULT_SIZE];

pub(super) const ENCODED_RESULT_SIZE: usize = 16;

#[inline]
pub(super) fn encode_result(result: &AppendResult) -> EncodedResult {
    let (kind, small, large) = numbers_of(result);
    let number = u128::from(kind) | u128::from(small) << 32 | u128::from(large) << 64;
    number.to_le_bytes()
}

pub(super) fn decode_result(encoded: &EncodedResult) -> Result<AppendResult, DecodeError> {
    let number = u128::from_le_bytes(*encoded);
    let (kind, small, large) = (number as u32, (number >> 32) as u32, (number >> 64) as u64);
    let unknown = DecodeError::Wrong("a remembered result has an unknown kind");
    let result = match kind {
        0 => Ok(PositionRange { first: Position(large), records: small }),
        1 => Err(AppendRejection::NoSuchLog(LogId(small))),
        2 => Err(AppendRejection::TailMoved { tail: Position(large) }),
        3 => Err(AppendRejection::Fenced { token: FenceToken(large) }),
        4 => Err(AppendRejection::RecordTooLarge { limit: small }),
        5 => Err(AppendRejection::SessionExpired),
        6 => Err(AppendRejection::OutOfOrder { expected: Sequence(large) }),
        7 => Err(AppendRejection::Forgotten),
        8 => Err(AppendRejection::WindowFull),
        9 => Err(AppendRejection::Denied),
        12 => Err(AppendRejection::Producer(
            ProducerRejection::from_number(small.into()).ok_or(unknown)?,
        )),
        _ => return Err(unknown),
    };
    // Reject nonzero unused fields, so that each state has exactly one encoding.
    if numbers_of(&result) == (kind, small, large) {
        Ok(result)
    } else {
        Err(DecodeError::Wrong("a remembered result has numbers that its kind does not use"))
    }
}

/// Checks that an encoded result is valid, and that its counters cannot overflow.
fn check_result(encoded: &EncodedResult) -> Result<(), DecodeError> {
    let result = decode_result(encoded)?;
    let (_, _, large) = numbers_of(&result);
    // Clients may choose any fencing token. The other numbers are counters, and must not overflow.
    if large > COUNTER_MAX && !matches!(result, Err(AppendRejection::Fenced { .. })) {
        return Err(DecodeError::Counter("a remembered position or sequence"));
    }
    Ok(())
}

/// Decodes and checks this many results.
pub(super) fn decode_results(
    from: &mut Decoder<'_>,
    count: u32,
) -> Result<Vec<EncodedResult>, DecodeError> {
    let results = from.bytes(count as usize * ENCODED_RESULT_SIZE)?.as_chunks().0;
    results.iter().try_for_each(check_result)?;
    Ok(results.to_vec())
}

/// The per-log results of a session's appends to several logs, ordered by sequence number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PartResults(VecDeque<(Sequence, Vec<EncodedResult>)>);

/// How much one append's `results` count against the limit. The extra 1 is for their header.
fn weight(results: &[EncodedResult]) -> u64 {
    results.len() as u64 + 1
}

impl PartResults {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn weight(&self) -> u64 {
        self.0.iter().map(|(_, results)| weight(results)).sum()
    }

    /// Stores the results of one append, and returns their [`weight`].
    pub(super) fn push(&mut self, sequence: Sequence, results: &[AppendResult]) -> u64 {
        let results = Vec::from_iter(results.iter().map(encode_result));
        let added = weight(&results);
        self.0.push_back((sequence, results));
        added
    }

    pub(super) fn get(&self, sequence: Sequence, part: usize) -> Option<AppendResult> {
        let run = self.0.binary_search_by_key(&sequence, |(sequence, _)| *sequence).ok()?;
        decode_result(self.0[run].1.get(part)?).ok()
    }

    /// Drops the results with sequence numbers below `wanted`, and returns their total [`weight`].
    #[cold]
    pub(super) fn forget_before(&mut self, wanted: Sequence) -> u64 {
        let known = self.0.partition_point(|(sequence, _)| *sequence < wanted);
        self.0.drain(..known).map(|(_, results)| weight(&results)).sum()
    }

    pub(super) fn encode(&self, out: &mut Encoder) {
        out.put_u32(self.0.len() as u32);
        for (sequence, results) in &self.0 {
            out.put_u64(sequence.0);
            out.put_u32(results.len() as u32);
            out.put_and_fold(results.as_flattened());
        }
    }

    /// Decodes the results of one or more appends, with sequence numbers above `after` and up to
    /// `last`.
    pub(super) fn decode(
        from: &mut Decoder<'_>,
        mut after: Sequence,
        last: Sequence,
    ) -> Result<PartResults, DecodeError> {
        let (mut runs, wrong) = (VecDeque::new(), DecodeError::Wrong("a session has invalid runs"));
        for _ in 0..from.u32()? {
            let (sequence, count) = (Sequence(from.u64()?), from.u32()?);
            if sequence <= after || sequence > last {
                return Err(wrong);
            }
            after = sequence;
            runs.push_back((sequence, decode_results(from, count)?));
        }
        if runs.is_empty() { Err(wrong) } else { Ok(PartResults(runs)) }
    }
}
