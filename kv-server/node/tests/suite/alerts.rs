//! `docs/reference/alerts.md` and `docs/alerts.yml` are written from the table of rules.
//! `UPDATE=1 cargo test -p flotilla-node --test suite alerts` writes them anew.
#![expect(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "documents are files, and writing to a string does not fail"
)]

use std::fmt::Write;
use std::path::Path;

use flotilla_node::health::{Grade, Hold, RULES, Rule, Severity, spell};

const PAGE: &str = "# Alerts

Each server checks itself and its cluster against these rules. You can see the result in `flotilla status` and on the
[web page](../manual/monitor.md#see-it-in-a-browser). Programs can read it from `/health?detail`, the metric `flotilla_alert_active` or the
library's `Db::health`, which adds the alert `history-large` for its keyspace. [alerts.yml](../alerts.yml) has the same rules for Prometheus.

| health status | meaning |
|---|---|
| healthy | no alert is active |
| degraded | the cluster serves requests but needs attention. A stopped member or an election counts immediately, before its alert fires |
| unavailable | a keyspace accepts no writes: `majority-lost`, `no-leader` or the alarm NOSPACE is active |

Members exchange health reports once a second, so any reachable member can report on all of them, even without a majority. An alert fires
when its condition has held for the time in the column “for”. It resolves when the condition has been false for one minute, or for that
time if it is shorter.
";

const RULES_FOR_PROMETHEUS: &str = "# Prometheus alerting rules for Flotilla, generated from the servers' own rule table. docs/reference/alerts.md explains each
# rule. A server reports an alert only after its condition has held long enough, so those rules need no `for` clause.
groups:
  - name: flotilla
    rules:
      - alert: FlotillaIsNotSeen
        expr: absent(flotilla_build_info)
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: Prometheus cannot scrape any Flotilla server
      - alert: FlotillaServerIsDown
        expr: up == 0 and on (job, instance) max_over_time(flotilla_build_info[7d])
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: Prometheus cannot scrape a Flotilla server that it scraped in the last seven days
      - alert: FlotillaClusterIsDown
        expr: max without (instance) (up and on (job, instance) max_over_time(flotilla_build_info[7d])) == 0
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: Prometheus cannot scrape any Flotilla server with these labels
";

fn time(hold: Hold) -> String {
    match hold {
        Hold::Seconds(0) => "immediately".to_owned(),
        Hold::Seconds(seconds @ 1..60) => format!("{seconds} s"),
        Hold::Seconds(seconds) => spell(std::time::Duration::from_secs(seconds)),
        Hold::Elections(count) => format!("{count} election timeouts"),
    }
}

/// A sentence with names in the place of its blanks.
fn shown(sentence: &str) -> String {
    let named = [
        ("{subject}", "*name*"),
        ("{detail}", "*value*"),
        ("{for}", "*time*"),
        ("{spare}", "the alert says how many more members may fail"),
    ];
    named
        .iter()
        .fold(sentence.to_owned(), |text, (blank, name)| {
            text.replace(blank, name)
        })
}

fn row(rule: &Rule, grade: &Grade) -> String {
    let (name, level) = (rule.name, grade.severity.name());
    format!(
        "| [`{name}`](#{name}) | {} | {} | {level} |\n",
        grade.condition,
        time(grade.hold)
    )
}

fn page() -> String {
    let mut page = format!("{PAGE}\n| alert | condition | for | level |\n|---|---|---|---|\n");
    for rule in RULES {
        rule.grades
            .iter()
            .for_each(|grade| page.push_str(&row(rule, grade)));
    }
    for rule in RULES {
        write!(
            page,
            "\n## {}\n\n{}: “{}”.\n\n",
            rule.name,
            rule.title,
            shown(rule.what)
        )
        .unwrap();
        writeln!(page, "- Effect: {}.", shown(rule.effect)).unwrap();
        write!(page, "- What to do: {}", shown(rule.advice)).unwrap();
        let command = match rule.command {
            "" => ".".to_owned(),
            command => format!(": `{command}`"),
        };
        writeln!(page, "{command}").unwrap();
    }
    page
}

fn rules() -> String {
    let mut all = RULES_FOR_PROMETHEUS.to_owned();
    for rule in RULES {
        let words = rule.name.split('-');
        let name: String = words
            .map(|word| format!("{}{}", word[..1].to_uppercase(), &word[1..]))
            .collect();
        for grade in rule.grades {
            let level = grade.severity.name();
            let worse = match grade.severity {
                Severity::Critical if rule.grades.len() > 1 => "Critical",
                _ => "",
            };
            write!(
                all,
                "      - alert: Flotilla{name}{worse}
        expr: max without (instance) (flotilla_alert_active{{alert=\"{}\", level=\"{level}\"}}) > 0
        labels:
          severity: {level}
        annotations:
          summary: {}
          description: \"{}. Run `flotilla status` for details and advice.\"
",
                rule.name, rule.title, grade.condition,
            )
            .unwrap();
        }
    }
    all
}

#[test]
fn documents_say_what_the_table_says() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
    for (name, expected) in [("reference/alerts.md", page()), ("alerts.yml", rules())] {
        let path = docs.join(name);
        let found = std::fs::read_to_string(&path).unwrap_or_default();
        if found == expected {
            continue;
        }
        let is_update = std::env::var_os("UPDATE").is_some();
        assert!(
            is_update,
            "docs/{name} differs from the table of rules: UPDATE=1 writes it anew"
        );
        std::fs::write(path, expected).unwrap();
    }
}
