//! The causes of `object_store`'s errors. Its HTTP client leaves them out of its messages, which
//! say only "builder error" or "error sending request".

use std::error::Error;
use std::io;

pub fn innermost_cause(error: &object_store::Error) -> String {
    let causes = std::iter::successors(Some(error as &dyn Error), |error| (*error).source());
    causes.last().map(ToString::to_string).unwrap_or_default()
}

/// Adds the innermost cause to the message, unless it is already there.
pub fn with_cause(error: object_store::Error) -> io::Error {
    let cause = innermost_cause(&error);
    let error = io::Error::from(error);
    if error.to_string().contains(&cause) {
        return error;
    }
    io::Error::new(error.kind(), format!("{error}: {cause}"))
}

/// Whether the store wants a checksum with every write, as a bucket with Object Lock does.
pub(super) fn demands_checksum(error: &object_store::Error) -> bool {
    let cause = innermost_cause(error).to_lowercase();
    cause.contains("400 bad request")
        && ["content-md5", "x-amz-checksum"].iter().any(|header| cause.contains(header))
}

/// Whether the store asks for fewer requests. A bare 503 may come from a wrong endpoint instead.
pub(super) fn is_throttled(error: &object_store::Error) -> bool {
    let cause = innermost_cause(error);
    ["SlowDown", "ServerBusy", "429 Too Many Requests"].iter().any(|text| cause.contains(text))
}

/// Whether the request will keep failing until an operator steps in. `object_store` exposes the
/// status only as text.
pub fn is_permanent(error: &object_store::Error) -> bool {
    const REFUSALS: [&str; 4] = [
        "400 Bad Request",
        "405 Method Not Allowed",
        "501 Not Implemented",
        "redirect without LOCATION",
    ];
    // S3 also answers 400 when a request was slow or was damaged on its way.
    const TRANSIENT: [&str; 4] = ["RequestTimeout", "IncompleteBody", "BadDigest", "Mismatch"];
    let cause = innermost_cause(error);
    let mentions = |texts: &[&str]| texts.iter().any(|text| cause.contains(text));
    mentions(&REFUSALS) && !mentions(&TRANSIENT)
}
