//! `flotilla status`: all members of a cluster at one look, and whether something is wrong.
//!
//! It asks the endpoints for the members, and each member for its own view, all at the same time; no call needs a leader.
//! What a member says is not compared with what it would say a moment later, so while writes go on a lag of some entries
//! is what it took to ask.

mod ask;
pub(crate) mod page;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{IsTerminal, stdout};
use std::time::{Duration, Instant};

use clap::Args;
use flotilla_cli_common::connect::{ConnectArgs, Connector, runtime};
use flotilla_cli_common::endpoints::{nobody_answers, with_scheme};
use flotilla_cli_common::members::name_of;
use flotilla_etcd::pb::etcdserverpb as pb;
use flotilla_node::health::Overall;
use tokio::task::JoinSet;

use crate::failure::{Failure, print, print_verbatim};
use ask::{Answer, ask, ask_first};

/// Between two looks of `--follow`.
const FOLLOW_PAUSE: Duration = Duration::from_secs(1);
/// A report of a member may be so much older than its `age` says: the age is rounded down, and the page is a second old.
const AGE_ERROR: Duration = Duration::from_millis(2_100);
/// The longest wait for the cluster's word on a member that this command cannot reach.
const WITNESS_PATIENCE: Duration = Duration::from_secs(5);
const WITNESS_PAUSE: Duration = Duration::from_millis(200);
/// Begins a screen of a terminal anew.
const CLEAR: &str = "\x1b[H\x1b[2J";

/// Flags of `flotilla status`.
#[derive(Args, Debug)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    server: ConnectArgs,
    /// Print JSON, one object per line for each member
    #[arg(long)]
    json: bool,
    /// Exit with 1 unless the health status is "healthy"
    #[arg(long, conflicts_with_all = ["follow", "events"])]
    strict: bool,
    /// Seconds to wait for each member
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=60))]
    timeout: u64,
    /// Refresh every second until interrupted
    #[arg(long, conflicts_with = "events")]
    follow: bool,
    /// List the events recorded by the first reachable endpoint: leaders, members, alerts, backups
    #[arg(long)]
    events: bool,
}

/// One member, as others have it and as it says itself.
struct Row {
    member: pb::Member,
    cluster: u64,
    /// The URL that answered, and what it said; else why there is no answer.
    seen: Result<(String, Answer), String>,
    /// This command cannot reach the member, but the other members have heard from it since.
    is_hidden: bool,
}

impl Row {
    fn answer(&self) -> Option<&Answer> {
        self.seen.as_ref().ok().map(|(_, answer)| answer)
    }

    fn name(&self) -> String {
        name_of(&self.member)
    }

    /// Whether the member is known to run.
    fn runs(&self) -> bool {
        self.seen.is_ok() || self.is_hidden
    }
}

/// Everything that was learned.
struct Report {
    rows: Vec<Row>,
    /// What is wrong; a cluster is healthy without any.
    problems: Vec<String>,
}

/// Runs the subcommand.
pub(crate) fn run(args: &StatusArgs) -> Result<(), Failure> {
    let runtime = runtime()?;
    let access = match args.server.open(Duration::from_secs(args.timeout)) {
        // Released versions exit with 1 here, as for any endpoint that does not answer.
        Err(Failure::Usage(text)) if args.server.has_blank_endpoints() => {
            Err(Failure::Failed(text))
        }
        opened => opened,
    }?;
    if args.events {
        return print(&runtime.block_on(events(args, &access))?);
    }
    let report = loop {
        let report = runtime.block_on(look(&access));
        if !args.follow {
            break report?;
        }
        // What is wrong now may be well at the next look.
        let text = report.map_or_else(
            |failure| format!("{}\n", failure.text()),
            |report| show(args, &report),
        );
        if stdout().is_terminal() && !args.json {
            print_verbatim(CLEAR)?;
        }
        print(&text)?;
        runtime.block_on(tokio::time::sleep(FOLLOW_PAUSE));
    };
    print(&show(args, &report))?;
    if report.problems.is_empty() && (!args.strict || page::verdict(&report).0 == Overall::Healthy)
    {
        Ok(())
    } else {
        Err(Failure::Told)
    }
}

fn show(args: &StatusArgs, report: &Report) -> String {
    if args.json {
        page::to_json(report)
    } else {
        page::to_text(report)
    }
}

/// What happened, as the first endpoint that answers has it.
async fn events(args: &StatusArgs, access: &Connector) -> Result<String, Failure> {
    for url in &access.urls {
        let lines = ask::events(url, access).await;
        // A server without events shows the page of its health.
        if let Some(lines) = lines.filter(|lines| !lines.starts_with("{\"health\"")) {
            return Ok(if args.json {
                lines
            } else {
                page::events(&lines)
            });
        }
    }
    let text = format!(
        "no endpoint returned its events: {}",
        access.urls.join(", ")
    );
    Err(Failure::Failed(text))
}

