//! Decides whether a server without a cluster founds one, joins one, or waits. A pure function of what the servers report.
//!
//! Founding takes three steps, and each needs all founders:
//!
//! 1. A server reaches exactly the expected number of servers, all new, and reports them as *seen*.
//! 2. Once all report the same list as seen, it *agrees* to that list, durably.
//! 3. Once all have agreed to the list, it founds the cluster. The cluster id is a hash of the list, so a server that finds a cluster with
//!    the id of its own list starts as a founder too.
//!
//! A server reads the reports of others only after its own agreement is durable, and a founder never reports as new again. A server replaces
//! its agreement only if each server in it is still new, or its address has another disk. So it is never listed in two clusters that both
//! have a founder left. A server that loses its disk has another store id and no agreement, so it cannot take a founder's place. Time plays
//! no part.

use std::collections::BTreeSet;

use flotilla_keyspace::ids::{cluster_id, member_id};
use multiraft::transport::joining::{Candidate, Founder, Report};
use multiraft::urls::is_loopback;
use raft_log::sort::ColdSort;

/// A peer URL, and the report of its server or the reason why there is none.
pub(super) type Probe = (String, Result<Report, String>);

/// The next step of a server.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Step {
    /// Start as a founder of the list that it has agreed to.
    Found,
    /// Record that a cluster exists, and ask the members at these URLs to add this server.
    Join(Vec<String>),
    /// Record the agreement to the servers that it sees.
    Agree,
    /// Probe again. The text says who is missing or differs.
    Wait(String),
}

/// The `--initial-cluster-token` of these founders.
pub(super) fn token(founders: &[Founder]) -> String {
    let stores: Vec<u64> = founders.iter().map(|one| one.store).collect();
    format!("{:016x}", cluster_id(&stores))
}

/// The id of the cluster that these founders start.
pub(super) fn cluster_of(founders: &[Founder]) -> u64 {
    let token = token(founders);
    let id = |one: &Founder| member_id(std::slice::from_ref(&one.peer_url), &token);
    cluster_id(&founders.iter().map(id).collect::<Vec<_>>())
}

pub(super) fn candidates(probes: &[Probe]) -> impl Iterator<Item = (&String, &Candidate)> {
    probes.iter().filter_map(|(url, report)| match report {
        Ok(Report::Candidate(candidate)) => Some((url, candidate)),
        _ => None,
    })
}

/// This server and the others without a cluster that it has reached, each once.
pub(super) fn seen(me: &Candidate, probes: &[Probe]) -> Vec<Founder> {
    let all = candidates(probes).map(|(_, other)| other).chain([me]);
    let mut seen: Vec<_> = all.filter_map(|one| one.server.clone()).collect();
    seen.cold_sort_by(|a, b| (a.store, &a.peer_url).cmp(&(b.store, &b.peer_url)));
    seen.dedup();
    seen
}

/// `me.seen` must be the result of [`seen`] for these probes, and `me.agreed` must have been durable before they began.
pub(super) fn decide(me: &Candidate, probes: &[Probe]) -> Step {
    let members = probes.iter().filter_map(|(url, report)| match report {
        Ok(Report::Member(view)) => Some((url, view.cluster)),
        _ => None,
    });
    let members: Vec<_> = members.collect();
    let clusters: BTreeSet<u64> = members.iter().map(|(_, cluster)| *cluster).collect();
    if !me.agreed.is_empty() && clusters.contains(&cluster_of(&me.agreed)) {
        return Step::Found;
    }
    match clusters.len() {
        0 => {}
        1 => return Step::Join(members.iter().map(|(url, _)| (*url).clone()).collect()),
        _ => {
            let all = members
                .iter()
                .map(|(url, cluster)| format!("{url} to {cluster:x}"));
            return Step::Wait(format!(
                "the servers belong to different clusters ({}); list only those of one cluster",
                all.collect::<Vec<_>>().join(", ")
            ));
        }
    }
    let obstacles = obstacles(me, probes);
    if !obstacles.is_empty() {
        return Step::Wait(obstacles.join("; "));
    }
    if me.agreed != me.seen {
        return Step::Agree;
    }
    let others = candidates(probes).filter(|(_, other)| other.server != me.server);
    let behind = others.filter(|(_, other)| other.agreed != me.agreed);
    let behind: Vec<_> = behind.map(|(url, _)| url.as_str()).collect();
    match behind.is_empty() {
        true => Step::Found,
        false => Step::Wait(format!("no agreement yet from {}", behind.join(", "))),
    }
}

