//! Finds the founders that `retry_join` does not list one by one: the other addresses of a DNS name, the servers that the listed ones
//! reach, and the servers that list this one.
//!
//! A server looks further only while its list gives too few founders. This module chooses whom to probe, and `decision` is safe for any
//! choice.

use std::net::SocketAddr;

use multiraft::transport::joining::{Candidate, Founder, Report};

use super::decision::{Probe, candidates, cluster_of, seen};

/// The indirectly known servers that one round probes.
const HINTS_MAX: usize = 64;

/// One round of probes, starting from the `listed` URLs. `callers` have probed this server.
pub(super) fn round(
    me: &Candidate,
    listed: &[String],
    callers: Vec<String>,
    resolve: &dyn Fn(&str) -> Option<Vec<SocketAddr>>,
    probe: &dyn Fn(&[String]) -> Vec<Probe>,
) -> Vec<Probe> {
    let is_enough = |probes: &[Probe]| {
        let has_member = probes
            .iter()
            .any(|(_, report)| matches!(report, Ok(Report::Member(_))));
        has_member || (me.expect > 0 && seen(me, probes).len() as u64 >= me.expect)
    };
    let mut probes = probe(listed);
    if is_enough(&probes) {
        return probes;
    }
    for url in listed {
        let addresses = resolve(url).filter(|all| all.len() > 1).unwrap_or_default();
        let scheme = url.split_once("://").map_or("", |(scheme, _)| scheme);
        for is_ipv4 in [true, false] {
            let family = addresses.iter().filter(|one| one.is_ipv4() == is_ipv4);
            let urls: Vec<_> = family.map(|one| format!("{scheme}://{one}")).collect();
            let found = probe(&urls);
            // Servers often listen in one family only. Within it each address counts as listed, so it must respond.
            if found.iter().any(|(_, report)| report.is_ok()) {
                probes.retain(|(other, report)| other != url || report.is_ok());
                probes.extend(found);
            }
        }
    }
    if is_enough(&probes) || me.expect == 0 {
        return probes;
    }
    let mut found = probe(&hints(me, &probes, callers));
    let indirect = hints(me, &[&probes[..], &found].concat(), Vec::new());
    found.extend(probe(&indirect));
    let agreed = agreement(me, &[&probes[..], &found].concat());
    for (url, report) in found {
        let counts = match &report {
            // Only a listed address may lead to a cluster that this server has not agreed to found.
            Ok(Report::Member(view)) => {
                !me.agreed.is_empty() && view.cluster == cluster_of(&me.agreed)
            }
            Ok(Report::Candidate(other)) => {
                let is_wanted = agreed.is_empty() || is_in(&agreed, other);
                let fits = is_wanted && other.expect == me.expect && !is_enough(&probes);
                other.datacenter == me.datacenter && (fits || other.knows_cluster)
            }
            Err(_) => false,
        };
        if counts {
            probes.push((url, report));
        }
    }
    probes
}

fn is_in(founders: &[Founder], server: &Candidate) -> bool {
    let is_same =
        |one: &Founder, other: &Founder| one.store == other.store || one.peer_url == other.peer_url;
    (server.server.iter()).any(|server| founders.iter().any(|one| is_same(one, server)))
}

/// The founders that this server has agreed to, or else a list with this server that another has agreed to and none of it contradicts.
/// A server cannot withdraw its agreement, so choosing other founders after a lost probe could block all of them.
fn agreement(me: &Candidate, probes: &[Probe]) -> Vec<Founder> {
    if !me.agreed.is_empty() {
        return me.agreed.clone();
    }
    let bound = || {
        candidates(probes)
            .map(|(_, other)| other)
            .filter(|other| !other.agreed.is_empty())
    };
    let is_possible = |list: &&Vec<Founder>| {
        is_in(list, me) && bound().all(|other| other.agreed == **list || !is_in(list, other))
    };
    bound()
        .map(|other| &other.agreed)
        .find(is_possible)
        .cloned()
        .unwrap_or_default()
}

