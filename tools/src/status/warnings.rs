//! The parts of their configuration files that members have skipped, and their open listeners. They change neither the health status nor
//! the exit code.

use super::Row;

pub(super) fn of(row: &Row) -> &[String] {
    let health = row.answer().and_then(|answer| answer.health.as_ref());
    health.map_or(&[], |health| &health.configuration_warnings)
}

pub(super) fn open_listeners(row: &Row) -> &[String] {
    let health = row.answer().and_then(|answer| answer.health.as_ref());
    health.map_or(&[], |health| &health.open_listeners)
}

/// A paragraph with a line for each warning; empty without any.
pub(super) fn to_text(rows: &[Row]) -> String {
    let mut text = String::new();
    for row in rows {
        let skipped = of(row).iter().map(|text| ("configuration", text));
        let open = open_listeners(row)
            .iter()
            .map(|text| ("open listener", text));
        for (subject, warning) in skipped.chain(open) {
            let line = format!("warning: {subject} of {}: {warning}", row.name());
            text.push('\n');
            text.extend(line.chars().filter(|next| !next.is_control()));
        }
    }
    if !text.is_empty() {
        text.push('\n');
    }
    text
}
