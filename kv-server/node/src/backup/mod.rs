//! A member's side of `flotilla backup`: it cuts all keyspaces at one instant, streams their bases and tails, and fills restored ones.
//!
//! `backup.proto` documents the requests. A call blocks its thread, and checks no permissions. Members keep no state about an archive
//! except for pins and log holds, which expire.

mod base;
mod cut;
mod restore;
mod tail;

use std::fmt;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use multiraft::ranged::{Refusal, Timestamp};
use multiraft::store_members::is_store;
use multiraft::{HostError, HostHandle, Reply};
use raft_log::GroupId;

use crate::health::backups::{DEFAULT, label, ranged_label};
use crate::keyspaces::keyspace::NodeContext;
use crate::keyspaces::reconciler::Hosted;
use crate::{Node, Ranges};
use flotilla_keyspace::mvcc::{KvStateMachine, Store};
use flotilla_keyspace::ranged::RangedError;
use flotilla_local::config::DATA_GROUP;
use flotilla_local::membership::peers::PeerBook;
use flotilla_local::support::testing::{Bug, is_on};
use flotilla_machine::wait::block_within;
use flotilla_proto::backup::record::Is;
use flotilla_proto::backup::request::Op;
use flotilla_proto::backup::{Keyspace, Kind, Position, Record, Report};

/// The wait for one response of the host. A call without a leader ends sooner, with its own error.
const HOST_WAIT: Duration = Duration::from_secs(10);

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallError {
    /// A retry may succeed, perhaps at another member.
    Unavailable(String),
    /// This member's data is damaged. Another member may succeed.
    Damaged(String),
    /// A retry would fail too.
    Refused(String),
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Unavailable(text) | Self::Damaged(text) | Self::Refused(text)) = self;
        f.write_str(text)
    }
}

impl From<RangedError> for CallError {
    fn from(error: RangedError) -> Self {
        match error {
            RangedError::Refused(range, Refusal::NoLeader | Refusal::Unknown) => Self::Unavailable(
                format!("range {} has no leader, or did not respond", range.0),
            ),
            RangedError::Refused(_, Refusal::Conflict(_))
            | RangedError::NotReady(_)
            | RangedError::Damaged(_)
            | RangedError::Corrupt => Self::Unavailable(error.to_string()),
            RangedError::Refused(_, Refusal::Full(_)) => {
                Self::Refused("the disk or the quota of the cluster is full".to_owned())
            }
            error => Self::Refused(error.to_string()),
        }
    }
}

type Result<T> = std::result::Result<T, CallError>;

/// Takes the records of a response. An error ends the call.
pub type Sink<'a> = &'a mut dyn FnMut(Record) -> Result<()>;

/// Serves the calls. Cheap to clone.
#[derive(Clone)]
pub struct Backups {
    cluster: u64,
    store: u64,
    context: Arc<NodeContext>,
    handle: HostHandle<KvStateMachine>,
    /// The default keyspace.
    registry: Arc<Store>,
    peers: Arc<PeerBook>,
    hosted: Hosted,
    ranges: Ranges,
}

impl Node {
    /// This member's side of backups.
    #[must_use]
    pub fn backups(&self) -> Backups {
        Backups {
            cluster: self.identity.cluster,
            store: self.identity.store.0,
            context: Arc::clone(&self.context),
            handle: self.handle.clone(),
            registry: Arc::clone(&self.keyspace.local.store),
            peers: Arc::clone(&self.peers),
            hosted: self.running.hosted.clone(),
            ranges: self.ranges().clone(),
        }
    }
}

fn record(stream: u64, is: Is) -> Record {
    let is = Some(is);
    Record { stream, is }
}

fn done(index: u64) -> Record {
    let position = Position {
        index,
        ..Position::default()
    };
    record(0, Is::Done(position))
}

/// Sends a request to the host. The returned function waits for the response.
fn ask<T: Send + 'static>(
    send: impl FnOnce(Reply<T>),
) -> impl FnOnce() -> std::result::Result<T, HostError> {
    let (sender, receiver) = mpsc::channel();
    // The caller may have given up.
    send(Box::new(move |response| drop(sender.send(response))));
    move || (receiver.recv_timeout(HOST_WAIT)).unwrap_or(Err(HostError::Timeout))
}

