//! Markdown tables. A figure in brackets is Flotilla's speed divided by that of the row, so above 1 Flotilla is faster.

use benches::compare::Series;

/// A table with a caption.
pub(crate) struct Table(String);

impl Table {
    /// `header` has the names of the columns, separated by ` | `.
    pub(crate) fn new(caption: &str, header: &str) -> Self {
        let rule = "---|".repeat(header.split('|').count());
        Self(format!("{caption}\n\n| {header} |\n|{rule}\n"))
    }

    pub(crate) fn row(&mut self, cells: &[String]) {
        self.0 += &format!("| {} |\n", cells.join(" | "));
    }

    /// Prints the table, and appends it to the report.
    pub(crate) fn publish(self, report: &mut String) {
        println!("{}", self.0);
        *report += &self.0;
        report.push('\n');
    }
}

/// The p50 and p99 in microseconds.
pub(crate) fn latencies(series: &Series) -> String {
    let micros = |quantile| series.times.value_at_quantile(quantile) as f64 / 1e3;
    format!("{:.1}, {:.1}", micros(0.5), micros(0.99))
}

pub(crate) fn megabytes(bytes: u64) -> String {
    format!("{:.0}", bytes as f64 / 1e6)
}
