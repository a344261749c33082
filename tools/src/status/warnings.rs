//! The parts of their configuration files that members have skipped. They change neither the health status nor the exit code.

use super::Row;

pub(super) fn of(row: &Row) -> &[String] {
    let health = row.answer().and_then(|answer| answer.health.as_ref());
    health.map_or(&[], |health| &health.configuration_warnings)
}

/// A paragraph with a line for each warning; empty without any.
pub(super) fn to_text(rows: &[Row]) -> String {
    let mut text = String::new();
    for row in rows {
        for warning in of(row) {
            let line = format!("warning: configuration of {}: {warning}", row.name());
            text.push('\n');
            text.extend(line.chars().filter(|next| !next.is_control()));
        }
    }
    if !text.is_empty() {
        text.push('\n');
    }
    text
}
