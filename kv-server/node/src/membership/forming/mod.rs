//! Finds a cluster for a server before its node starts: by founding one with other new servers, as Consul's `bootstrap_expect` does, or by
//! joining one through the peer port of a member. A server that has left its cluster joins again in the same way.
//!
//! The binary calls [`Directory::open`], then [`Directory::form`] if the directory is new, and [`conclude`] after the node has stopped.
//! `decision` has the rules and the argument why they never give two clusters.

mod decision;
mod discovery;
pub mod former;
mod record;
mod rejoin;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use multiraft::tls::{ClientTls, Listener};
use multiraft::transport::PeerAccess;
use multiraft::transport::joining::{
    Candidate, Founder, JoinError, JoinRequest, Report, Responder, addresses_of, probe_as,
    request_join,
};
use raft_log::sort::ColdSort;
use raft_log::vfs::{RealFs, SharedVfs, VfsLock};
use tracing::{info, warn};

use crate::membership::leaving::Leaving;
use crate::startup::config::NodeConfig;
use crate::words::plain;
use decision::{Probe, Step};
use flotilla_local::error::NodeError;
use flotilla_local::files::identity::Identity;
use flotilla_local::files::vacancy;
use flotilla_local::membership::initial::{InitialCluster, InitialState};
use flotilla_local::membership::peers::known_members;
use flotilla_local::support::clock::now;
use record::Record;

/// The pause between two rounds of probes.
const PAUSE: Duration = Duration::from_millis(250);
/// A waiting server repeats its reason at this interval.
const REMIND_EVERY: Duration = Duration::from_secs(30);

/// The cluster that a server looks for. Without `Debug`, because it holds secrets.
#[derive(Clone, Default)]
pub struct Plan {
    /// The peer URLs to probe. They may include this server's own.
    pub peer_urls: Vec<String>,
    /// The number of founders; 0 to only join.
    pub expect: u64,
    /// The Consul datacenter that this server serves; empty for any.
    pub datacenter: String,
    /// The secrets of Consul tokens with which this server asks to join, in the order in which it tries them.
    pub tokens: Vec<String>,
    /// The secret that the servers prove to each other, and their networks.
    pub access: PeerAccess,
    /// A new directory waits even without `peer_urls`, instead of starting a cluster.
    pub never_founds: bool,
}

/// How the node gets its identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Formed {
    /// From the `initial` fields of its configuration, which now list the founders.
    Founder,
    /// From the member at this URL, which has added it: see [`NodeConfig::join`].
    Added(String),
}

/// A locked data directory. Drop it before the node starts.
pub struct Directory {
    vfs: SharedVfs,
    is_new: bool,
    record: Option<Record>,
    leave: Option<u64>,
    _lock: Box<dyn VfsLock>,
}

fn lock(vfs: &SharedVfs, dir: &Path) -> Result<Box<dyn VfsLock>, NodeError> {
    vfs.lock(&dir.join("LOCK"))
        .map_err(|error| NodeError::lock(dir, error))
}

impl Directory {
    /// Whether a start without a [`Plan`] needs this module: the server has begun to form, join or leave a cluster.
    #[must_use]
    pub fn is_in_transition(dir: &Path) -> bool {
        let vfs: SharedVfs = Arc::new(RealFs::default());
        // The node reports a directory that cannot be listed.
        let names = vfs.list(dir).unwrap_or_default();
        names
            .iter()
            .any(|name| name == vacancy::FORMING || name == crate::membership::leaving::FILE_NAME)
    }

    /// Locks the directory. If its member has left the cluster, moves the member's files aside.
    ///
    /// # Errors
    /// The directory is in use, belongs to another program, or cannot be read or written.
    pub fn open(
        config: &NodeConfig,
        access: &PeerAccess,
        should_stop: &mut dyn FnMut() -> bool,
    ) -> Result<Self, NodeError> {
        let (vfs, dir): (SharedVfs, _) = (Arc::new(RealFs::default()), &config.data_dir);
        vacancy::create(&vfs, dir)?;
        if Identity::read(vfs.as_ref(), dir)?.is_none() {
            vacancy::refuse_other_programs(&vfs, dir)?;
        }
        let lock = lock(&vfs, dir)?;
        let leave = rejoin::settle(&vfs, dir, config.peer_tls.as_ref(), access, should_stop)?;
        Ok(Self {
            is_new: Identity::read(vfs.as_ref(), dir)?.is_none(),
            record: Record::read(&vfs, dir)?,
            leave,
            vfs,
            _lock: lock,
        })
    }

