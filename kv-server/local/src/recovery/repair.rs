//! A member of a cluster whose log lost what it may have acknowledged: it begins the log anew, guarded, and its peers give
//! back what is missing. A member alone refuses instead, as nobody could.
//!
//! What is known here decides only whether there is anybody; `raft_log::log::renewal` keeps what may be kept, and refuses
//! where term and vote are not known; the core does not vote with such a log before it has caught up.

use std::sync::Arc;

use flotilla_machine::Applied;
use flotilla_machine::Membership;
use flotilla_machine::group::OpenError;
use flotilla_machine::repair::{covered, newest_membership};
use raft_log::log::renewal::{Renewal, open_or_renew, renew};
use raft_log::log::salvage::Covered;
use raft_log::snapshot::Catalog;
use raft_log::vfs::SharedVfs;
use raft_log::{Base, GroupId, Log, LogOptions, Record, RecoveryReport, SnapshotRef, WriteBatch};
use tracing::{debug, error, info, warn};

use crate::config::{Config, DATA_GROUP};
use crate::error::NodeError;
use crate::files::directory::Disks;
use crate::files::engine::survey_at_start;
use crate::files::identity::Identity;
use crate::membership::bootstrap::GroupBootstrap;
use crate::membership::peers::PeerBook;
use flotilla_keyspace::FIRST_RANGE;
use flotilla_keyspace::mvcc::Survey;
use flotilla_proto::command::KeyspaceKind;

/// Opens the log, or the one that takes its place.
pub(crate) fn open_log(
    disks: &Disks,
    (config, options): (&Config, &LogOptions),
    identity: &Identity,
    peers: &PeerBook,
) -> Result<Log, NodeError> {
    let vfs = &disks.vfs;
    if peers.ids().len() < 2 {
        return open(vfs, (config, options), identity);
    }
    let survey = || survey_at_start(disks, &config.data_dir);
    let repair = Repair {
        vfs,
        config,
        identity,
        peers,
        survey: &survey,
    };
    let opened = open_or_renew(vfs, options, &repair.has_snapshot(), &|group, base| {
        repair.state_of(group, base)
    })?;
    if let Some((cause, renewal)) = opened.anew {
        report(&cause, &renewal);
    }
    tell(config, identity, &opened.report);
    Ok(opened.log)
}

/// Sees to it that the log reaches what the engine has applied durably of each group, and gives back the one to go on with.
pub(crate) fn reach(
    vfs: &SharedVfs,
    (config, options): (&Config, &LogOptions),
    identity: &Identity,
    peers: &PeerBook,
    log: Log,
    survey: &Survey,
) -> Result<Log, NodeError> {
    let repair = Repair {
        vfs,
        config,
        identity,
        peers,
        survey: &|| Ok(survey.clone()),
    };
    let mut lost = None;
    for group in log.groups() {
        let (Some(info), applied) = (log.group(group), survey.applied(group)) else {
            continue;
        };
        if applied.index <= info.last_index {
            continue;
        }
        let cause = OpenError::LogEndsBelowApplied {
            group,
            last: info.last_index,
            applied: applied.index,
        };
        let beginning = repair.beginning(group)?;
        let first = beginning.map_or_else(|| peers.first(), |beginning| beginning.first);
        if !is_alone(&newest_membership(&info.base, &applied, &first), identity) {
            lost = Some(cause);
            continue;
        }
        if !config.accept_suspect_tail {
            return Err(cause.into());
        }
        warn!(%cause, "accepting the loss as --accept-suspect-tail requests: the log restarts after the last applied entry");
        restart(&log, group, info.base, &applied, &first)?;
    }
    let Some(cause) = lost else {
        return Ok(log);
    };
    log.close()?;
    drop(log);
    let renewal = renew(vfs, options, &repair.has_snapshot(), &|group, base| {
        repair.state_of(group, base)
    })?;
    report(&cause, &renewal);
    open(vfs, (config, options), identity)
}

