//! Decodes the batches of an append in protobuf, alone or as the frames of a session.
//!
//! Guarantee: a batch is charged to the memory budget before its records and headers are allocated.

use axum::body::{Body, BodyDataStream};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use loggos_budget::Charge;
use prost::encoding::{DecodeContext, WireType};
use prost::{DecodeError, Message};
use s2_api::v1::error::ErrorCode;
use s2_api::v1::stream::proto;
use s2_api::v1::stream::s2s::{FrameDecoder, SessionMessage};
use s2_common::caps::RECORD_BATCH_MAX;
use s2_common::stream::AppendInput;
use tokio_util::codec::Decoder;

use super::error::{S2Error, S2Result};
use crate::common::expansion::{FLAT, ITEM_BYTES, Shape};
use crate::common::memory::{RequestMemory, exhausted};

static RECORDS: Shape = Shape(&[(1, &FLAT)]);
static HEADERS: Shape = Shape(&[(2, &FLAT)]);
static RECORDS_AND_HEADERS: Shape = Shape(&[(1, &HEADERS)]);

/// The memory that the records and headers of a batch take besides their bytes. `code` is the error
/// for a malformed batch.
pub(super) fn item_bytes(batch: &[u8], code: ErrorCode) -> S2Result<usize> {
    let malformed = || S2Error::new(code, "the batch is not valid protobuf");
    let records_max = RECORD_BATCH_MAX.count;
    let count = RECORDS_AND_HEADERS.count(batch, usize::MAX).ok_or_else(malformed)?;
    if count > records_max && RECORDS.count(batch, records_max) > Some(records_max) {
        return Err(S2Error::invalid(format!("a batch is limited to {records_max} records")));
    }
    Ok(count * ITEM_BYTES)
}

/// The batches of a session, each with its memory.
pub(super) fn batches(
    body: Body,
    memory: &RequestMemory,
) -> BoxStream<'static, S2Result<(AppendInput, Charge)>> {
    let buffered = memory.account().charge(0);
    let frames = Frames { body: body.into_data_stream(), buffer: BytesMut::new(), buffered };
    let next = async |mut frames: Frames| Ok(frames.next().await?.map(|batch| (batch, frames)));
    stream::try_unfold(frames, next).boxed()
}

fn bad_frame(error: impl std::fmt::Display) -> S2Error {
    S2Error::new(ErrorCode::BadFrame, format!("the frame cannot be decoded: {error}"))
}

struct Frames {
    body: BodyDataStream,
    buffer: BytesMut,
    buffered: Charge,
}

impl Frames {
    async fn next(&mut self) -> S2Result<Option<(AppendInput, Charge)>> {
        let data = loop {
            match FrameDecoder.decode(&mut self.buffer).map_err(bad_frame)? {
                Some(SessionMessage::Regular(data)) => break data,
                Some(SessionMessage::Terminal(_)) => return Err(bad_frame("it is a terminal one")),
                None => {}
            }
            match self.body.next().await.transpose().map_err(bad_frame)? {
                Some(chunk) if self.buffered.try_grow(2 * chunk.len()) => self.buffer.put(chunk),
                Some(_) => return Err(exhausted().into()),
                None if self.buffer.is_empty() => return Ok(None),
                None => return Err(bad_frame("the body ends inside it")),
            }
        };
        if self.buffer.is_empty() {
            self.buffer = BytesMut::new();
        }
        self.buffered.resize(2 * self.buffer.len());
        let Unpacked(batch) = data.try_into_proto().map_err(bad_frame)?;
        let mut memory = self.buffered.account().charge(0);
        if !memory.try_grow(2 * batch.len() + item_bytes(&batch, ErrorCode::BadFrame)?) {
            return Err(exhausted().into());
        }
        let input = proto::AppendInput::decode(&batch[..]).map_err(bad_frame)?;
        Ok(Some((input.try_into()?, memory)))
    }
}

/// The bytes of a frame. S2's library decompresses a frame only by decoding it as a message.
#[derive(Debug, Default)]
struct Unpacked(Bytes);

impl Message for Unpacked {
    fn decode(mut buffer: impl Buf) -> Result<Unpacked, DecodeError> {
        Ok(Unpacked(buffer.copy_to_bytes(buffer.remaining())))
    }

    fn encode_raw(&self, buffer: &mut impl BufMut) {
        buffer.put_slice(&self.0);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        kind: WireType,
        buffer: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        prost::encoding::skip_field(kind, tag, buffer, context)
    }

    fn encoded_len(&self) -> usize {
        self.0.len()
    }

    fn clear(&mut self) {
        self.0.clear();
    }
}