fn sleep(time: Duration) {
    block_within(std::future::pending::<()>(), time);
}

fn unavailable(keyspace: &Keyspace, error: impl fmt::Display) -> CallError {
    CallError::Unavailable(format!("the keyspace {:?}: {error}", keyspace.name))
}

impl Backups {
    /// Whether the default keyspace may not be the only one.
    #[must_use]
    pub fn has_other_keyspaces(&self) -> bool {
        // The range directory counts, because this member may not know all ranged keyspaces yet.
        !self.registry.keyspaces().is_empty()
    }

    /// Whether a SQL database exists.
    ///
    /// # Errors
    /// The range directory has no leader.
    pub async fn has_databases(&self) -> std::result::Result<bool, RangedError> {
        self.ranges.has_databases().await
    }

    /// Executes a request.
    ///
    /// # Errors
    /// Those of the cluster and of the sink.
    pub fn call(&self, op: Op, sink: Sink<'_>) -> Result<()> {
        if is_store(self.context.member) {
            let text = "this member is a store, and holds no etcd or Consul data; name a voter in --endpoints";
            return Err(CallError::Unavailable(text.to_owned()));
        }
        self.execute(op, sink)?;
        if is_on(Bug::ArchiveBeforeSync) {
            return Ok(());
        }
        // The client stores a moment after its calls. It must hold no write that a power loss can still undo here.
        self.context
            .log
            .sync()
            .map_err(|error| CallError::Unavailable(error.to_string()))
    }

    fn execute(&self, op: Op, sink: Sink<'_>) -> Result<()> {
        match op {
            Op::Cut(_) => sink(record(0, Is::Cut(self.cut()?))),
            Op::Describe(_) => sink(record(0, Is::Cut(self.describe()?))),
            Op::Tail(request) => self.tail(&request, sink),
            Op::Base(keyspace) => self.base(&keyspace, sink),
            Op::Release(writer) => {
                self.ranges.pin(writer, Timestamp::ZERO);
                Ok(())
            }
            Op::Report(report) => {
                self.report(&report);
                Ok(())
            }
            Op::Create(settings) => sink(done(self.create(settings)?)),
            Op::Fill(fill) => sink(done(self.fill(fill)?)),
            Op::Open(keyspace) => self.open(&keyspace),
            Op::Upload(upload) => self.upload(upload),
            Op::Finish(_) => self.finish(),
        }
    }

    fn report(&self, report: &Report) {
        let registered = self.registry.keyspaces();
        for keyspace in &report.keyspaces {
            let label = match keyspace.kind() {
                Kind::Ranged if keyspace.database.is_empty() => Some(ranged_label(&keyspace.name)),
                Kind::Ranged => Some(ranged_label(&format!("sql:{}", keyspace.database))),
                _ if keyspace.id == DATA_GROUP.0 => Some(DEFAULT.to_owned()),
                _ => registered.get(&keyspace.name).and_then(label),
            };
            match label {
                Some(label) if report.is_quiet => {
                    drop(self.context.events.backups().complete(&label))
                }
                Some(label) => self.context.events.backup_read(&label),
                None => {}
            }
        }
    }

    /// The state of an etcd or Consul keyspace, unless it is known to be wrong.
    fn state_of(&self, keyspace: &Keyspace) -> Result<Arc<Store>> {
        let store = match GroupId(keyspace.id) {
            DATA_GROUP => Some(Arc::clone(&self.registry)),
            group => self.hosted.get(group).map(|hosted| hosted.local.store),
        };
        match store.ok_or_else(|| unavailable(keyspace, "this member has not started it yet"))? {
            store if store.is_corrupt(self.context.member.0) => {
                Err(unavailable(keyspace, RangedError::Corrupt))
            }
            store => Ok(store),
        }
    }

    /// Waits until this member has applied all that a keyspace has acknowledged.
    fn catch_up(&self, keyspace: &Keyspace) -> Result<()> {
        let barrier = ask(|done| self.handle.read_barrier(GroupId(keyspace.id), done));
        barrier().map_err(|error| unavailable(keyspace, error))
    }
}
