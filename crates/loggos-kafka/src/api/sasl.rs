//! The SASL requests. They are rejected on a connection that is already authenticated.

use bytes::Bytes;

use super::call::Call;
use crate::caller::Caller;
use crate::error::{Code, Failure};
use crate::wire::{Decoded, Reader, Writer};

/// The hash function of a SCRAM mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hash {
    Sha256,
    Sha512,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mechanism {
    Plain,
    Scram(Hash),
}

const MECHANISMS: [(&str, Mechanism); 3] = [
    ("PLAIN", Mechanism::Plain),
    ("SCRAM-SHA-256", Mechanism::Scram(Hash::Sha256)),
    ("SCRAM-SHA-512", Mechanism::Scram(Hash::Sha512)),
];

pub(crate) struct SaslHandshake {
    /// `None` if the client's mechanism is not supported.
    pub(crate) mechanism: Option<Mechanism>,
}

impl SaslHandshake {
    pub(crate) fn respond(code: Code, out: &mut Writer) {
        out.i16(code);
        out.array(MECHANISMS.map(|(name, _)| name), Writer::string);
    }
}

impl Call for SaslHandshake {
    fn decode(input: &mut Reader) -> Decoded<SaslHandshake> {
        let asked = input.string()?;
        let found = MECHANISMS.into_iter().find(|(name, _)| *name == asked);
        Ok(SaslHandshake { mechanism: found.map(|(_, mechanism)| mechanism) })
    }

    async fn serve(self, _: &Caller, out: &mut Writer) {
        SaslHandshake::respond(Code::IllegalSaslState, out);
    }
}

pub(crate) struct SaslAuthenticate {
    pub(crate) message: Bytes,
}

impl SaslAuthenticate {
    pub(crate) fn respond(message: &Result<&str, Failure>, out: &mut Writer) {
        out.i16(Code::of(message));
        out.nullable_string(Failure::message_of(message));
        out.bytes(message.as_deref().unwrap_or_default().as_bytes());
        out.since(1, |out| out.i64(0)); // The session needs no renewal.
    }
}

impl Call for SaslAuthenticate {
    fn decode(input: &mut Reader) -> Decoded<SaslAuthenticate> {
        Ok(SaslAuthenticate { message: input.bytes()? })
    }

    async fn serve(self, _: &Caller, out: &mut Writer) {
        let failure = Code::IllegalSaslState.because("the connection is already authenticated");
        SaslAuthenticate::respond(&Err(failure), out);
    }
}
