//! `flotilla member`: lists and changes the members of a cluster through etcd's cluster service.
//!
//! The leader decides whether a change is safe. The commands resolve names, and retry only refusals, which change nothing.

pub(crate) mod calls;

use std::net::IpAddr;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use flotilla_cli_common::connect::{Connection, Connector, explain};
use flotilla_cli_common::endpoints::with_scheme;
use flotilla_cli_common::failure::{Failure, warn};
use flotilla_cli_common::members::{self, name_of, resolve};
use flotilla_cli_common::text::{one_line, shell_word};
use flotilla_etcd::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use flotilla_etcd::pb::etcdserverpb::{Member, StatusRequest};
use flotilla_etcd::urls::{host_of, is_url};
use multiraft::tls::is_protected;
use serde_json::{Value, json};
use tonic::Code;

use crate::admin::{Report, ServerArgs};
use calls::{Change, Role, same_urls, temporary_refusal};

/// How long a refused change is retried. The leader counts a member as healthy after five seconds.
const RETRY_MAX: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// How long `replace` waits for the old member to answer at each of its client URLs.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The flags of `flotilla member`.
#[derive(Args, Debug)]
pub(crate) struct MemberArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the members; works without a leader
    List {
        #[command(flatten)]
        server: ServerArgs,
    },
    /// Add a member, and print the command that starts it
    Add {
        /// Name of the new member
        name: String,
        /// Comma-separated URLs at which the other members reach it
        #[arg(long, value_name = "URLS", value_delimiter = ',', required = true, value_parser = peer_url)]
        peer_urls: Vec<String>,
        /// Add it as a learner, which does not vote until it is promoted
        #[arg(long)]
        learner: bool,
        /// Add it as a store, which holds ranges and serves SQL, but has no vote and no etcd or Consul data
        #[arg(long, conflicts_with = "learner")]
        store: bool,
        #[command(flatten)]
        server: ServerArgs,
    },
    /// Remove a member permanently
    Remove {
        /// Name or hexadecimal id of the member
        member: String,
        #[command(flatten)]
        server: ServerArgs,
    },
    /// Remove a member that lost its data, and add an empty one in its place
    Replace {
        /// Name or hexadecimal id of the member
        member: String,
        /// Comma-separated peer URLs of the new member [default: those of the old one]
        #[arg(long, value_name = "URLS", value_delimiter = ',', value_parser = peer_url)]
        peer_urls: Vec<String>,
        #[command(flatten)]
        server: ServerArgs,
    },
    /// Make a learner a voter
    Promote {
        /// Name or hexadecimal id of the learner
        member: String,
        #[command(flatten)]
        server: ServerArgs,
    },
    /// Change the peer URLs of a member
    Update {
        /// Name or hexadecimal id of the member
        member: String,
        /// Comma-separated URLs at which the other members reach it from now on
        #[arg(long, value_name = "URLS", value_delimiter = ',', required = true, value_parser = peer_url)]
        peer_urls: Vec<String>,
        #[command(flatten)]
        server: ServerArgs,
    },
}

fn peer_url(text: &str) -> Result<String, String> {
    let url = with_scheme(text);
    let is_wildcard = ip_of(&url).is_some_and(|ip| ip.is_unspecified());
    match is_url(&url) && !is_wildcard {
        true => Ok(url),
        false => Err(
            "expected a URL that other members can reach, such as http://10.0.0.2:2380".to_owned(),
        ),
    }
}

fn ip_of(url: &str) -> Option<IpAddr> {
    host_of(url)?.parse().ok()
}

pub(crate) fn run(args: &MemberArgs) -> Result<(), Failure> {
    let (Action::List { server }
    | Action::Add { server, .. }
    | Action::Remove { server, .. }
    | Action::Replace { server, .. }
    | Action::Promote { server, .. }
    | Action::Update { server, .. }) = &args.action;
    server.run(async |connector, connection| execute(connector, connection, &args.action).await)
}

