//! The results of several rounds as a table.

use std::fmt;

/// One measurement.
#[derive(Debug, Clone)]
pub(crate) struct Figure {
    /// The name of the metric, with its unit.
    name: String,
    value: f64,
}

impl Figure {
    pub(crate) fn new(name: impl Into<String>, value: f64) -> Self {
        let name = name.into();
        Figure { name, value }
    }
}

impl fmt::Display for Figure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.name, rounded(self.value))
    }
}

/// A Markdown table with a row per figure and a column per contender. It shows the median of the
/// rounds, and the ratio of the first contender to each of the others.
#[derive(Debug)]
pub(crate) struct Table {
    contenders: Vec<String>,
    /// By column, the value of each round.
    rows: Vec<(String, Vec<Vec<f64>>)>,
}

impl Table {
    pub(crate) fn new(contenders: Vec<String>) -> Self {
        let rows = Vec::new();
        Table { contenders, rows }
    }

    /// Adds a contender's figure of the next round.
    pub(crate) fn add(&mut self, column: usize, figure: Figure) {
        let row = self.rows.iter().position(|(name, _)| *name == figure.name);
        let row = row.unwrap_or_else(|| {
            let columns = vec![Vec::new(); self.contenders.len()];
            self.rows.push((figure.name, columns));
            self.rows.len() - 1
        });
        self.rows[row].1[column].push(figure.value);
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "| | {} |", self.contenders[0])?;
        for other in &self.contenders[1..] {
            write!(f, " {other} | ratio |")?;
        }
        writeln!(f, "\n|---|{}", "--:|".repeat(2 * self.contenders.len() - 1))?;
        let cell = |values: Vec<f64>| median(values).map(rounded).unwrap_or_default();
        for (name, columns) in &self.rows {
            write!(f, "| {name} | {} |", cell(columns[0].clone()))?;
            for other in &columns[1..] {
                // Pair values from the same round, because noise varies more between rounds than
                // within one.
                let pairs = columns[0].iter().zip(other);
                let ratios = pairs.map(|(first, other)| first / other).collect();
                write!(f, " {} | {} |", cell(other.clone()), cell(ratios))?;
            }
            writeln!(f)?;
        }
        Ok(())
    }
}

/// Returns the median, unless there are no values.
pub(crate) fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    let upper = values.get(values.len() / 2)?;
    Some(values[(values.len() - 1) / 2].midpoint(*upper))
}

/// Formats a number with three significant digits.
pub(crate) fn rounded(value: f64) -> String {
    if !value.is_normal() {
        return value.to_string();
    }
    let last_digit = value.abs().log10().floor() as i32 - 2;
    if last_digit < 0 {
        return format!("{value:.*}", last_digit.unsigned_abs() as usize);
    }
    let unit = 10_f64.powi(last_digit);
    let sign = if value < 0.0 { "-" } else { "" };
    let whole = ((value.abs() / unit).round() * unit) as u64;
    format!("{sign}{}", thousands(whole))
}

/// Formats a number with thousands separators.
pub(crate) fn thousands(number: u64) -> String {
    match number / 1000 {
        0 => number.to_string(),
        more => format!("{},{:03}", thousands(more), number % 1000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_are_of_one_round_and_what_was_not_measured_stays_empty() {
        let mut table = Table::new(vec!["a".into(), "b".into()]);
        for (a, b) in [(10.0, 1.0), (20.0, 10.0), (90.0, 9.0)] {
            table.add(0, Figure::new("both", a));
            table.add(1, Figure::new("both", b));
        }
        table.add(0, Figure::new("one", 1.0));
        table.add(0, Figure::new("one", 2.0));
        let expected = "| | a | b | ratio |\n|---|--:|--:|--:|\n\
                        | both | 20.0 | 9.00 | 10.0 |\n| one | 1.50 |  |  |\n";
        assert_eq!(table.to_string(), expected);
    }

    #[test]
    fn figures_are_rounded_to_three_significant_digits() {
        let printed = [0.0, 0.012_34, 291.6, 1_082_649.0, -1835.5].map(rounded);
        assert_eq!(printed, ["0", "0.0123", "292", "1,080,000", "-1,840"]);
    }
}
