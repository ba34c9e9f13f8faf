//! Parses sizes and durations in flags.

use std::time::Duration;

pub(super) use loggos_flags::bytes_in;
use loggos_flags::{bytes, duration, item};

/// The value of a flag that sets a limit. `None`: there is no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limit(pub Option<u64>);

/// 500 years are as good as forever, and can still be added to any clock.
const TIME_MAX: Duration = Duration::from_hours(500 * 365 * 24);

/// A length of time, in seconds unless it has a unit.
pub(super) fn seconds(text: &str) -> Result<Duration, String> {
    match item(text.trim_end_matches('s')) {
        Ok(number) => Duration::try_from_secs_f64(number).ok(),
        Err(_) => duration(text),
    }
    .map(|time| time.min(TIME_MAX))
    .ok_or_else(|| "expected a number of seconds, or a time such as 500ms or 5m".to_owned())
}

/// Like [`seconds`], but rejects zero.
pub(super) fn timeout(text: &str) -> Result<Duration, String> {
    Some(seconds(text)?).filter(|time| !time.is_zero()).ok_or("expected a time above 0".to_owned())
}

/// A length of time of up to an hour, in milliseconds unless it has a unit.
pub(super) fn milliseconds(text: &str) -> Result<Duration, String> {
    let time = item(text).ok().map(Duration::from_millis).or_else(|| duration(text));
    let time = time.filter(|time| time.subsec_nanos() % 1_000_000 == 0);
    match time.ok_or("not a whole number of milliseconds")? {
        time if (1..=3_600_000).contains(&time.as_millis()) => Ok(time),
        _ => Err("expected 1 to 3600000 ms".to_owned()),
    }
}

/// Accepts `none`, or else `number`, the parsed value of `text`, which must be positive.
fn limit(text: &str, number: Option<u64>, forms: &str) -> Result<Limit, String> {
    match number {
        _ if text.trim().eq_ignore_ascii_case("none") => Ok(Limit(None)),
        Some(1..) => Ok(Limit(number)),
        _ => Err(format!("expected {forms}, or none")),
    }
}

/// A limit in seconds.
pub(super) fn age(text: &str) -> Result<Limit, String> {
    let whole = || duration(text).filter(|time| time.subsec_nanos() == 0);
    let seconds = item(text).ok().or_else(|| Some(whole()?.as_secs()));
    limit(text, seconds, "a time above 0 in whole seconds, such as 90s, 30m, 12h or 7d")
}

/// A limit in bytes.
pub(super) fn size(text: &str) -> Result<Limit, String> {
    limit(text, bytes(text), "a size above 0, such as 4096, 500M or 10G")
}

/// Like [`age`], but a short age needs its unit: `7` is more likely to mean days than seconds.
pub(super) fn retention_age(text: &str) -> Result<Limit, String> {
    match item::<u64>(text) {
        Ok(bare @ 1..86_400) => Err(format!("add a unit, as in {bare}d or {bare}s")),
        _ => age(text),
    }
}

/// Like [`size`], but a small size needs its unit: `10` is more likely to mean gigabytes.
pub(super) fn retention_size(text: &str) -> Result<Limit, String> {
    match item::<f64>(text) {
        Ok(bare @ 1.0..1_000_000.0) => Err(format!("add a unit, as in {bare}G or {bare}B")),
        _ => size(text),
    }
}

/// A limit without a unit.
pub(super) fn count(text: &str) -> Result<Limit, String> {
    limit(text, loggos_flags::number(text).ok(), "a whole number above 0")
}

/// The number of replicas of each group.
pub(super) fn replicas(text: &str) -> Result<u8, &'static str> {
    text.parse::<u8>().ok().filter(|count| matches!(count, 3 | 5)).ok_or("expected 3 or 5")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_take_units() {
        for (text, seconds) in [
            ("90", 90),
            ("90s", 90),
            ("30m", 1800),
            ("1.5h", 5400),
            ("1h 30m", 5400),
            ("7d", 7 * 24 * 3600),
            ("7D", 7 * 24 * 3600),
            ("7 days", 7 * 24 * 3600),
            ("2w", 14 * 24 * 3600),
        ] {
            assert_eq!(age(text), Ok(Limit(Some(seconds))), "{text}");
        }
        for wrong in ["", "0d", "-1d", "30M", "1500ms", "7x", "99999999999999999d"] {
            assert!(age(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn sizes_take_binary_and_decimal_units() {
        for (text, bytes) in [
            ("1", 1),
            ("18446744073709551615", u64::MAX),
            ("10G", 10 << 30),
            ("10g", 10 << 30),
            ("64 MiB", 64 << 20),
            ("1.5K", 1536),
            ("1.5GB", 1_500_000_000),
        ] {
            assert_eq!(size(text), Ok(Limit(Some(bytes))), "{text}");
        }
        assert_eq!(size("none"), Ok(Limit(None)));
        for wrong in ["", "0", "G", "-1K", "5X", "99999999999T", "18446744073709551616"] {
            assert!(size(wrong).is_err(), "{wrong}");
        }
        assert_eq!(bytes_in(0..=1024)("2K"), Err("2048 is not in 0..=1024".to_owned()));
        assert!(count("5G").is_err());
    }

    #[test]
    fn counts_take_decimal_units() {
        for (text, number) in [("10k", 10_000), ("1.1K", 1100), ("2M", 2_000_000), ("1_000", 1000)]
        {
            assert_eq!(count(text), Ok(Limit(Some(number))), "{text}");
        }
        assert!(["k", "1.5", "0.0001k", "-1k", "1kk"].iter().all(|text| count(text).is_err()));
    }

    #[test]
    fn a_bare_number_has_the_unit_of_its_flag() {
        let ms = Duration::from_millis;
        let times = ["2", "2s", "0.5", "500ms", "1m"].map(|text| seconds(text).unwrap());
        assert_eq!(times, [2000, 2000, 500, 500, 60_000].map(ms));
        let times = ["2", "2ms", "2s"].map(|text| milliseconds(text).unwrap());
        assert_eq!(times, [2, 2, 2000].map(ms));
        for wrong in ["", "soon", "-1", "inf"] {
            assert!(seconds(wrong).is_err() && milliseconds(wrong).is_err(), "{wrong}");
        }
        assert!(["0", "1.5", "500us", "2h"].iter().all(|text| milliseconds(text).is_err()));
    }
}
