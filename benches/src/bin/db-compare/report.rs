//! The tables in Markdown. Ratios above 1 are in our favour.

use std::fmt::Write as _;

use benches::compare::{Series, median, ratio, thousands};

use crate::reads::Found;

fn micros(series: &Series, quantile: f64) -> String {
    format!(
        "{:.1}",
        series.times.value_at_quantile(quantile) as f64 / 1e3
    )
}

pub(crate) fn puts(points: &[(u64, usize, Vec<Series>)]) -> String {
    let mut out =
        "| workload | database | puts/s | Flotilla ÷ this | p50, us | p99, us | CPU per put, us |\n"
            .to_owned();
    out += "|---|---|---|---|---|---|---|\n";
    for (threads, bytes, point) in points {
        let ours = &point[0];
        for series in point {
            let _ = writeln!(
                out,
                "| {bytes} B, {threads} thread{} | {} | {} | {:.2} | {} | {} | {:.0} |",
                if *threads == 1 { "" } else { "s" },
                series.engine,
                thousands(median(series.rates.clone())),
                ratio(&ours.rates, &series.rates),
                micros(series, 0.5),
                micros(series, 0.99),
                median(series.processor.clone()) / 1e3,
            );
        }
    }
    out
}

pub(crate) fn reads(found: &Found) -> String {
    let keys = thousands(found.keys as f64);
    let mut out = format!(
        "\n| {keys} keys | get, hot key: p50, p99, us | get, random key | scan of 100 keys | open after a kill, ms | on disk, MB |\n"
    );
    out += "|---|---|---|---|---|---|\n";
    for (at, opened) in found.opened.iter().enumerate() {
        let times = [&found.hot, &found.any, &found.range].map(|all| {
            let (series, ours) = (&all[at], &all[0]);
            let ratio = ratio(&ours.rates, &series.rates);
            let (half, most) = (micros(series, 0.5), micros(series, 0.99));
            format!("{half}, {most} ({ratio:.2})")
        });
        let _ = writeln!(
            out,
            "| {} | {} | {:.0} | {:.0} |",
            opened.name,
            times.join(" | "),
            median(opened.open.clone()) * 1e3,
            opened.disk as f64 / 1e6,
        );
    }
    let without_log = found.opened[0].disk - found.log;
    let [written, log, tables, without_log] =
        [found.written, found.log, found.tables, without_log].map(|bytes| bytes as f64 / 1e6);
    let _ = writeln!(
        out,
        "\nKeys and values total {written:.0} MB. Flotilla's tables take {:.2} times as much, and all its files except the log {:.2} times.\n\
         After a clean close the log takes at most {:.0} MB.",
        tables / written,
        without_log / written,
        log.ceil(),
    );
    out
}