async fn look(access: &Connector) -> Result<Report, Failure> {
    let mut asked = JoinSet::new();
    for url in &access.urls {
        let (url, access) = (url.clone(), access.clone());
        asked.spawn(async move {
            let answer = ask(&url, &access).await;
            (url, answer)
        });
    }
    let mut answered: BTreeMap<u64, (String, Answer)> = BTreeMap::new();
    let mut failed: BTreeMap<String, String> = BTreeMap::new();
    for (url, answer) in asked.join_all().await {
        match answer {
            Ok(answer) => drop(answered.insert(answer.member(), (url, answer))),
            Err(error) => drop(failed.insert(url, error)),
        }
    }
    if answered.is_empty() {
        let errors: Vec<String> = failed.into_values().collect();
        return Err(nobody_answers(&errors));
    }

    let mut members: BTreeMap<u64, (u64, pb::Member)> = BTreeMap::new();
    for (_, answer) in answered.values() {
        for member in &answer.members {
            let known = members.entry(member.id);
            known.or_insert_with(|| (answer.cluster(), member.clone()));
        }
    }
    // Who answered is shown even where nobody lists it.
    for (id, (_, answer)) in &answered {
        let unlisted = || pb::Member {
            id: *id,
            ..pb::Member::default()
        };
        let known = members.entry(*id);
        known.or_insert_with(|| (answer.cluster(), unlisted()));
    }
    let mut others = JoinSet::new();
    for (id, (_, member)) in &members {
        if !answered.contains_key(id) {
            let (id, urls, access) = (*id, member.client_ur_ls.clone(), access.clone());
            others.spawn(async move { (id, ask_first(id, urls, &access).await) });
        }
    }
    let mut missing = BTreeMap::new();
    for (id, answer) in others.join_all().await {
        match answer {
            Ok(answer) => drop(answered.insert(id, answer)),
            Err(error) => drop(missing.insert(id, error)),
        }
    }

    let mut rows: Vec<Row> = members
        .into_iter()
        .map(|(id, (cluster, member))| Row {
            cluster: answered
                .get(&id)
                .map_or(cluster, |(_, answer)| answer.cluster()),
            member,
            seen: answered
                .remove(&id)
                .ok_or_else(|| missing.remove(&id).unwrap_or_default()),
            is_hidden: false,
        })
        .collect();
    find_hidden(&mut rows, access).await;
    rows.sort_by(|a, b| (&a.member.name, a.member.id).cmp(&(&b.member.name, b.member.id)));
    // An endpoint that is a member's is in that member's row.
    for row in &rows {
        for url in &row.member.client_ur_ls {
            failed.remove(&with_scheme(url));
        }
    }
    let mut problems: Vec<String> = failed.into_values().collect();
    problems.extend(wrong_with(&rows));
    Ok(Report { rows, problems })
}

/// Asks a member that answers about those that do not. A tunnel, a firewall or a certificate may keep only this command from them. A member that
/// stopped a moment ago still looks alive, so only a health report from after the failed call counts.
async fn find_hidden(rows: &mut [Row], access: &Connector) {
    let (begun, Some(witness)) = (Instant::now(), page::witness(rows)) else {
        return;
    };
    let is_open = |row: &Row| !row.runs() && !row.member.client_ur_ls.is_empty();
    while rows.iter().any(is_open) && begun.elapsed() < WITNESS_PATIENCE {
        let (Ok((url, _)), waited) = (&rows[witness].seen, begun.elapsed()) else {
            return;
        };
        let Ok(answer) = ask(url, access).await else {
            return;
        };
        let mut may_run = false;
        for row in rows.iter_mut().filter(|row| is_open(row)) {
            let seen = answer
                .health
                .as_ref()
                .and_then(|health| health.of(&row.member));
            if let Some(age) = seen
                .filter(|seen| seen.role != "silent")
                .and_then(|seen| seen.age)
            {
                row.is_hidden = Duration::from_secs(age).saturating_add(AGE_ERROR) < waited;
                may_run |= !row.is_hidden;
            }
        }
        if let Ok((_, known)) = &mut rows[witness].seen {
            known.health = answer.health;
        }
        if !may_run {
            return;
        }
        tokio::time::sleep(WITNESS_PAUSE).await;
    }
}

