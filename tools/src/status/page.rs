//! The table, and the JSON lines.

use std::fmt::Write;

use flotilla_node::health::{Overall, rule};
use serde_json::{Value, json};

use super::ask::{Alert, Answer, Health};
use super::{Report, Row};
use crate::member::calls::Role;
use crate::text::one_line;
use flotilla_cli_common::table::{INTO_STRING, columns, size};

const GO_ON: &str = "reads and writes go on";
/// The rule of members that do not answer.
const SILENT: &str = "member-silent";

/// The commit index of the leader, as far as one answered.
fn leader_commit(rows: &[Row], cluster: u64) -> Option<u64> {
    let of_one = rows.iter().filter(|row| row.cluster == cluster);
    let answers = of_one.filter_map(Row::answer);
    answers
        .filter(|answer| answer.status.leader == answer.member())
        .map(|answer| answer.status.raft_index)
        .max()
}

/// Entries that a member has not applied and its leader knows to be committed.
fn lag(rows: &[Row], row: &Row) -> Option<u64> {
    let applied = row.answer()?.status.raft_applied_index;
    Some(leader_commit(rows, row.cluster)?.saturating_sub(applied))
}

fn role(row: &Row) -> &'static str {
    match row.answer() {
        None => "unreachable",
        Some(_) if Role::of(&row.member) == Role::Store => "store",
        Some(answer) if answer.status.is_learner => "learner",
        Some(answer) if answer.status.leader == answer.member() => "leader",
        Some(_) => "follower",
    }
}

fn millis(seconds: Option<f64>) -> String {
    seconds.map_or_else(unknown, |seconds| format!("{:.2} ms", seconds * 1e3))
}

fn unknown() -> String {
    "–".to_owned()
}

/// A number with its thousands apart.
fn count(number: u64) -> String {
    let digits = number.to_string();
    let groups = digits.as_bytes().rchunks(3).rev();
    let groups: Vec<_> = groups.map(String::from_utf8_lossy).collect();
    groups.join(",")
}

/// The row of the member that knows most: a leader, if one answers.
pub(super) fn witness(rows: &[Row]) -> Option<usize> {
    let judges = |row: &Row| row.answer().is_some_and(|answer| answer.health.is_some());
    let leads = |row: &Row| judges(row) && role(row) == "leader";
    (rows.iter().position(leads)).or_else(|| rows.iter().position(judges))
}

fn health(report: &Report) -> Option<&Health> {
    report.rows[witness(&report.rows)?]
        .answer()?
        .health
        .as_ref()
}

fn cells(report: &Report, row: &Row) -> Vec<String> {
    let seen = health(report).and_then(|health| health.of(&row.member));
    let role = match (role(row), seen) {
        (_, Some(seen)) if row.is_hidden => &seen.role,
        ("unreachable", _) => "silent",
        (role, _) => role,
    };
    let name = row.name() + if role == "leader" { " ★" } else { "" };
    // The members also know the other keyspaces and the ranges.
    let behind = lag(&report.rows, row).max(seen.and_then(|seen| seen.behind));
    let mut cells = vec![name, role.to_owned(), behind.map_or_else(unknown, count)];
    let free = seen.and_then(|seen| seen.disk_free_bytes);
    let free = free.map_or_else(unknown, size);
    match &row.seen {
        Err(_) => {
            let url = row.member.client_ur_ls.first();
            cells.extend([
                unknown(),
                free,
                unknown(),
                url.cloned().unwrap_or_else(unknown),
            ]);
        }
        Ok((url, answer)) => {
            let version = answer.figures.version.clone();
            cells.extend([
                millis(answer.figures.fsync_p99),
                free,
                version.unwrap_or_else(|| format!("etcd {}", answer.status.version)),
                url.clone(),
            ]);
        }
    }
    cells
}

pub(super) fn to_text(report: &Report) -> String {
    let header = [
        "NAME",
        "ROLE",
        "BEHIND",
        "SYNC P99",
        "DISK FREE",
        "VERSION",
        "ENDPOINT",
    ];
    let mut out = format!("{}\n\n", one_line(&verdict(report).1));
    let rows = report.rows.iter().map(|row| cells(report, row)).collect();
    columns(&mut out, &header, rows);
    out += &super::warnings::to_text(&report.rows);
    if report.rows.iter().any(|row| row.is_hidden) || !report.problems.is_empty() {
        out.push('\n');
    }
    for row in report.rows.iter().filter(|row| row.is_hidden) {
        let cause = row.seen.as_ref().err().map_or("", String::as_str);
        let note = format!(
            "{} runs, but is not reachable from here: {cause}",
            row.name()
        );
        writeln!(out, "note: {}", one_line(&note)).expect(INTO_STRING);
    }
    for problem in &report.problems {
        writeln!(out, "problem: {}", one_line(problem)).expect(INTO_STRING);
    }
    for advice in advices(report) {
        write!(out, "\n{advice}\n").expect(INTO_STRING);
    }
    out
}