/// The URLs of servers that this round has not probed yet, in the order in which they become founders.
fn hints(me: &Candidate, probes: &[Probe], callers: Vec<String>) -> Vec<String> {
    let reached = seen(me, probes);
    let of_others = candidates(probes).flat_map(|(_, other)| &other.seen);
    let known = me.agreed.iter().chain(of_others);
    let mut urls = Vec::new();
    for url in known.map(|one| one.peer_url.clone()).chain(callers) {
        let is_probed = reached.iter().any(|one| one.peer_url == url)
            || probes.iter().any(|(other, _)| *other == url);
        if !is_probed && !urls.contains(&url) && urls.len() < HINTS_MAX {
            urls.push(url);
        }
    }
    urls
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::collections::BTreeSet;

    use multiraft::transport::ClusterView;
    use raft_log::vfs::sim::Rng;

    use super::super::advance;
    use super::super::decision::{Step, decide};
    use super::*;

    /// In a list, the DNS name of all hosts.
    const NAME: usize = 99;

    fn url(host: usize) -> String {
        format!("http://10.0.0.{host}:1")
    }

    /// Runs hosts that expect three founders and each list one address, at first with lost probes. Returns their cluster ids.
    fn clusters(lists: &[usize], seed: u64) -> BTreeSet<Option<u64>> {
        let (random, hosts) = (RefCell::new(Rng::new(seed)), lists.len());
        let below = |bound: usize| (random.borrow_mut().next_u64() % bound as u64) as usize;
        let new = |at: usize| {
            Report::Candidate(Candidate {
                server: Some(Founder {
                    store: random.borrow_mut().next_u64(),
                    name: at.to_string(),
                    peer_url: url(at),
                }),
                expect: 3,
                ..Candidate::default()
            })
        };
        let mut reports: Vec<_> = (0..hosts).map(new).collect();
        let callers = RefCell::new(vec![Vec::new(); hosts]);
        let resolve = |name: &str| {
            let all =
                (0..hosts).flat_map(|at| [format!("10.0.0.{at}:1"), format!("[fd00::{at}]:1")]);
            (name == url(NAME)).then(|| all.map(|one| one.parse().unwrap()).collect())
        };
        for turn in 0..200 {
            let at = below(hosts);
            let Report::Candidate(mut me) = reports[at].clone() else {
                continue;
            };
            let ask = |target: &String| {
                let host = (0..hosts).find(|host| url(*host) == *target);
                let host = host.or_else(|| (*target == url(NAME)).then(|| below(hosts)));
                let host = host.filter(|_| turn > 50 || below(4) > 0);
                let report = host.map(|host| {
                    callers.borrow_mut()[host].push(url(at));
                    reports[host].clone()
                });
                (target.clone(), report.ok_or_else(String::new))
            };
            let mine = callers.borrow()[at].clone();
            let probes = round(&me, &[url(lists[at])], mine, &resolve, &|urls| {
                urls.iter().map(ask).collect()
            });
            me.seen = seen(&me, &probes);
            let step = decide(&me, &probes);
            advance(&mut me, &step);
            reports[at] = match step {
                Step::Found => Report::Member(ClusterView {
                    cluster: cluster_of(&me.agreed),
                    ..ClusterView::default()
                }),
                Step::Join(urls) => {
                    let mut found = probes.into_iter().filter(|(url, _)| *url == urls[0]);
                    found.next().unwrap().1.unwrap()
                }
                _ => Report::Candidate(me),
            };
        }
        let id = |report: &Report| match report {
            Report::Member(view) => Some(view.cluster),
            Report::Candidate(_) => None,
        };
        reports.iter().map(id).collect()
    }

    #[test]
    fn servers_that_each_list_one_address_form_one_cluster() {
        for lists in [&[NAME; 3][..], &[0; 3], &[0, 0, 1], &[1, 2, 0], &[0; 6]] {
            for seed in 0..200 {
                let ids = clusters(lists, seed);
                assert!(
                    ids.len() == 1 && !ids.contains(&None),
                    "{lists:?}, seed {seed}: {ids:?}"
                );
            }
        }
    }

    #[test]
    fn name_of_twice_the_expected_servers_never_gives_two_clusters() {
        for seed in 0..20 {
            assert_eq!(clusters(&[NAME; 6], seed).len(), 1, "seed {seed}");
        }
    }
}