/// What keeps the members from being a healthy cluster.
fn wrong_with(rows: &[Row]) -> Vec<String> {
    let mut problems = Vec::new();
    let clusters: BTreeSet<u64> = rows.iter().map(|row| row.cluster).collect();
    if clusters.len() > 1 {
        let ids: Vec<_> = clusters.iter().map(|id| format!("{id:x}")).collect();
        problems.push(format!(
            "the endpoints belong to different clusters: {}",
            ids.join(", ")
        ));
    }
    for row in rows {
        match &row.seen {
            Err(_) if row.is_hidden => {}
            // Such an error begins with the URL that was asked.
            Err(error) if !row.member.client_ur_ls.is_empty() => {
                problems.push(format!("{} does not answer at {error}", row.name()));
            }
            Err(error) => problems.push(format!("{} does not answer: {error}", row.name())),
            Ok((_, answer)) => {
                let errors = answer.status.errors.iter();
                problems.extend(errors.map(|error| format!("{}: {}", row.name(), error.trim())));
            }
        }
    }
    for cluster in clusters {
        let of_one = rows.iter().filter(|row| row.cluster == cluster);
        let leaders: BTreeSet<u64> = of_one
            .filter_map(|row| row.answer())
            .map(|answer| answer.status.leader)
            .filter(|leader| *leader != 0)
            .collect();
        if leaders.len() > 1 {
            let ids: Vec<_> = leaders.iter().map(|id| format!("{id:x}")).collect();
            problems.push(format!(
                "members name different leaders: {}; retry, an election may be in progress",
                ids.join(", ")
            ));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(id: u64, cluster: u64, leader: u64, errors: &[&str]) -> Row {
        let answer = Answer {
            status: pb::StatusResponse {
                header: Some(pb::ResponseHeader {
                    cluster_id: cluster,
                    member_id: id,
                    ..pb::ResponseHeader::default()
                }),
                leader,
                errors: errors.iter().map(|error| (*error).to_owned()).collect(),
                ..pb::StatusResponse::default()
            },
            ..Answer::default()
        };
        Row {
            member: pb::Member {
                id,
                name: format!("m{id}"),
                ..pb::Member::default()
            },
            cluster,
            seen: Ok((String::new(), answer)),
            is_hidden: false,
        }
    }

    #[test]
    fn members_of_one_cluster_with_one_leader_are_healthy() {
        let rows = [row(1, 9, 2, &[]), row(2, 9, 2, &[]), row(3, 9, 2, &[])];
        assert!(wrong_with(&rows).is_empty());
    }

    fn verdict(rows: Vec<Row>) -> String {
        let problems = wrong_with(&rows);
        page::verdict(&Report { rows, problems }).1
    }

    #[test]
    fn verdict_says_whether_writes_go_on() {
        let gone = |id| Row {
            seen: Err("http://127.0.0.1:1: connection refused".to_owned()),
            ..row(id, 9, 0, &[])
        };
        let hidden = |id| Row {
            is_hidden: true,
            ..gone(id)
        };
        let well = |leader| vec![row(1, 9, leader, &[]), row(2, 9, leader, &[])];
        let with = |mut rows: Vec<Row>, more: Row| {
            rows.push(more);
            verdict(rows)
        };
        for (told, expected) in [
            (
                verdict(vec![row(1, 9, 1, &[])]),
                "healthy; a single member: when it stops, so does the database",
            ),
            (
                with(well(2), row(3, 9, 2, &[])),
                "healthy: 3 of 3 voters answer, 1 may fail",
            ),
            (
                with(well(2), gone(3)),
                "degraded: m3 does not answer; reads and writes go on, until one more fails",
            ),
            (
                with(vec![row(1, 9, 2, &[]), hidden(2)], hidden(3)),
                "healthy: 3 of 3 voters answer, 1 may fail",
            ),
            (
                with(well(3), gone(3)),
                "degraded: no writes for a moment: m3 led and does not answer; a new leader comes within seconds",
            ),
            (
                with(well(0), gone(3)),
                "degraded: no writes for a moment: they elect a leader",
            ),
            (
                with(vec![row(1, 9, 2, &[]), gone(2)], gone(3)),
                "unavailable: 1 of 3 voters answers, fewer than a majority; nothing can be written",
            ),
        ] {
            assert_eq!(told, expected);
        }
    }

    #[test]
    fn everything_that_is_wrong_is_told() {
        let mut gone = row(4, 9, 0, &[]);
        gone.seen = Err("connection refused".to_owned());
        let rows = [
            row(1, 9, 1, &[]),
            row(2, 9, 2, &["memberID:2 alarm:NOSPACE "]),
            row(3, 9, 0, &["etcdserver: no leader"]),
            gone,
            row(5, 8, 5, &[]),
        ];
        let problems = wrong_with(&rows);
        let expected = [
            "the endpoints belong to different clusters: 8, 9",
            "m2: memberID:2 alarm:NOSPACE",
            "m3: etcdserver: no leader",
            "m4 does not answer: connection refused",
            "members name different leaders: 1, 2; retry, an election may be in progress",
        ];
        assert_eq!(problems, expected);
    }
}
