//! Findings as JSON lines, for scenarios whose output is kept as `runs.jsonl`.

use serde::Serialize;
use serde_json::Value;

/// Prints one line with the fields of the object `figures`, and the label in the field `what`.
pub fn emit(what: &str, figures: Value) {
    println!("{}", line(what, figures));
}

fn line(what: &str, figures: Value) -> String {
    #[derive(Serialize)]
    struct Line<'a> {
        what: &'a str,
        #[serde(flatten)]
        figures: Value,
    }
    serde_json::to_string(&Line { what, figures }).expect("the figures are an object")
}

/// Rounds to a number of decimal places.
pub fn rounded(value: f64, places: i32) -> f64 {
    let factor = 10_f64.powi(places);
    (value * factor).round() / factor
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_label_comes_first() {
        let figures = serde_json::json!({ "seconds": rounded(1.256, 2) });
        assert_eq!(line("restart", figures), r#"{"what":"restart","seconds":1.26}"#);
    }
}
