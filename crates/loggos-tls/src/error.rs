//! Actionable error messages for unusable certificates and failed handshakes.

use std::io;
use std::path::{Path, PathBuf};

use rustls::{AlertDescription, CertificateError, Error};
use time::UtcDateTime;

/// A file that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {why}", file.display())]
pub struct TlsError {
    /// The path of the unusable file.
    pub file: PathBuf,
    /// A description of the problem. It never quotes the file's contents.
    pub why: String,
}

impl TlsError {
    pub(crate) fn new(file: &Path, why: impl ToString) -> TlsError {
        TlsError { file: file.to_owned(), why: why.to_string() }
    }

    /// Rewords a TLS connection error in plainer language. Other errors are returned unchanged.
    pub fn explain(error: io::Error) -> io::Error {
        error.get_ref().and_then(|inner| inner.downcast_ref()).map(failure).unwrap_or(error)
    }
}

/// Formats a time in seconds since 1970 as a UTC date, such as `2027-03-01`.
pub(crate) fn date(time_s: u64) -> String {
    let time = i64::try_from(time_s).ok().and_then(|s| UtcDateTime::from_unix_timestamp(s).ok());
    time.unwrap_or(UtcDateTime::MAX).date().to_string()
}

/// Describes a certificate error as a phrase that follows "the certificate".
pub(crate) fn describe(error: &CertificateError) -> String {
    match error {
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("has expired on {}", date(not_after.as_secs()))
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("is not valid before {}", date(not_before.as_secs()))
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "was not issued by a trusted certificate authority".to_owned()
        }
        CertificateError::Other(why) => why.0.to_string(),
        other => format!("is not valid: {other}"),
    }
}

/// Converts a fatal rustls error to a readable error of kind [`io::ErrorKind::InvalidData`].
pub(crate) fn failure(error: &Error) -> io::Error {
    use AlertDescription::{BadCertificate, CertificateExpired, DecryptError, UnknownCA};
    let text = match error {
        Error::InvalidCertificate(why) => format!("the other side's certificate {}", describe(why)),
        Error::AlertReceived(UnknownCA | BadCertificate | DecryptError) => {
            "the other side does not trust this side's certificate authority".to_owned()
        }
        Error::AlertReceived(CertificateExpired) => {
            "the other side finds this side's certificate expired, or not yet valid".to_owned()
        }
        Error::InvalidMessage(_) => format!("the other side does not speak TLS ({error})"),
        Error::PeerIncompatible(_) => format!("the other side does not speak TLS 1.3 ({error})"),
        other => other.to_string(),
    };
    io::Error::new(io::ErrorKind::InvalidData, format!("TLS: {text}"))
}