    /// Whether the directory belongs to no member.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.is_new
    }

    /// Whether the directory must not start a cluster of its own, because it has known one or agreed to found one.
    #[must_use]
    pub fn is_bound(&self) -> bool {
        (self.record.as_ref())
            .is_some_and(|record| record.knows_cluster || !record.agreed.is_empty())
    }

    /// An earlier request to leave whose outcome is unknown, for [`conclude`].
    #[must_use]
    pub fn pending_leave(&self) -> Option<u64> {
        self.leave
    }

    /// Refuses a member that is alone if another cluster responds at the URLs of the plan, because clients would take it for a part of that
    /// cluster.
    ///
    /// # Errors
    /// [`NodeError::Initial`] in that case.
    pub fn check_no_other_cluster(
        &self,
        config: &NodeConfig,
        plan: &Plan,
    ) -> Result<(), NodeError> {
        let dir = &config.data_dir;
        let identity = Identity::read(self.vfs.as_ref(), dir)?;
        let Some(identity) =
            identity.filter(|_| known_members(&self.vfs, dir).is_ok_and(|all| all == 1))
        else {
            return Ok(());
        };
        for (url, report) in probe_all(
            "",
            &others(config, &plan.peer_urls),
            config.peer_tls.as_ref(),
            &plan.access,
        ) {
            if matches!(report, Ok(Report::Member(view)) if view.cluster != identity.cluster) {
                return Err(NodeError::Initial(format!(
                    "{} holds a standalone database, which cannot be merged with the cluster at {url}; remove retry_join to serve this data, \
                     or keep the directory and join with another one",
                    dir.display()
                )));
            }
        }
        Ok(())
    }

    /// Waits until this new server is a founder or was added to a cluster, and responds on `listeners` meanwhile. Returns `None` once
    /// `should_stop` returns true.
    ///
    /// # Errors
    /// The directory is not free or cannot be written, or the cluster denies this server's credentials.
    pub fn form(
        self,
        config: &mut NodeConfig,
        plan: &Plan,
        listeners: Vec<Listener>,
        should_stop: &mut dyn FnMut() -> bool,
    ) -> Result<Option<Formed>, NodeError> {
        let (vfs, dir) = (&self.vfs, &config.data_dir.clone());
        vacancy::check_free(vfs, dir)?;
        let mut record = self.record.clone().map_or_else(Record::new, Ok)?;
        record.write(vfs, dir)?;
        let mut me = candidate(config, plan, &record);
        let responder = Responder::start(listeners, &plan.access, me.clone());
        let responder = responder
            .map_err(|error| NodeError::io("cannot serve the peer port for", dir, error))?;
        let mut urls = [&plan.peer_urls[..], &record.former_peers].concat();
        if plan.expect == 0 {
            urls.extend(record.agreed.iter().map(|one| one.peer_url.clone()));
        }
        let urls = others(config, &urls);
        let mut reported = (String::new(), now());
        while !should_stop() {
            let own = config.peer_urls.first().filter(|_| plan.expect > 0);
            let own = own.map_or("", String::as_str);
            let probe =
                |urls: &[String]| probe_all(own, urls, config.peer_tls.as_ref(), &plan.access);
            let probes = discovery::round(&me, &urls, responder.callers(), &addresses_of, &probe);
            me.seen = decision::seen(&me, &probes);
            responder.set(me.clone());
            let step = decision::decide(&me, &probes);
            if advance(&mut me, &step) {
                (record.agreed, record.knows_cluster) = (me.agreed.clone(), me.knows_cluster);
                record.write(vfs, dir)?;
                responder.set(me.clone());
            }
            let reason = match step {
                Step::Agree => continue,
                Step::Wait(reason) => reason,
                Step::Found => {
                    become_founder(config, &record);
                    return Ok(Some(Formed::Founder));
                }
                Step::Join(members) => match join(config, plan, &members, should_stop)? {
                    Ok(url) => {
                        config.initial = InitialCluster::of_one(&config.name, &config.peer_urls);
                        return Ok(Some(Formed::Added(url)));
                    }
                    Err(reason) => reason,
                },
            };
            if reason != reported.0 || now() >= reported.1 + REMIND_EVERY {
                warn!(reason, "waiting to form or join a cluster");
                reported = (reason, now());
            }
            std::thread::park_timeout(PAUSE);
        }
        Ok(None)
    }
}

/// Applies a step to the durable part of a server's report, and returns whether that has changed.
fn advance(me: &mut Candidate, step: &Step) -> bool {
    match step {
        Step::Agree => me.agreed = me.seen.clone(),
        // The agreement stays: the founded cluster may respond later, at another address.
        Step::Join(_) if !me.knows_cluster => me.knows_cluster = true,
        _ => return false,
    }
    true
}

fn candidate(config: &NodeConfig, plan: &Plan, record: &Record) -> Candidate {
    Candidate {
        server: Some(Founder {
            store: record.store,
            name: flotilla_local::files::text::in_line(&config.name),
            peer_url: config.peer_urls.first().cloned().unwrap_or_default(),
        }),
        expect: plan.expect,
        datacenter: plan.datacenter.clone(),
        seen: Vec::new(),
        agreed: record.agreed.clone(),
        knows_cluster: record.knows_cluster,
    }
}

