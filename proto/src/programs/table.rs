//! Aligns text in columns.

use crate::escape::Escaped;

/// Formats each row as a line, with columns as wide as their widest cell.
pub fn columns(rows: &[impl AsRef<[String]>]) -> String {
    columns_up_to(u16::MAX, rows)
}

/// Formats each row as a line, and pads no cell beyond `max_width`. Cells are escaped, so that they
/// cannot forge a row. The last cell of a row widens no column, because it may be a long error.
pub fn columns_up_to(max_width: u16, rows: &[impl AsRef<[String]>]) -> String {
    let escape = |row: &[String]| Vec::from_iter(row.iter().map(|cell| Escaped(cell).to_string()));
    let rows = Vec::from_iter(rows.iter().map(|row| escape(row.as_ref())));
    let width = |at: usize| {
        let padded = rows.iter().filter(|row| at + 1 < row.len());
        let widest = padded.map(|row| row[at].chars().count()).max();
        widest.unwrap_or(0).min(max_width.into())
    };
    let count = rows.iter().map(Vec::len).max().unwrap_or(0);
    let widths = Vec::from_iter((0..count).map(width));
    let line = |row: &Vec<String>| {
        let cells = row.iter().zip(&widths);
        let line = String::from_iter(cells.map(|(cell, &width)| format!("{cell:<width$}  ")));
        format!("{}\n", line.trim_end())
    };
    rows.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_are_escaped_and_aligned() {
        let rows = ["A,B,C", "äö,x\n,", "c,a long error"];
        let rows = rows.map(|row| Vec::from_iter(row.split(',').map(str::to_owned)));
        assert_eq!(columns(&rows), "A   B    C\näö  x\\n\nc   a long error\n");
        assert!(columns_up_to(1, &rows).starts_with("A  B  C\n"));
    }
}
