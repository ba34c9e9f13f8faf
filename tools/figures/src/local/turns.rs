//! Alternating runs. The speed of a shared machine drifts, so the variants of a comparison run in
//! turn, and each ratio is taken within one turn.

use crate::error::Error;
use crate::report::markdown::{Table, maybe};
use crate::results::figures::median;

/// The order of the variants within a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    Fixed,
    /// Every other turn runs backwards, so that a steady drift favours no variant.
    Reversing,
}

/// Measures each variant once per turn. Returns the results of each variant, by turn.
pub fn alternate<V, T>(
    variants: &[V],
    turns: u32,
    order: Order,
    mut measure: impl FnMut(&V) -> Result<T, Error>,
) -> Result<Vec<Vec<T>>, Error> {
    let mut results: Vec<Vec<T>> = variants.iter().map(|_| Vec::new()).collect();
    for turn in 0..turns {
        let mut runs: Vec<_> = variants.iter().zip(&mut results).collect();
        if order == Order::Reversing && turn % 2 == 1 {
            runs.reverse();
        }
        for (variant, results) in runs {
            results.push(measure(variant)?);
        }
    }
    Ok(results)
}

/// Each value over the baseline of the same turn.
pub fn ratios(values: &[f64], baseline: &[f64]) -> Vec<f64> {
    values.iter().zip(baseline).map(|(value, base)| value / base).collect()
}

/// Measures named variants in reversing turns, and prints a table that compares them to the first.
pub fn compare<V>(
    title: &str,
    unit: &str,
    variants: &[(&str, V)],
    turns: u32,
    mut measure: impl FnMut(&V) -> Result<f64, Error>,
) -> Result<(), Error> {
    let values = alternate(variants, turns, Order::Reversing, |(_, variant)| measure(variant))?;
    let names: Vec<&str> = variants.iter().map(|(name, _)| *name).collect();
    println!("## {title}\n\n{}", table(unit, &names, &values).to_text());
    Ok(())
}

fn table(unit: &str, names: &[&str], values: &[Vec<f64>]) -> Table {
    let over = format!("over {}", names[0]);
    let mut table = Table::new(1, &["", unit, &over, "least", "most"]);
    for (name, own) in names.iter().zip(values) {
        let ratios = ratios(own, &values[0]);
        let [least, most] = [f64::min, f64::max].map(|pick| ratios.iter().copied().reduce(pick));
        let figures = [median(own), median(&ratios), least, most].map(maybe);
        table.row([(*name).to_owned()].into_iter().chain(figures));
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_belong_to_their_variant_in_either_order() {
        let run = |order| {
            let mut clock = 0..;
            alternate(&["a", "b"], 3, order, |_| Ok(clock.next().unwrap())).unwrap()
        };
        assert_eq!(run(Order::Fixed), [[0, 2, 4], [1, 3, 5]]);
        assert_eq!(run(Order::Reversing), [[0, 3, 4], [1, 2, 5]]);
    }

    #[test]
    fn ratios_are_taken_within_a_turn() {
        // The ratio of the medians would be 1.5.
        let values = [vec![100.0, 200.0, 400.0], vec![300.0, 100.0, 800.0]];
        let text = table("appends/s", &["plain", "tls"], &values).to_text().replace(' ', "");
        let rows: Vec<&str> = text.lines().collect();
        assert_eq!(rows[0], "||appends/s|overplain|least|most|");
        assert_eq!(rows[2..], ["|plain|200|1.00|1.00|1.00|", "|tls|300|2.00|0.50|3.00|"]);
    }
}