/// The URLs that are not this server's own, each once.
fn others(config: &NodeConfig, urls: &[String]) -> Vec<String> {
    let mut urls = urls.to_vec();
    urls.retain(|url| !config.peer_urls.contains(url));
    urls.cold_sort();
    urls.dedup();
    urls
}

/// Probes all URLs concurrently, so that a round takes no longer than one time-out.
fn probe_all(
    founder_url: &str,
    urls: &[String],
    tls: Option<&ClientTls>,
    access: &PeerAccess,
) -> Vec<Probe> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = urls
            .iter()
            .map(|url| {
                let thread = std::thread::Builder::new().name("flotilla-probe".to_owned());
                thread.spawn_scoped(scope, move || probe_as(founder_url, url, tls, access))
            })
            .collect();
        let reports = threads.into_iter().map(|thread| {
            let thread = thread.map_err(|error| format!("cannot start a thread: {error}"))?;
            let report = thread.join().map_err(|_| "the probe panicked".to_owned())?;
            report.map_err(|error| plain(error.rsplit("error: ").next().unwrap_or(&error)))
        });
        urls.iter().cloned().zip(reports).collect()
    })
}

fn become_founder(config: &mut NodeConfig, record: &Record) {
    // Ids do not depend on names, so this server may have been renamed since it agreed.
    let founders = record
        .agreed
        .iter()
        .map(|one| match one.store == record.store {
            true => (config.name.clone(), one.peer_url.clone()),
            false => (one.name.clone(), one.peer_url.clone()),
        });
    config.initial = InitialCluster::of(founders);
    config.initial_state = InitialState::New;
    config.initial_token = decision::token(&record.agreed);
    info!(founders = %config.initial, "founding a cluster");
}

/// Asks the members in turn to add this server. Returns the URL of the one that did, or the reason to retry.
fn join(
    config: &NodeConfig,
    plan: &Plan,
    members: &[String],
    should_stop: &mut dyn FnMut() -> bool,
) -> Result<Result<String, String>, NodeError> {
    let ask = |url: &str, token: &String| {
        let request = JoinRequest {
            name: config.name.clone(),
            peer_urls: config.peer_urls.clone(),
            datacenter: plan.datacenter.clone(),
            token: token.clone(),
        };
        request_join(url, config.peer_tls.as_ref(), &plan.access, request)
    };
    let mut reasons: Vec<(&String, String)> = Vec::new();
    for url in members.iter().take_while(|_| !should_stop()) {
        let mut tokens = plan.tokens.iter();
        let mut outcome = ask(url, tokens.next().unwrap_or(&String::new()));
        while let (Err(JoinError::Denied(_)), Some(token)) = (&outcome, tokens.next()) {
            outcome = ask(url, token);
        }
        match outcome {
            Ok(()) => {
                info!(url, "added this server to the cluster");
                return Ok(Ok(url.clone()));
            }
            Err(JoinError::Denied(reason)) => {
                return Err(NodeError::Initial(format!(
                    "the member at {url} does not let this server join: {reason}"
                )));
            }
            Err(JoinError::Later(reason)) if reasons.iter().any(|(_, known)| *known == reason) => {}
            Err(JoinError::Later(reason)) => reasons.push((url, reason)),
        }
    }
    let reasons = reasons
        .iter()
        .map(|(url, reason)| format!("{url} cannot add this server yet: {reason}"));
    Ok(Err(reasons.collect::<Vec<_>>().join("; ")))
}

/// How a member that was removed came to that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// It requested its removal in this run.
    Left,
    /// It requested its removal in an earlier run, and has only now learned the outcome.
    LeftEarlier,
}

/// Updates the file `LEAVING` after a node has stopped, cleanly or because it `is_removed`. `pending` is [`Directory::pending_leave`] of the
/// start. Returns a departure if the removal was the member's own request.
///
/// # Errors
/// The file cannot be read or written.
pub fn conclude(
    dir: &Path,
    pending: Option<u64>,
    is_removed: bool,
) -> Result<Option<Departure>, NodeError> {
    let vfs: SharedVfs = Arc::new(RealFs::default());
    if !Directory::is_in_transition(dir) {
        return Ok(None);
    }
    let _lock = lock(&vfs, dir)?;
    let Some(leaving) = Leaving::read(&vfs, dir)? else {
        return Ok(None);
    };
    let is_earlier = pending == Some(leaving.request);
    if is_removed {
        Leaving {
            is_removed,
            ..leaving
        }
        .write(&vfs, dir)?;
        return Ok(Some(if is_earlier {
            Departure::LeftEarlier
        } else {
            Departure::Left
        }));
    }
    if is_earlier {
        // The member has stayed for a whole run, so a later removal is an operator's.
        Leaving::remove(&vfs, dir)?;
    }
    Ok(None)
}
