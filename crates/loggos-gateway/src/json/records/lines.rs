//! Splits the body of an append into one record per line, for `split=lines`.

use axum::http::{HeaderMap, header};
use bytes::Bytes;
use loggos_client::NewRecord;
use loggos_protocol::{APPEND_RECORDS_MAX, RECORD_BYTES_MAX};

use crate::common::error::ApiError;

const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";
const UTF16_BOMS: [&[u8]; 2] = [b"\xff\xfe", b"\xfe\xff"];

/// Drops the line endings (LF or CRLF), blank lines and a byte order mark.
pub(super) fn split(headers: &HeaderMap, body: &Bytes) -> Result<Vec<NewRecord>, ApiError> {
    if headers.get(header::CONTENT_ENCODING).is_some_and(|encoding| encoding != "identity") {
        return Err(ApiError::bad_request("a compressed body cannot be split into lines"));
    }
    if UTF16_BOMS.iter().any(|mark| body.starts_with(mark)) {
        return Err(ApiError::bad_request("the body is in UTF-16; convert it to UTF-8"));
    }
    let text = body.strip_prefix(UTF8_BOM).unwrap_or(body);
    let lines = (1..).zip(text.split(|byte| *byte == b'\n'));
    let mut records = Vec::new();
    for (number, line) in lines.filter(|(_, line)| !line.trim_ascii().is_empty()) {
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        if line.len() > RECORD_BYTES_MAX {
            let why = format!("line {number} has more than {RECORD_BYTES_MAX} bytes");
            return Err(ApiError::too_large(why));
        }
        if records.len() == APPEND_RECORDS_MAX {
            let why = format!("an append is limited to {APPEND_RECORDS_MAX} lines");
            return Err(ApiError::too_large(why));
        }
        records.push(NewRecord::new(body.slice_ref(line)));
    }
    Ok(records)
}
