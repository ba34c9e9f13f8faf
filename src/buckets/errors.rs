//! The causes of `object_store`'s errors. Its HTTP client leaves them out of its messages, which
//! say only "builder error" or "error sending request".

use std::error::Error;
use std::io;

pub(crate) fn innermost_cause(error: &object_store::Error) -> String {
    let causes = std::iter::successors(Some(error as &dyn Error), |error| (*error).source());
    causes.last().map(ToString::to_string).unwrap_or_default()
}

/// Adds the innermost cause to the message, unless it is already there.
pub(crate) fn with_cause(error: object_store::Error) -> io::Error {
    let cause = innermost_cause(&error);
    let error = io::Error::from(error);
    if error.to_string().contains(&cause) {
        return error;
    }
    io::Error::new(error.kind(), format!("{error}: {cause}"))
}
