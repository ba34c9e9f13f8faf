//! Reads and writes the latencies of a run, and derives their percentiles.

#[cfg(feature = "peers")]
use std::fs::File;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::Deserializer;
use hdrhistogram::serialization::interval_log::{IntervalLogIterator, LogEntry};

use crate::error::Error;

/// The latencies of appends in an interval log, in nanoseconds, all intervals together.
pub fn read_histogram(path: &Path) -> Result<Histogram<u64>, Error> {
    let bytes = std::fs::read(path).map_err(Error::at(path))?;
    let mut all: Option<Histogram<u64>> = None;
    let mut deserializer = Deserializer::new();
    for entry in IntervalLogIterator::new(&bytes) {
        let entry = entry.map_err(|why| Error::content(path, format!("{why:?}")))?;
        let LogEntry::Interval(interval) = entry else { continue };
        if interval.tag().is_some_and(|tag| tag.as_str() != "append") {
            continue;
        }
        let encoded = STANDARD
            .decode(interval.encoded_histogram())
            .map_err(|why| Error::content(path, why))?;
        let histogram: Histogram<u64> = deserializer
            .deserialize(&mut encoded.as_slice())
            .map_err(|why| Error::content(path, format!("{why:?}")))?;
        match &mut all {
            Some(all) => all.add(&histogram).map_err(|why| Error::content(path, why))?,
            None => all = Some(histogram),
        }
    }
    all.ok_or_else(|| Error::content(path, "it contains no latencies"))
}

/// Writes `histogram` as an interval log of one interval of `seconds`.
#[cfg(feature = "peers")]
pub fn write_histogram(
    path: &Path,
    histogram: &Histogram<u64>,
    began: std::time::SystemTime,
    seconds: f64,
) -> Result<(), Error> {
    use hdrhistogram::serialization::V2DeflateSerializer;
    use hdrhistogram::serialization::interval_log::{IntervalLogWriterBuilder, Tag};
    use std::time::Duration;

    let mut file = File::create(path).map_err(Error::at(path))?;
    let mut serializer = V2DeflateSerializer::new();
    IntervalLogWriterBuilder::new()
        .with_base_time(began)
        .with_start_time(began)
        .begin_log_with(&mut file, &mut serializer)
        .map_err(Error::at(path))?
        .write_histogram(
            histogram,
            Duration::ZERO,
            Duration::from_secs_f64(seconds),
            Tag::new("append"),
        )
        .map_err(|why| Error::content(path, format!("{why:?}")))
}

/// The curve of a histogram: 1/(1-percentile) and microseconds, about twenty points a decade, to
/// the last percentile that more than one value tells something of.
pub fn curve(histogram: &Histogram<u64>) -> Vec<(f64, f64)> {
    let last = histogram.len() as f64;
    let points = (0..)
        .map(|step| 10f64.powf(f64::from(step) / 20.0))
        .take_while(|inverse| *inverse <= last.max(1.0));
    points
        .map(|inverse| {
            let quantile = 1.0 - 1.0 / inverse;
            (inverse, histogram.value_at_quantile(quantile) as f64 / 1e3)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn histogram() -> Histogram<u64> {
        let mut histogram = Histogram::new(3).unwrap();
        for value in 1..=1000u64 {
            histogram.record(value * 1000).unwrap();
        }
        histogram
    }

    #[test]
    fn a_curve_goes_through_the_percentiles_and_ends_where_nothing_is_known() {
        let curve = curve(&histogram());
        assert_eq!(curve.len(), 61);
        let at = |inverse: f64| {
            curve.iter().find(|point| (point.0 - inverse).abs() < 1e-6 * inverse).unwrap().1
        };
        assert!((at(10.0) - 900.0).abs() < 2.0 && (at(100.0) - 990.0).abs() < 2.0);
        assert!(curve.array_windows().all(|[a, b]| a.1 <= b.1));
        assert!(super::curve(&Histogram::new(3).unwrap()).len() <= 1);
    }

    #[test]
    #[cfg(feature = "peers")]
    fn a_histogram_that_is_written_is_read() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("x.hlog");
        write_histogram(&path, &histogram(), std::time::SystemTime::now(), 1.0).unwrap();
        let read = read_histogram(&path).unwrap();
        assert_eq!((read.len(), read.max()), (1000, histogram().max()));
        std::fs::write(&path, "nonsense\n").unwrap();
        assert!(read_histogram(&path).unwrap_err().to_string().contains("x.hlog"));
    }
}
