//! The tables that `recipe` prints.

use std::iter::once;

use quorate_proto::programs::table::columns_up_to;

/// A longer cell does not widen the other rows.
const MAX_PADDED_WIDTH: u16 = 60;

/// Formats the first `rows` of a list with `total` entries. Omits the columns that are empty.
pub(super) fn table<const N: usize>(
    title: &str,
    total: usize,
    heading: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> String {
    let rows: Vec<_> = rows.collect();
    let has_text = |at: &usize| rows.iter().any(|row| !row[*at].is_empty());
    let shown: Vec<usize> = (0..N).filter(has_text).collect();
    let heading = heading.map(str::to_owned);
    let cells = |row: &[String; N]| Vec::from_iter(shown.iter().map(|&at| row[at].clone()));
    let table: Vec<_> = once(&heading).chain(&rows).map(cells).collect();
    let mut lines = columns_up_to(MAX_PADDED_WIDTH, &table);
    if total > rows.len() {
        lines += &format!("and {} more (-a lists all)", total - rows.len());
    }
    let lines = lines.lines().filter(|line| !line.is_empty());
    lines.fold(format!("\n{title}\n"), |out, line| out + "  " + line + "\n")
}

/// Returns the cell for an optional value.
pub(super) fn cell(value: Option<impl ToString>) -> String {
    value.map_or_default(|value| value.to_string())
}