async fn execute(
    connector: &Connector,
    connection: &Connection,
    action: &Action,
) -> Result<Report, Failure> {
    let all = match action {
        Action::List { .. } => members::list(connection).await?,
        _ => calls::current(connection).await.map_err(|status| {
            connection.failed(&status).map(|text| match status.code() {
                Code::Unavailable => {
                    format!("{text}; nothing was changed: a change needs a majority of the members")
                }
                _ => text,
            })
        })?,
    };
    let (verb, member, change) = match action {
        Action::List { .. } => return Ok(list(all)),
        Action::Add {
            name,
            peer_urls,
            learner,
            store,
            ..
        } => {
            let role = match (store, learner) {
                (true, _) => Role::Store,
                (_, true) => Role::Learner,
                _ => Role::Voter,
            };
            return add(connection, all, name, peer_urls, role).await;
        }
        Action::Replace {
            member, peer_urls, ..
        } => {
            return replace(
                connector,
                connection,
                &all,
                resolve(&all, member)?,
                peer_urls,
            )
            .await;
        }
        Action::Remove { member, .. } => {
            let member = resolve(&all, member)?;
            if all.len() == 1 {
                return Err(only_member(member));
            }
            ("removed", member, Change::Remove(member.id))
        }
        Action::Promote { member, .. } => {
            let member = resolve(&all, member)?;
            ("promoted", member, Change::Promote(member.id))
        }
        Action::Update {
            member, peer_urls, ..
        } => {
            let member = resolve(&all, member)?;
            let change = Change::Update(member.id, peer_urls.clone());
            ("updated", member, change)
        }
    };
    let after = apply(connection, &change).await?;
    let member = after
        .iter()
        .find(|one| one.id == member.id)
        .unwrap_or(member);
    Ok(Report {
        text: format!("{verb} {}\n", label(member)),
        json: json!({ verb: to_json(member) }),
    })
}

