//! Parses sizes, durations and lists, so that `loggos` and `loggos-figures` accept the same forms.
//!
//! Guarantee: a number without a unit has the unit of its flag.

use std::ffi::OsStr;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use bytesize::ByteSize;
use clap::builder::{PossibleValue, TypedValueParser};
use clap::{Arg, Command, Error};

/// The unit of a flag in microseconds.
pub const MICROSECOND: Duration = Duration::from_micros(1);
/// The unit of a flag in milliseconds.
pub const MILLISECOND: Duration = Duration::from_millis(1);
/// The unit of a flag in seconds.
pub const SECOND: Duration = Duration::from_secs(1);
/// The unit of a flag in days.
pub const DAY: Duration = Duration::from_hours(24);

/// A number of bytes: `4096`, `64MiB`, `1.5GB`. A single letter is a binary unit, as for `dd`.
pub fn bytes(text: &str) -> Option<u64> {
    let text = text.trim();
    let is_letter = text.ends_with(|last: char| "KMGTP".contains(last.to_ascii_uppercase()));
    let size: ByteSize = format!("{text}{}", if is_letter { "iB" } else { "" }).parse().ok()?;
    // `ByteSize` saturates on overflow, so accept `u64::MAX` only if it was given as a plain
    // number.
    (size.0 < u64::MAX || text.parse::<u64>().is_ok()).then_some(size.0)
}

/// The parser for a number of bytes within a range.
pub fn bytes_in(
    range: RangeInclusive<u64>,
) -> impl Fn(&str) -> Result<u64, String> + Clone + Send + Sync {
    move |text| {
        let bytes = bytes(text).ok_or("expected a size such as 4096, 64M or 1.5GB")?;
        range.contains(&bytes).then_some(bytes).ok_or(format!("{bytes} is not in {range:?}"))
    }
}

/// A count or a rate: `2500`, `2_500`, `2.5k`, `1M`. These units are decimal.
///
/// # Errors
/// If the text is no such number, or does not fit the type.
pub fn number<T: FromStr>(text: &str) -> Result<T, &'static str> {
    let text = text.trim().replace('_', "");
    let scaled = |suffix: [char; 2], exponent: u8| {
        let value: f64 = format!("{}e{exponent}", text.strip_suffix(suffix)?).parse().ok()?;
        value.to_string().parse().ok()
    };
    let found =
        text.parse().ok().or_else(|| scaled(['k', 'K'], 3)).or_else(|| scaled(['m', 'M'], 6));
    found.ok_or("expected a number such as 500, 10k or 1.5M")
}

/// A size as a multiple of `unit_bytes`.
pub fn size_as(text: &str, unit_bytes: u64) -> Option<f64> {
    item(text).ok().or_else(|| Some(bytes(text)? as f64 / unit_bytes as f64))
}

/// A length of time with units: `90s`, `1h30m`, `1.5h`, `7D`, `7 days`.
pub fn duration(text: &str) -> Option<Duration> {
    // `30M` means months to some programs, and minutes to others.
    let is_ambiguous = text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M");
    humantime::parse_duration(&text.trim().to_ascii_lowercase()).ok().filter(|_| !is_ambiguous)
}

/// A length of time as a multiple of `unit`.
pub fn time_as(text: &str, unit: Duration) -> Option<f64> {
    item(text).ok().or_else(|| Some(duration(text)?.div_duration_f64(unit)))
}

/// The parser for a length of time that is a whole multiple of `unit`, within a range.
pub fn time_in<T: TryFrom<u64>>(
    unit: Duration,
    range: RangeInclusive<u64>,
) -> impl Fn(&str) -> Result<T, String> + Clone + Send + Sync {
    move |text| {
        let count = item(text).ok().or_else(|| {
            let nanos = duration(text)?.as_nanos();
            u64::try_from(nanos / unit.as_nanos()).ok().filter(|_| nanos % unit.as_nanos() == 0)
        });
        let unit = humantime::format_duration(unit);
        let count = count.ok_or(format!("expected a whole number, or a multiple of {unit}"))?;
        let fitting = T::try_from(count).ok().filter(|_| range.contains(&count));
        fitting.ok_or(format!("{count} is not in {range:?}, in units of {unit}"))
    }
}

/// An item of a comma-separated list, without the spaces around it.
///
/// # Errors
/// Those of the item's type.
pub fn item<T: FromStr>(text: &str) -> Result<T, T::Err> {
    text.trim().parse()
}

/// As [`item`], for an item that has its own parser.
#[derive(Clone, Debug)]
pub struct Trimmed<P>(pub P);

impl<P: TypedValueParser> TypedValueParser for Trimmed<P> {
    type Value = P::Value;

    fn parse_ref(&self, of: &Command, arg: Option<&Arg>, value: &OsStr) -> Result<P::Value, Error> {
        self.0.parse_ref(of, arg, value.to_str().map_or(value, |text| text.trim().as_ref()))
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        self.0.possible_values()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_converted_to_the_unit_of_the_flag() {
        assert_eq!(["0.5", "12H", " 720 Min"].map(|text| time_as(text, DAY)), [Some(0.5); 3]);
        assert_eq!(
            ["2", "2GB", "2000 mb"].map(|text| size_as(text, 1_000_000_000)),
            [Some(2.0); 3]
        );
        let days = time_in::<u16>(DAY, 1..=365);
        for text in ["7", "7D", "1w", "168h"] {
            assert_eq!(days(text), Ok(7), "{text}");
        }
        for wrong in ["", "0", "366", "1.5", "36h", "1440M", "-1d"] {
            assert!(days(wrong).is_err(), "{wrong}");
        }
    }
}
