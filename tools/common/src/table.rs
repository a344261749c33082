//! Tables for people.

use std::fmt::Write;

use crate::text::one_line;

/// Why these writes do not fail.
pub const INTO_STRING: &str = "writing to a string does not fail";

/// Left-aligned columns, as wide as their longest cell.
pub fn columns(out: &mut String, header: &[&str], mut rows: Vec<Vec<String>>) {
    for cell in rows.iter_mut().flatten() {
        *cell = one_line(cell).into_owned();
    }
    let header = header
        .iter()
        .map(|name| (*name).to_owned())
        .collect::<Vec<_>>();
    let width = |at: usize| {
        let cells = std::iter::once(&header)
            .chain(&rows)
            .map(|row| row[at].chars().count());
        cells.max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..header.len()).map(width).collect();
    for row in std::iter::once(&header).chain(&rows) {
        let cells = row
            .iter()
            .zip(&widths)
            .map(|(cell, width)| format!("{cell:width$}"));
        let line = cells.collect::<Vec<_>>().join("  ");
        writeln!(out, "{}", line.trim_end()).expect(INTO_STRING);
    }
}

/// Bytes in the unit that fits.
pub fn size(bytes: u64) -> String {
    let bytes = bytes as f64;
    for (unit, at) in [("GiB", 30), ("MiB", 20), ("KiB", 10)] {
        let unit_bytes = f64::from(1 << at);
        if bytes >= unit_bytes {
            return format!("{:.1} {unit}", bytes / unit_bytes);
        }
    }
    format!("{bytes} B")
}
