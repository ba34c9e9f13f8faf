//! Parses points in time in flags: an age, a date and time, or milliseconds since 1970.

use std::str::FromStr;

use loggos_flags::duration;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The error message for text in none of the supported forms.
const FORMS: &str = "expected an age (90s, 30m, 2h, 7d), a date, a time like \
                     2026-01-31T12:00:00Z, or milliseconds since 1970";

/// A time of day that a user has given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimeOfDay {
    /// This many milliseconds before now.
    Ago(u64),
    /// In milliseconds since 1970.
    At(u64),
}

impl TimeOfDay {
    /// Converts to milliseconds since 1970, given the current time in the same unit.
    pub(crate) fn to_ms(self, now_ms: u64) -> u64 {
        match self {
            TimeOfDay::Ago(ago_ms) => now_ms.saturating_sub(ago_ms),
            TimeOfDay::At(at_ms) => at_ms,
        }
    }
}

impl FromStr for TimeOfDay {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<TimeOfDay, &'static str> {
        if let Ok(at_ms) = text.parse() {
            return Ok(TimeOfDay::At(at_ms));
        }
        let found = ago(text).map(TimeOfDay::Ago).or_else(|| date(text).map(TimeOfDay::At));
        found.ok_or(FORMS)
    }
}

/// The present time, in milliseconds since 1970.
pub(crate) fn now_ms() -> u64 {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

fn ago(text: &str) -> Option<u64> {
    duration(text)?.as_millis().try_into().ok()
}

/// Parses RFC 3339, in which the seconds may be omitted. A date alone begins at midnight UTC.
fn date(text: &str) -> Option<u64> {
    let complete = match text.split_at_checked("2026-01-31T12:00".len()) {
        None => format!("{text}T00:00:00Z"),
        Some((start, offset)) if !offset.starts_with(':') => format!("{start}:00{offset}"),
        Some(_) => text.to_owned(),
    };
    let at = OffsetDateTime::parse(&complete, &Rfc3339).ok()?;
    u64::try_from(at.unix_timestamp_nanos().div_euclid(1_000_000)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn takes_spans_dates_and_milliseconds() {
        let at = |text: &str| text.parse::<TimeOfDay>().map(|time| time.to_ms(10_000_000));
        assert_eq!(at("1700000000000"), Ok(1_700_000_000_000));
        assert_eq!([at("90s"), at("2h"), at("7d")], [Ok(9_910_000), Ok(2_800_000), Ok(0)]);
        // The expected values come from `date --date=TEXT +%s`.
        for (text, seconds) in [
            ("1970-01-01T00:00:00Z", 0),
            ("2000-02-29T23:59:59Z", 951_868_799),
            ("2000-03-01T00:00:00Z", 951_868_800),
            ("2000-03-01", 951_868_800),
            ("2000-03-01t01:00+01:00", 951_868_800),
            ("2023-11-14T22:13:20Z", 1_700_000_000),
            ("2023-11-15 00:13:20+02:00", 1_700_000_000),
            ("2100-03-01T00:00:00Z", 4_107_542_400),
        ] {
            assert_eq!(at(text), Ok(seconds * 1000), "{text}");
        }
        assert_eq!(at("2023-11-14T22:13:20.25Z"), Ok(1_700_000_000_250));
        let too_old = "1969-12-31T00:00:00Z";
        for wrong in ["", "soon", "-2h", "2M", "2026-02-30", "12:00:00", too_old] {
            assert_eq!(at(wrong), Err(FORMS), "{wrong}");
        }
    }
}