/// Requests a change, and retries while the leader refuses it for a temporary reason.
async fn apply(connection: &Connection, change: &Change) -> Result<Vec<Member>, Failure> {
    let deadline = Instant::now() + RETRY_MAX;
    let mut reported = None;
    loop {
        let status = match calls::request(connection, change).await {
            Ok(members) => return Ok(members),
            Err(status) => status,
        };
        let error = explain(&status);
        let Some(reason) = temporary_refusal(&status) else {
            return Err(Failure::Failed(match status.code() {
                Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown => {
                    format!(
                        "{error}; the change may have been applied: check `flotilla member list`"
                    )
                }
                _ => error,
            }));
        };
        if Instant::now() >= deadline {
            return Err(Failure::failed(error, reason));
        }
        if reported.replace(reason) != Some(reason) {
            warn(&format!("{reason}; retrying"));
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Adds a member, unless an earlier run has added it and it has not started yet.
async fn add(
    connection: &Connection,
    mut all: Vec<Member>,
    name: &str,
    peer_urls: &[String],
    role: Role,
) -> Result<Report, Failure> {
    if name.is_empty() {
        return Err(Failure::Usage("the name is empty".to_owned()));
    }
    if let Some(other) = all.iter().find(|other| other.name == name) {
        return Err(Failure::Usage(format!(
            "{} already has this name; choose another, or use `flotilla member replace`",
            label(other)
        )));
    }
    let is_added = |one: &Member| {
        one.name.is_empty() && Role::of(one) == role && same_urls(&one.peer_ur_ls, peer_urls)
    };
    if !all.iter().any(is_added) {
        check_urls_are_free(&all, peer_urls, None)?;
        let change = Change::Add {
            peer_urls: peer_urls.to_vec(),
            role,
        };
        all = apply(connection, &change).await?;
    }
    report_addition(&all, name, peer_urls, &[])
}

/// Removes first, because an additional voter would raise the majority while the old member is down.
async fn replace(
    connector: &Connector,
    connection: &Connection,
    all: &[Member],
    old: &Member,
    peer_urls: &[String],
) -> Result<Report, Failure> {
    let peer_urls = match peer_urls.is_empty() {
        true => old.peer_ur_ls.as_slice(),
        false => peer_urls,
    };
    if all.len() == 1 {
        return Err(only_member(old));
    }
    check_urls_are_free(all, peer_urls, Some(old.id))?;
    if let Some(url) = running_at(connector, connection, old).await? {
        return Err(Failure::Usage(format!(
            "{} is running at {url}; to replace it, stop it first, and name another member in --endpoints",
            label(old)
        )));
    }
    apply(connection, &Change::Remove(old.id)).await?;
    let name = match old.name.as_str() {
        "" => "NAME",
        name => name,
    };
    let change = Change::Add {
        peer_urls: peer_urls.to_vec(),
        role: Role::of(old),
    };
    let after = apply(connection, &change).await.map_err(|failure| {
        Failure::Failed(format!(
            "removed {}, but adding the new member failed: {}; finish with `flotilla member add {} --peer-urls {}{}`",
            label(old),
            failure.text(),
            shell_word(name),
            shell_word(&peer_urls.join(",")),
            if old.is_learner { format!(" --{}", role(old)) } else { String::new() }
        ))
    })?;
    // Another machine cannot listen at the old member's addresses.
    let has_old_host = |url: &String| {
        old.peer_ur_ls
            .iter()
            .any(|one| host_of(one) == host_of(url))
    };
    let client_urls: &[String] = match peer_urls.iter().any(has_old_host) {
        true => &old.client_ur_ls,
        false => &[],
    };
    let mut report = report_addition(&after, name, peer_urls, client_urls)?;
    report.text = format!("removed {}\n{}", label(old), report.text);
    report.json["removed"] = to_json(old);
    Ok(report)
}

/// The endpoint or client URL at which this member answers, if it does.
async fn running_at(
    connector: &Connector,
    connection: &Connection,
    member: &Member,
) -> Result<Option<String>, Failure> {
    if member_id(connection).await? == member.id {
        return Ok(Some(connection.url.clone()));
    }
    for url in &member.client_ur_ls {
        let mut probe = connector.clone();
        probe.urls = vec![url.clone()];
        probe.timeout = connector.timeout.min(PROBE_TIMEOUT);
        // A password must not leave TLS unasked.
        if is_protected(&connection.url) && !is_protected(url) {
            probe.user = None;
        }
        if let Ok(other) = probe.connect().await
            && member_id(&other).await.is_ok_and(|id| id == member.id)
        {
            return Ok(Some(other.url));
        }
    }
    Ok(None)
}

async fn member_id(connection: &Connection) -> Result<u64, Failure> {
    let mut client = MaintenanceClient::new(connection.caller());
    let status = client.status(StatusRequest {}).await;
    let status = status.map_err(|status| connection.failed(&status))?;
    Ok(status
        .into_inner()
        .header
        .map_or(0, |header| header.member_id))
}

fn only_member(member: &Member) -> Failure {
    Failure::Failed(format!(
        "{} is the only member and has the only copy of the data; add another member first",
        label(member)
    ))
}

fn check_urls_are_free(
    all: &[Member],
    peer_urls: &[String],
    except: Option<u64>,
) -> Result<(), Failure> {
    for other in all.iter().filter(|other| Some(other.id) != except) {
        if let Some(url) = other.peer_ur_ls.iter().find(|url| peer_urls.contains(url)) {
            return Err(Failure::Usage(format!(
                "{} already has the peer URL {url}; choose another with --peer-urls",
                label(other)
            )));
        }
    }
    Ok(())
}

/// The command joins through peer URLs, so that the new member needs no password.
fn report_addition(
    all: &[Member],
    name: &str,
    peer_urls: &[String],
    client_urls: &[String],
) -> Result<Report, Failure> {
    let new = all.iter().find(|one| same_urls(&one.peer_ur_ls, peer_urls));
    let new = new.ok_or_else(|| {
        Failure::Failed("the member was added, but has already been removed".to_owned())
    })?;
    let started = all.iter().filter(|one| !one.name.is_empty());
    let join: Vec<String> = started.flat_map(|one| one.peer_ur_ls.clone()).collect();
    let command = format!(
        "flotilla server --name {} --data-dir DIR {} {} --join {}",
        shell_word(name),
        url_flags(
            "--listen-client-urls",
            "--advertise-client-urls",
            client_urls
        ),
        url_flags(
            "--listen-peer-urls",
            "--initial-advertise-peer-urls",
            peer_urls
        ),
        shell_word(&join.join(","))
    );
    Ok(Report {
        text: format!(
            "added {}; to start it, fill in the words in capitals (DIR must be empty or new), and add its TLS flags, if any:\n  {}\n",
            label(new),
            one_line(&command)
        ),
        json: json!({ "added": to_json(new), "command": command }),
    })
}

/// The flags for a server's URLs, with a placeholder for those that are not known.
fn url_flags(listen: &str, advertise: &str, urls: &[String]) -> String {
    if urls.is_empty() {
        return format!("{listen} URLS");
    }
    let list = shell_word(&urls.join(","));
    // A server cannot listen on a host name.
    match urls.iter().all(|url| ip_of(url).is_some()) {
        true => format!("{listen} {list}"),
        false => format!("{listen} URLS {advertise} {list}"),
    }
}

fn label(member: &Member) -> String {
    let name = name_of(member);
    match member.name.is_empty() {
        true => format!("member {name}"),
        false => format!("member {} ({:x})", one_line(&name), member.id),
    }
}

fn role(member: &Member) -> &'static str {
    match Role::of(member) {
        Role::Voter => "voter",
        Role::Learner => "learner",
        Role::Store => "store",
    }
}

/// As in etcd, a member has started once the cluster knows its name.
fn state(member: &Member) -> &'static str {
    match member.name.is_empty() {
        true => "unstarted",
        false => "started",
    }
}

fn to_json(member: &Member) -> Value {
    json!({
        "id": format!("{:x}", member.id),
        "name": member.name,
        "role": role(member),
        "state": state(member),
        "peer_urls": member.peer_ur_ls,
        "client_urls": member.client_ur_ls,
    })
}

fn list(mut all: Vec<Member>) -> Report {
    all.sort_by(|one, other| one.name.cmp(&other.name));
    let cell = |text: &str| match text {
        "" => "-".to_owned(),
        text => one_line(text).into_owned(),
    };
    let heading = ["NAME", "ID", "ROLE", "STATE", "PEER URLS", "CLIENT URLS"];
    let mut rows = vec![heading.map(str::to_owned)];
    rows.extend(all.iter().map(|member| {
        [
            cell(&member.name),
            format!("{:x}", member.id),
            role(member).to_owned(),
            state(member).to_owned(),
            cell(&member.peer_ur_ls.join(",")),
            cell(&member.client_ur_ls.join(",")),
        ]
    }));
    let mut text = String::new();
    for row in &rows {
        let mut line = String::new();
        for (column, value) in row.iter().enumerate() {
            let widths = rows.iter().map(|other| other[column].chars().count());
            let width = widths.max().unwrap_or_default();
            line.push_str(&format!("{value:width$}  "));
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    let members: Vec<Value> = all.iter().map(to_json).collect();
    Report {
        text,
        json: json!({ "members": members }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_with_control_characters_and_quotes_stays_text() {
        let member = Member {
            id: 1,
            name: "a\n\u{1b}[2J".to_owned(),
            ..Member::default()
        };
        let text = list(vec![member]).text;
        assert_eq!(text.lines().count(), 2, "{text}");
        assert!(!text.contains('\u{1b}'), "{text}");
        assert_eq!(shell_word("it's $HOME"), r"'it'\''s $HOME'");
    }
}