/// More alerts of one rule are shown as one.
const ALIKE_MAX: usize = 3;

/// What to do, the most urgent first.
fn advices(report: &Report) -> Vec<String> {
    let alerts = health(report).map_or(&[][..], |health| &health.active_alerts);
    // One cause, such as a busy network, may raise a rule for every member or pair.
    let alike = |alert: &Alert| {
        alerts
            .iter()
            .filter(|other| (&other.name, &other.level) == (&alert.name, &alert.level))
            .collect::<Vec<_>>()
    };
    let told = alerts.iter().filter_map(|alert| {
        let more = match &alike(alert)[..] {
            all if all.len() <= ALIKE_MAX || alert.name == SILENT => String::new(),
            [first, rest @ ..] if std::ptr::eq(*first, alert) => {
                format!(" (and {} more like it; --json lists them)", rest.len())
            }
            _ => return None,
        };
        let Alert {
            level,
            what,
            effect,
            advice,
            command,
            ..
        } = alert;
        let colon = if command.is_empty() { "" } else { ": " };
        Some(format!(
            "{level}: {what}{more}; {effect}\n  {advice}{colon}{command}"
        ))
    });
    let silent = |row: &&Row| {
        let name = row.name();
        let is_told = |alert: &Alert| alert.name == SILENT && alert.subject == name;
        !row.runs() && (row.member.client_ur_ls.is_empty() || !alerts.iter().any(is_told))
    };
    let rule = rule(SILENT).expect("it is one of the rules");
    let gone = report.rows.iter().filter(silent).map(|row| {
        if row.member.client_ur_ls.is_empty() {
            let urls = row.member.peer_ur_ls.join(",");
            return one_line(&format!(
                "{} has never started: start it at {urls}",
                row.name()
            ))
            .into_owned();
        }
        let advice = rule.advice.replace("{subject}", &row.name());
        format!("{advice}: {}", rule.command)
    });
    told.chain(gone).collect()
}

/// Whether the cluster is well, and a sentence on what its clients notice: the members' own verdict, unless this command sees worse.
pub(super) fn verdict(report: &Report) -> (Overall, String) {
    let rows = &report.rows;
    let with = |overall: Overall, why: &str| (overall, format!("{}: {why}", overall.name()));
    let voters = || rows.iter().filter(|row| !row.member.is_learner);
    let (all, here) = (voters().count(), voters().filter(|row| row.runs()).count());
    let answer = if here == 1 { "answers" } else { "answer" };
    let counted = format!("{here} of {all} voters {answer}");
    let Some(spare) = here.checked_sub(all / 2 + 1) else {
        let why = format!("{counted}, fewer than a majority; nothing can be written");
        return with(Overall::Unavailable, &why);
    };
    let told = health(report);
    if let Some(told) = told.filter(|told| told.overall == Overall::Unavailable.name()) {
        return with(Overall::Unavailable, &told.verdict);
    }
    if let Some(why) = no_leader(rows) {
        return with(Overall::Degraded, &format!("no writes for a moment: {why}"));
    }
    // Only the members know the other keyspaces and the ranges, which may survive fewer failures.
    let spare = told.map_or(spare, |told| spare.min(told.may_fail));
    let mut why = match (
        told,
        report.problems.first(),
        rows.iter().find(|row| !row.runs()),
    ) {
        (Some(told), ..) if told.overall != Overall::Healthy.name() => told.verdict.clone(),
        (_, _, Some(gone)) => format!("{} does not answer; {GO_ON}", gone.name()),
        (_, Some(problem), _) => problem.clone(),
        (Some(told), ..) if told.voters < all => format!("a new member does not vote yet; {GO_ON}"),
        _ if all == 1 => {
            let text = "healthy; a single member: when it stops, so does the database";
            return (Overall::Healthy, text.to_owned());
        }
        _ => return with(Overall::Healthy, &format!("{counted}, {spare} may fail")),
    };
    if spare == 0 && all > 1 && why.ends_with(GO_ON) {
        why += ", until one more fails";
    }
    with(Overall::Degraded, &why)
}

