//! Parses the addresses in `--target` and `LOGGOS_TARGET`, where the port is optional.

use std::ffi::OsStr;

use clap::builder::TypedValueParser;
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, Command, Error};

use crate::cli::addresses::with_default_host;
use crate::cli::admin::members::HostPort;

const NATIVE_PORT: u16 = 7400;
pub(super) const HTTP_PORT: u16 = 7480;
pub(super) const KAFKA_PORT: u16 = 9092;

/// Parses `HOST:PORT`, a host alone, or `:PORT` for this host.
pub(super) fn with_default_port(text: &str, port: u16) -> Result<HostPort, &'static str> {
    let text = with_default_host(text, "127.0.0.1");
    if text.is_empty() {
        Err("an address is empty")
    } else if text.contains("://") {
        Err("expected HOST or HOST:PORT, without a scheme such as http://")
    } else if text.bytes().all(|byte| byte.is_ascii_digit()) {
        // The resolver would take 7400 for the address 0.0.28.232.
        Err("a port needs a host, as in 127.0.0.1:7400")
    } else {
        let address = text.parse().or_else(|_| format!("{text}:{port}").parse());
        address.or(Err("expected HOST or HOST:PORT (port 1 to 65535; an IPv6 address in brackets)"))
    }
}

/// The parser for a node's address. If the value came from a variable, errors name the variable.
#[derive(Clone)]
pub(super) struct TargetParser;

impl TypedValueParser for TargetParser {
    type Value = HostPort;

    fn parse_ref(&self, of: &Command, arg: Option<&Arg>, value: &OsStr) -> Result<HostPort, Error> {
        (|text: &str| with_default_port(text, NATIVE_PORT)).parse_ref(of, arg, value)
    }

    fn parse_ref_(
        &self,
        of: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
        source: ValueSource,
    ) -> Result<HostPort, Error> {
        let variable = arg.and_then(Arg::get_env).filter(|_| source == ValueSource::EnvVariable);
        let Some(variable) = variable else { return self.parse_ref(of, arg, value) };
        let (variable, value) = (variable.display(), value.to_string_lossy());
        with_default_port(&value, NATIVE_PORT).map_err(|why| {
            let message = format!("invalid value '{value}' in {variable}: {why}");
            Error::raw(ErrorKind::ValueValidation, message)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_may_omit_its_port() {
        for (text, full) in
            [(" a", "a:7400"), ("a:1", "a:1"), (":1", "127.0.0.1:1"), ("[::1]", "[::1]:7400")]
        {
            assert_eq!(with_default_port(text, NATIVE_PORT).unwrap().to_string(), full);
        }
        for wrong in ["", "7400", ":0", "a:", "a:0", "a b", "::1:7400", "http://a"] {
            assert!(with_default_port(wrong, NATIVE_PORT).is_err(), "{wrong}");
        }
    }
}
