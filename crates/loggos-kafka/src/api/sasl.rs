//! The SASL PLAIN requests. They are rejected on a connection that is already authenticated.

use loggos_client::Secret;

use super::call::Call;
use crate::caller::Caller;
use crate::error::{Code, Failure};
use crate::wire::{Decoded, Reader, Writer};

const MECHANISM: &str = "PLAIN";

pub(crate) struct SaslHandshake {
    pub(crate) is_plain: bool,
}

impl SaslHandshake {
    pub(crate) fn respond(code: Code, out: &mut Writer) {
        out.i16(code);
        out.array([MECHANISM], Writer::string);
    }
}

impl Call for SaslHandshake {
    fn decode(input: &mut Reader) -> Decoded<SaslHandshake> {
        Ok(SaslHandshake { is_plain: input.string()? == MECHANISM })
    }

    async fn serve(self, _: &Caller, out: &mut Writer) {
        SaslHandshake::respond(Code::IllegalSaslState, out);
    }
}

pub(crate) struct SaslAuthenticate {
    pub(crate) secret: Option<Secret>,
}

impl SaslAuthenticate {
    /// Takes the password from `identity NUL user NUL password`. The names are ignored.
    pub(crate) fn parse(credentials: &[u8]) -> SaslAuthenticate {
        let password = credentials.splitn(3, |byte| *byte == 0).nth(2);
        SaslAuthenticate {
            secret: password.and_then(|text| Secret::new(str::from_utf8(text).ok()?)),
        }
    }

    pub(crate) fn respond<T>(result: &Result<T, Failure>, out: &mut Writer) {
        out.i16(Code::of(result));
        out.nullable_string(Failure::message_of(result));
        out.bytes(&[]);
        out.since(1, |out| out.i64(0)); // The session needs no renewal.
    }
}

impl Call for SaslAuthenticate {
    fn decode(input: &mut Reader) -> Decoded<SaslAuthenticate> {
        Ok(SaslAuthenticate::parse(&input.bytes()?))
    }

    async fn serve(self, _: &Caller, out: &mut Writer) {
        let failure = Code::IllegalSaslState.because("the connection is already authenticated");
        SaslAuthenticate::respond::<()>(&Err(failure), out);
    }
}