/// Why nobody leads at this moment, if nobody does: whoever answers may still name a leader that is gone.
fn no_leader(rows: &[Row]) -> Option<String> {
    let answers = || rows.iter().filter_map(Row::answer);
    let is_led = |id| rows.iter().any(|row| row.member.id == id && row.runs());
    let named: Vec<u64> = answers()
        .map(|answer| answer.status.leader)
        .filter(|leader| *leader != 0)
        .collect();
    if named.iter().any(|leader| is_led(*leader)) {
        return None;
    }
    let gone = rows.iter().find(|row| named.contains(&row.member.id));
    Some(match gone {
        Some(row) => format!(
            "{} led and does not answer; a new leader comes within seconds",
            row.name()
        ),
        None => "they elect a leader".to_owned(),
    })
}

/// What happened, with the times in UTC, from lines of JSON.
pub(super) fn events(lines: &str) -> String {
    let events = lines.lines().filter_map(|line| {
        let event: Value = serde_json::from_str(line).ok()?;
        let at = date(event["at"].as_f64()? as u64);
        Some(format!("{at}  {}\n", one_line(event["text"].as_str()?)))
    });
    events.collect()
}

/// Seconds since 1970 as a date and a time in UTC.
fn date(seconds: u64) -> String {
    let moment = i64::try_from(seconds)
        .ok()
        .and_then(|seconds| jiff::Timestamp::from_second(seconds).ok());
    moment
        .unwrap_or(jiff::Timestamp::MAX)
        .strftime("%F %TZ")
        .to_string()
}

pub(super) fn to_json(report: &Report) -> String {
    let rows = &report.rows;
    let mut out = String::new();
    for row in rows {
        writeln!(out, "{}", row_json(rows, row)).expect(INTO_STRING);
    }
    let problems = &report.problems;
    let (overall, text) = verdict(report);
    let mut last = json!({
        "healthy": problems.is_empty(),
        "problems": problems,
        "overall": overall.name(),
        "verdict": text,
    });
    if let Some(health) = health(report) {
        last["may_fail"] = json!(health.may_fail);
        last["active_alerts"] = json!(health.active_alerts);
    }
    writeln!(out, "{last}").expect(INTO_STRING);
    out
}

fn row_json(rows: &[Row], row: &Row) -> Value {
    let mut value = json!({
        "name": row.member.name,
        "member": format!("{:x}", row.member.id),
        "cluster": format!("{:x}", row.cluster),
        "role": role(row),
        "learner": row.member.is_learner,
        "peer_urls": row.member.peer_ur_ls,
        "client_urls": row.member.client_ur_ls,
        "reachable": row.seen.is_ok(),
        "running": row.runs(),
    });
    let more = match &row.seen {
        Err(error) => json!({"error": error}),
        Ok((url, answer)) => {
            let Answer {
                status, figures, ..
            } = answer;
            json!({
                "endpoint": url,
                "leader": format!("{:x}", status.leader),
                "term": status.raft_term,
                "index": status.raft_index,
                "applied_index": status.raft_applied_index,
                "lag": lag(rows, row),
                "revision": status.header.map(|header| header.revision),
                "db_size_bytes": status.db_size,
                "db_size_in_use_bytes": status.db_size_in_use,
                "fsync_p50_seconds": figures.fsync_p50,
                "fsync_p99_seconds": figures.fsync_p99,
                "errors": status.errors,
                "configuration_warnings": super::warnings::of(row),
                "open_listeners": super::warnings::open_listeners(row),
                "version": figures.version,
                "etcd_version": status.version,
            })
        }
    };
    let (Value::Object(value_fields), Value::Object(more)) = (&mut value, more) else {
        unreachable!("both were made as objects");
    };
    value_fields.extend(more);
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_the_unit_that_fits() {
        let told = [0, 1_023, 1_024, 5 << 20, 3 << 30].map(size);
        assert_eq!(told, ["0 B", "1023 B", "1.0 KiB", "5.0 MiB", "3.0 GiB"]);
        assert_eq!(
            [0, 999, 1_000, 1_234_567].map(count),
            ["0", "999", "1,000", "1,234,567"]
        );
    }

    #[test]
    fn dates_are_those_of_the_calendar() {
        for (seconds, expected) in [
            (0, "1970-01-01 00:00:00Z"),
            (951_782_399, "2000-02-28 23:59:59Z"),
            (951_782_400, "2000-02-29 00:00:00Z"),
            (951_868_800, "2000-03-01 00:00:00Z"),
            (1_797_935_399, "2026-12-22 10:29:59Z"),
            (4_107_542_400, "2100-03-01 00:00:00Z"),
        ] {
            assert_eq!(date(seconds), expected);
        }
    }
}
