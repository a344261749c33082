//! The table, and the ratios.

use std::fmt::Write as _;

use benches::compare::{Series, median, ratio, thousands};

use crate::measure::Point;
use crate::reopen::Reopened;

fn series<'a>(point: &'a Point, engine: &str) -> Option<&'a Series> {
    point.iter().find(|series| series.engine == engine)
}

/// The results in Markdown.
pub(crate) fn table(points: &[(&str, Point)], reopened: Option<&Reopened>) -> String {
    let mut out = String::new();
    if !points.is_empty() {
        out.push_str(
            "| workload | engine | entries/s | ours ÷ this | p50 | p99 | p99.9 |\n|---|---|---|---|---|---|---|\n",
        );
    }
    for (name, point) in points {
        let ours = &point[0];
        for series in point {
            let times: Vec<_> = [0.5, 0.99, 0.999]
                .iter()
                .map(|q| format!("{} us", series.times.value_at_quantile(*q) / 1000))
                .collect();
            let _ = writeln!(
                out,
                "| {name} | {} | {} | {:.2} | {} |",
                series.engine,
                thousands(median(series.rates.clone())),
                ratio(&ours.rates, &series.rates),
                times.join(" | "),
            );
        }
    }
    if let Some(reopened) = reopened {
        let (ours, peer) = (
            median(reopened.ours.clone()),
            median(reopened.raft_engine.clone()),
        );
        let _ = write!(
            out,
            "\nReopening {} entries of 256 B: ours {:.0} ms, raft-engine {:.0} ms.\n",
            thousands(reopened.entries as f64),
            ours * 1000.0,
            peer * 1000.0,
        );
    }
    out
}

/// One line per target; above 1 is in our favour.
pub(crate) fn ratios(points: &[(&str, Point)], reopened: Option<&Reopened>) -> Vec<String> {
    let mut lines = Vec::new();
    for (name, point) in points {
        let (name, other) = match *name {
            "one-writer" => ("one-writer-vs-limit", "limit"),
            name => (name, "raft-engine"),
        };
        if let Some(other) = series(point, other) {
            let value = ratio(&point[0].rates, &other.rates);
            lines.push(format!("ratio {name} {value:.3}"));
        }
    }
    if let Some(reopened) = reopened {
        let value = ratio(&reopened.raft_engine, &reopened.ours);
        lines.push(format!("ratio reopen {value:.3}"));
    }
    lines
}
