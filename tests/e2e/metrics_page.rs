//! Generates `docs/reference/metrics.md` from the `/metrics` of a running member. `UPDATE=1` rewrites the page.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use flotilla_tests::cluster::Cluster;
use flotilla_tests::http;

use crate::binary;

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/metrics.md");
const HEAD: &str = "# Metrics

A test generates this page from a member's `/metrics`. Some metrics appear only once a member has peers, TLS or ranges. See also the notes
on [etcd's metrics](etcd.md#metrics), on [Flotilla's](server.md#prometheus-and-grafana) and on [those of ranges](ranges.md#metrics).

| metric | type | labels | meaning |
|---|---|---|---|
";

/// The row of a metric, from the text after its `# HELP`.
fn row(family: &str) -> Option<String> {
    let mut lines = family.lines();
    let (name, help) = lines.next()?.split_once(' ')?;
    let kind = lines.next()?.rsplit(' ').next()?;
    let pairs = lines.flat_map(|sample| sample.split(['{', ',']));
    let labels = pairs.filter_map(|pair| Some(pair.split_once("=\"")?.0));
    let labels: BTreeSet<_> = labels
        .filter(|label| !["le", "quantile"].contains(label))
        .map(|label| format!("`{label}`"))
        .collect();
    let labels = Vec::from_iter(labels).join(", ");
    Some(format!("| `{name}` | {kind} | {labels} | {help} |\n"))
}

#[test]
fn page_matches_the_metrics_of_a_member() {
    let mut cluster = Cluster::new(binary(), 2, &["--peer-auto-tls"]);
    cluster.use_https_between();
    cluster.start_all();
    let url = cluster.server(0).url();
    let succeeds = |args: &[&str]| {
        let mut command = Command::new(binary());
        command.args(args).args(["--endpoints", url]);
        command.output().unwrap().status.success()
    };
    // A metric with labels appears with its first sample.
    for args in [
        &["put", "key", "value"][..],
        &["get", "key"],
        &["sql", "-c", "CREATE TABLE IF NOT EXISTS t (a int)"],
    ] {
        cluster.wait("successful command", || succeeds(args));
    }
    assert!(!succeeds(&["sql", "-c", "SELECT 1 / 0"]));
    let late = [
        "etcd_network_peer_round_trip_time_seconds",
        "flotilla_alert_active",
        "flotilla_sql_errors_total{",
    ];
    let mut metrics = String::new();
    cluster.wait("sample of each metric", || {
        metrics = http::metrics(url);
        late.iter().all(|name| metrics.contains(name))
    });

    let families = metrics.split("# HELP ").skip(1);
    let rows: BTreeSet<_> = families.map(|family| row(family).expect(family)).collect();
    let page = HEAD.to_owned() + &String::from_iter(rows);
    if std::env::var_os("UPDATE").is_some() {
        fs::write(PATH, &page).unwrap();
    }
    assert!(
        fs::read_to_string(PATH).unwrap() == page,
        "{PATH} is outdated: UPDATE=1 rewrites it to\n{page}"
    );
}
