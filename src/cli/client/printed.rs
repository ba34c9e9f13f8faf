//! Formats record values and headers for `read` and `inspect --records`.

use std::fmt::{self, Write};

use loggos_client::HeaderList;
use serde::Serialize;

/// A value, printed as text if it is UTF-8 and in hexadecimal otherwise.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct PrintedValue<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_hex: Option<String>,
}

impl<'a> PrintedValue<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> PrintedValue<'a> {
        let value = std::str::from_utf8(bytes).ok();
        PrintedValue { value, value_hex: value.is_none().then(|| hex(bytes)) }
    }
}

impl fmt::Display for PrintedValue<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.value, &self.value_hex) {
            (Some(text), _) => write!(f, "{text:?}"),
            (None, hex) => write!(f, "0x{}", hex.as_deref().unwrap_or_default()),
        }
    }
}

fn hex(bytes: &[u8]) -> String {
    let mut hex = String::with_capacity(2 * bytes.len());
    for byte in bytes {
        write!(hex, "{byte:02x}").expect("writing to memory does not fail");
    }
    hex
}

/// A header of a record, with its value.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct PrintedHeader<'a> {
    pub name: &'a str,
    #[serde(flatten)]
    pub value: PrintedValue<'a>,
}

/// The headers of a record, in their order.
pub(crate) fn printed_headers(headers: HeaderList<'_>) -> Vec<PrintedHeader<'_>> {
    let header = |(name, value)| PrintedHeader { name, value: PrintedValue::new(value) };
    headers.iter().map(header).collect()
}
