//! The headers with which a gRPC client sets a deadline, compresses, or requires a leader.

use std::time::Duration;

use axum::http::HeaderMap;
use tokio::time::Instant;
use tonic::Status;
use tonic::codec::CompressionEncoding;

#[derive(Clone, Copy, Debug)]
pub(super) struct Metadata {
    deadline: Option<Instant>,
    pub encoding: Option<CompressionEncoding>,
    pub requires_leader: bool,
}

/// Parses a `grpc-timeout` value: up to eight digits and a unit.
fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_hours(1),
        "M" => Duration::from_mins(1),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    Some(unit * digits.parse::<u32>().ok().filter(|_| digits.len() <= 8)?)
}

impl Metadata {
    pub(super) fn of(headers: &HeaderMap) -> Result<Metadata, Status> {
        let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or_default());
        let timeout = text("grpc-timeout").map(|text| {
            let malformed = || Status::invalid_argument(format!("malformed grpc-timeout {text:?}"));
            parse_timeout(text).ok_or_else(malformed)
        });
        let encoding = match text("grpc-encoding") {
            None | Some("identity") => None,
            Some("gzip") => Some(CompressionEncoding::Gzip),
            Some(other) => {
                let why = format!("the grpc-encoding {other:?} is not supported: use gzip");
                return Err(Status::unimplemented(why));
            }
        };
        Ok(Metadata {
            deadline: timeout.transpose()?.map(|timeout| Instant::now() + timeout),
            encoding,
            // The second form is that of the JSON gateway.
            requires_leader: text("hasleader").or(text("grpc-metadata-hasleader")) == Some("true"),
        })
    }

    /// Waits for the deadline, if there is one, and returns the error that ends the call.
    pub(super) async fn expired(self) -> Status {
        match self.deadline {
            Some(deadline) => tokio::time::sleep_until(deadline).await,
            None => std::future::pending().await,
        }
        Status::deadline_exceeded("context deadline exceeded")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_have_a_unit_and_at_most_eight_digits() {
        for text in ["2M", "120S", "120000m"] {
            assert_eq!(parse_timeout(text), Some(Duration::from_mins(2)), "{text}");
        }
        for text in ["", "5", "S", "5s", "-1S", "120000000u"] {
            assert_eq!(parse_timeout(text), None, "{text}");
        }
    }
}