fn open(
    vfs: &SharedVfs,
    (config, options): (&Config, &LogOptions),
    identity: &Identity,
) -> Result<Log, NodeError> {
    let (log, recovery) = Log::open(Arc::clone(vfs), options.clone())?;
    tell(config, identity, &recovery);
    Ok(log)
}

fn tell(config: &Config, identity: &Identity, recovery: &RecoveryReport) {
    if identity.boot == 0 && recovery.batches == 0 {
        info!("new data directory {}", config.data_dir.display());
    } else {
        info!("log read: {recovery}");
    }
    debug!(?recovery, "log opened");
}

/// The facts about this member that a new log needs.
struct Repair<'a> {
    vfs: &'a SharedVfs,
    config: &'a Config,
    identity: &'a Identity,
    peers: &'a PeerBook,
    /// The content of the engine, or why that cannot be told.
    survey: &'a dyn Fn() -> Result<Survey, String>,
}

impl Repair<'_> {
    fn has_snapshot(&self) -> impl Fn(GroupId, &SnapshotRef) -> bool + use<> {
        let dir = self.config.data_dir.join("snap");
        let catalog = Catalog::new(Arc::clone(self.vfs), dir, Some(self.identity.store));
        move |group, snapshot| catalog.verify(group, snapshot).is_ok()
    }

    /// Where the log begins at the latest, if this member has peers that can repair it.
    fn state_of(&self, group: GroupId, base: &Base) -> Result<Option<Covered>, String> {
        let survey = (self.survey)()?;
        let beginning = self.beginning(group).map_err(|error| error.to_string())?;
        let applied = survey.applied(group);
        let Some(GroupBootstrap { first, .. }) =
            beginning.filter(|beginning| beginning.creation == base.creation)
        else {
            // A range that has left keeps its vote slot until the next start. It comes back guarded, and the map sends it away again.
            let has_left = group >= FIRST_RANGE;
            return Ok(has_left.then(|| covered(base, &applied, &self.peers.first())));
        };
        if is_alone(&newest_membership(base, &applied, &first), self.identity) {
            return Err("this member is the only voter, so no peer can repair it".to_owned());
        }
        Ok(Some(covered(base, &applied, &first)))
    }

    /// With what a group began.
    fn beginning(&self, group: GroupId) -> Result<Option<GroupBootstrap>, NodeError> {
        if group != DATA_GROUP {
            return Ok(self.peers.find_beginning(group)?);
        }
        Ok(Some(GroupBootstrap {
            creation: self.peers.creation().unwrap_or(self.identity.cluster),
            first: self.peers.first(),
            kind: KeyspaceKind::Etcd,
        }))
    }
}

/// Loudly: somebody should look after the disk.
fn report(cause: &dyn std::error::Error, renewal: &Renewal) {
    error!(
        %cause,
        moved_to = %renewal.evidence.display(),
        "the log lost entries that may have been acknowledged and was rebuilt; this member does not vote until its peers have sent the \
         missing entries"
    );
    for damage in &renewal.report.damage {
        warn!(%damage, "damage found in the log that was moved aside");
    }
    for told in &renewal.report.groups {
        let reason = told
            .reason
            .as_deref()
            .unwrap_or("nothing is known to be lost");
        warn!(
            group = %told.group, base = %told.base, last = %told.last, known = %told.known, reason,
            "entries kept from the damaged log"
        );
    }
}

/// Lets the log of a member alone begin where its state ends, with nothing in it.
pub(crate) fn restart(
    log: &Log,
    group: GroupId,
    base: Base,
    applied: &Applied,
    first: &Membership,
) -> Result<(), NodeError> {
    let state = covered(&base, applied, first);
    let mut batch = WriteBatch::new();
    batch.push(
        group,
        Record::Compact(Base {
            index: state.index,
            term: state.term,
            creation: base.creation,
            membership: state.membership.unwrap_or(base.membership),
        }),
    );
    Ok(log.write(batch)?)
}

fn is_alone(membership: &Membership, identity: &Identity) -> bool {
    membership.is_sole_voter(identity.member)
}
