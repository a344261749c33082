//! A database whose keyspaces run in the Raft host of a node: the hand-over, and the driver after it.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use flotilla_keyspace::mvcc::{CommandOutput, KvStateMachine, set_forgets};
use flotilla_keyspace::reply;
use flotilla_machine::{HostError, Reply};
use flotilla_node::{Front, GroupReplica, KeyspaceKind, Node, WantedKeyspace};
use multiraft::Proposer;
use raft_log::NodeId;

use crate::driver::{Driven, Driver};
use crate::keyspaces::{DEFAULT, Keyspace, Keyspaces};
use crate::shared::{Backend, Shared};
use crate::wait::block_on;
use crate::{Db, Error, ErrorKind, Result};

/// How often a thread that waits for a new database looks whether there still is somebody to make it.
const LOOK: Duration = Duration::from_millis(50);
/// A minute of such looks.
const LOOKS_MAX: usize = 1_200;

struct Hosted {
    replica: GroupReplica,
    proposer: Proposer<KvStateMachine>,
    read_now: Box<dyn Fn() -> bool + Send + Sync>,
}

impl Driver for Hosted {
    fn commit(&self, payload: &Bytes) -> std::result::Result<CommandOutput, HostError> {
        (self.proposer).propose(self.replica.group, set_forgets(payload, false))
    }

    fn propose_here(&self, payload: Bytes, reply: Reply<CommandOutput>) {
        (self.replica.handle).propose_here(self.replica.group, payload, reply);
    }

    fn is_fresh(&self) -> bool {
        (self.read_now)()
    }

    fn leads(&self) -> Option<bool> {
        Some(self.replica.handle.leader(self.replica.group)?.1)
    }

    fn is_alone(&self) -> bool {
        let status = self.replica.handle.status(self.replica.group);
        status.is_some_and(|status| status.voters == [status.node] && status.learners.is_empty())
    }

    fn shrink_log(&self) -> std::result::Result<(), HostError> {
        let (sender, compacted) = reply::channel();
        (self.replica.handle).shrink_log(Box::new(move |done| sender.send(done)));
        block_on(compacted).unwrap_or(Err(HostError::Stopped))
    }
}

fn driven(front: &Front, proposer: Proposer<KvStateMachine>) -> Driven {
    let replica = front.replica.clone();
    let read_now = replica.handle.read_now_of(replica.group);
    let driver = Box::new(Hosted {
        replica: replica.clone(),
        proposer,
        read_now,
    });
    Driven::new(
        driver,
        Arc::new(replica),
        NodeId(front.member),
        front.view.as_ref().clone(),
    )
}

impl Keyspace {
    pub(crate) fn hosted(front: &Front, proposer: Proposer<KvStateMachine>) -> Self {
        Self::new(
            &front.keyspace,
            driven(front, proposer),
            (front.cluster, front.member),
        )
    }
}

/// A keyspace that the node has started.
pub(crate) fn front_of(node: &Node, name: &str) -> Front {
    let named =
        (name != DEFAULT).then(|| node.front_of(name).expect("an open keyspace has its group"));
    named.unwrap_or_else(|| node.front())
}

impl Shared {
    /// Runs `work` with the node. The first call on a lone database moves its keyspaces into one.
    pub(crate) fn with_node<T>(&self, work: impl FnOnce(&mut Node) -> Result<T>) -> Result<T> {
        self.with_backend(|backend| {
            if let Backend::Local(local, _) = backend {
                let failing = self.failing.clone();
                let node = Node::take_over(local, Box::new(move |cause| failing.report(cause)))?;
                self.host.get_or_init(|| node.handle.clone());
                for (name, keyspace) in &self.keyspaces().lock().open {
                    (keyspace.route.second)
                        .get_or_init(|| driven(&front_of(&node, name), node.proposer()));
                }
                *backend = Backend::Node(Box::new(node));
            }
            match backend {
                Backend::Node(node) => work(node),
                Backend::Local(..) => unreachable!("the node has taken over"),
            }
        })
    }
}

impl Db {
    /// The node, once it holds all its keyspaces.
    pub(crate) fn with_ranges(&self) -> Result<Arc<Shared>> {
        let shared = Arc::clone(self.shared());
        // The thread that keeps keyspaces also begins ranges.
        shared.with_node(|node| shared.keyspaces().keep(node))?;
        Ok(shared)
    }
}

pub(crate) fn wanted(name: &str) -> WantedKeyspace {
    WantedKeyspace {
        name: name.to_owned(),
        client_urls: Vec::new(),
    }
}

impl Keyspaces {
    #[cfg(feature = "serve")]
    pub(crate) fn name_of(&self, keyspace: &Keyspace) -> String {
        let known = self.lock();
        let found = known.open.iter().find(|(_, open)| open.id == keyspace.id);
        found.expect("keyspaces stay open").0.clone()
    }

    /// Asks the node to open a keyspace, and to create it if necessary.
    pub(crate) fn want(&self, node: &mut Node, name: &str) -> Result<()> {
        self.keep(node)?;
        node.want_keyspace(KeyspaceKind::Etcd, wanted(name));
        Ok(())
    }

    /// Lets the node hold all databases of the cluster, which a member of several has to, and open those that are asked for.
    pub(crate) fn keep(&self, node: &mut Node) -> Result<()> {
        let mut known = self.lock();
        if known.is_kept {
            return Ok(());
        }
        let (opened, failed, proposer) = (self.clone(), self.clone(), node.proposer());
        let serve = move |name: &str, front| {
            opened.add(name, Keyspace::hosted(&front, proposer.clone()));
            Ok(())
        };
        let fail = move |error: &str| {
            failed.lock().failure = Some(error.to_owned());
            failed.0.1.notify_all();
        };
        known.is_kept = true;
        let named = known.open.keys().filter(|name| *name != DEFAULT);
        let kept = node.keep_keyspaces(
            named.map(|name| wanted(name)).collect(),
            Box::new(serve),
            Box::new(fail),
        );
        Ok(kept.inspect_err(|error| known.failure = Some(error.to_string()))?)
    }

    /// Waits for one that was asked for. `check` says whether there still is somebody to make it.
    pub(crate) fn wait(&self, name: &str, check: impl Fn() -> Result<()>) -> Result<Arc<Keyspace>> {
        let mut known = self.lock();
        for _ in 0..LOOKS_MAX {
            if let Some(keyspace) = known.open.get(name) {
                return Ok(Arc::clone(keyspace));
            }
            if let Some(failure) = &known.failure {
                return Err(Error::new(ErrorKind::Failed, failure));
            }
            check()?;
            let waited = self.0.1.wait_timeout(known, LOOK);
            known = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        let text = format!("the database {name} is not ready yet; try again");
        Err(Error::new(ErrorKind::Busy, text))
    }
}

/// Waits for the election of a node without peers.
pub(crate) fn wait_until_serving(node: Node) -> Result<Backend> {
    if node.wait_until_serving()? {
        return Ok(Backend::Node(Box::new(node)));
    }
    let shortage = (node.log.shortage()).filter(|cause| cause.kind() == raft_log::ErrorKind::Full);
    Err(shortage.map_or_else(
        || {
            Error::new(
                ErrorKind::NoLeader,
                format!("{} has no leader", node.data_dir().display()),
            )
        },
        |cause| crate::start::lacks_space(&cause, node.data_dir()),
    ))
}