/// The reasons not to agree to `me.seen`. Later ones are left out if they would only follow from earlier ones.
fn obstacles(me: &Candidate, probes: &[Probe]) -> Vec<String> {
    let silent = probes.iter().filter_map(|(url, report)| {
        Some(format!(
            "{url} does not respond ({})",
            report.as_ref().err()?
        ))
    });
    let mut reasons: Vec<String> = silent.collect();
    if me.knows_cluster || me.expect == 0 {
        let why = match me.knows_cluster {
            true => {
                "it has known a cluster before; to start a new one instead, stop it and delete the file FORMING in its data directory"
            }
            false => "bootstrap_expect is not set; add -bootstrap to start a single-node server",
        };
        reasons.push(format!(
            "no server has a cluster, and this one only joins, because {why}"
        ));
        return reasons;
    }
    let others = || candidates(probes).filter(|(_, other)| other.server != me.server);
    reasons.extend(
        others().filter_map(|(url, other)| Some(format!("{url} {}", difference(me, other)?))),
    );
    if reasons.is_empty() {
        reasons.extend(flaw(me));
    }
    if reasons.is_empty() {
        let differing = others().filter(|(_, other)| other.seen != me.seen);
        reasons.extend(differing.map(|(url, other)| {
            format!(
                "{url} reaches {}, but this server reaches {}",
                names(&other.seen),
                names(&me.seen)
            )
        }));
    }
    reasons
}

fn difference(me: &Candidate, other: &Candidate) -> Option<String> {
    if other.knows_cluster {
        Some("has known a cluster before, and waits to join it".to_owned())
    } else if other.expect != me.expect {
        Some(format!(
            "has bootstrap_expect {}, not {}",
            other.expect, me.expect
        ))
    } else if other.datacenter != me.datacenter {
        Some(format!(
            "is in the datacenter {:?}, not {:?}",
            other.datacenter, me.datacenter
        ))
    } else {
        None
    }
}

/// Why the servers that this one sees cannot be the founders.
fn flaw(me: &Candidate) -> Option<String> {
    let (seen, all) = (&me.seen, names(&me.seen));
    if seen.len() as u64 != me.expect {
        return Some(format!(
            "bootstrap_expect is {}, but this server and retry_join make {} ({all}); the two numbers must be equal",
            me.expect,
            seen.len()
        ));
    }
    for (at, one) in seen.iter().enumerate() {
        for other in &seen[..at] {
            let (a, b) = (&one.peer_url, &other.peer_url);
            if one.store == other.store {
                return Some(format!(
                    "{a} and {b} have copies of one data directory; empty one of them"
                ));
            } else if one.name == other.name {
                return Some(format!(
                    "{a} and {b} are both named {:?}; set node_name",
                    one.name
                ));
            } else if a == b || is_loopback(a) != is_loopback(b) {
                return Some(format!(
                    "{} at {a} and {} at {b} cannot reach each other at these addresses; set bind_addr or advertise_addr",
                    one.name, other.name
                ));
            }
        }
    }
    // A server that is not among them may have founded the cluster that this one agreed to. One whose address has another disk is gone.
    let is_accounted_for = |old: &&Founder| {
        let succeeds = |new: &Founder| new.store == old.store || new.peer_url == old.peer_url;
        seen.iter().any(succeeds)
    };
    let missing = me.agreed.iter().find(|old| !is_accounted_for(old))?;
    Some(format!(
        "this server has agreed to found a cluster with {} at {}; add that address to retry_join, or if that cluster never started, stop \
         this server and delete the file FORMING in the data directory",
        missing.name, missing.peer_url
    ))
}

fn names(servers: &[Founder]) -> String {
    let mut names: Vec<_> = servers.iter().map(|one| one.name.as_str()).collect();
    names.cold_sort();
    format!("[{}]", names.join(", "))
}
