//! Batches the heartbeats of client agents, so that thousands of agents cost the leader a few read barriers per second.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use flotilla_keyspace::{Cluster, LocalKeyspace};
use multiraft::urls::host_of;
use raft_log::NodeId;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use crate::answer::Failure;

/// The shortest time between two batches.
const BATCH_PAUSE: Duration = Duration::from_millis(100);
/// How long a heartbeat waits for the leader. It is shorter than the agent's timeout, so the agent learns that this member is reachable.
pub(crate) const HEARTBEAT_WAIT: Duration = Duration::from_millis(1_500);

/// The result of a batch.
pub(crate) struct Renewed {
    /// The nodes whose expiry is in flight.
    pub(crate) refused: Vec<String>,
    /// The URLs of all servers.
    pub(crate) servers: Vec<String>,
}

type Done = Option<Result<Arc<Renewed>, Failure>>;

/// The heartbeats of one datacenter at this member.
#[derive(Default)]
pub(crate) struct Heartbeats(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    nodes: BTreeSet<String>,
    /// The result of the batch that `nodes` will be sent in.
    open: Option<watch::Receiver<Done>>,
    /// When the last batch was sent.
    sent: Option<Instant>,
}

/// No call leaves the state half changed.
fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Heartbeats {
    /// Reports a heartbeat to the leader. Afterwards this member has applied everything that was committed before the call.
    ///
    /// # Errors
    /// 500 without a leader.
    pub(crate) async fn renew(
        &self,
        keyspace: &LocalKeyspace,
        cluster: &Arc<dyn Cluster>,
        node: &str,
    ) -> Result<Arc<Renewed>, Failure> {
        let mut done = {
            let mut state = lock(&self.0);
            state.nodes.insert(node.to_owned());
            let due = state.sent.map(|sent| sent + BATCH_PAUSE);
            let open = state.open.get_or_insert_with(|| {
                let (sender, done) = watch::channel(None);
                let (state, cluster) = (Arc::clone(&self.0), Arc::clone(cluster));
                let keyspace = keyspace.clone();
                tokio::spawn(async move {
                    sender.send_replace(Some(send(&state, due, &keyspace, &*cluster).await));
                });
                done
            });
            open.clone()
        };
        let done = done.wait_for(Option::is_some).await.ok();
        let done = done.and_then(|done| done.clone());
        done.unwrap_or_else(|| Err(Failure::internal("the member is stopping")))
    }
}

async fn send(
    state: &Mutex<State>,
    due: Option<Instant>,
    keyspace: &LocalKeyspace,
    cluster: &dyn Cluster,
) -> Result<Arc<Renewed>, Failure> {
    if let Some(due) = due {
        sleep_until(due).await;
    }
    let nodes = {
        let mut state = lock(state);
        (state.open, state.sent) = (None, Some(Instant::now()));
        std::mem::take(&mut state.nodes)
    };
    let renewed = timeout(HEARTBEAT_WAIT, keyspace.renew_agents(Vec::from_iter(nodes))).await;
    let refused = renewed.map_err(|_| Failure::no_leader())??;
    let servers = servers(keyspace, cluster);
    Ok(Arc::new(Renewed { refused, servers }))
}

/// A server that listens on all addresses is listed with the host of its peer URL.
fn servers(keyspace: &LocalKeyspace, cluster: &dyn Cluster) -> Vec<String> {
    let mut all = Vec::new();
    for member in cluster.members() {
        let peer = member.peer_ur_ls.iter().find_map(|url| host_of(url));
        let peer = peer.map(|host| match host.contains(':') {
            true => format!("//[{host}]:"),
            false => format!("//{host}:"),
        });
        let urls = keyspace.client_urls(NodeId(member.id)).into_iter();
        all.extend(
            urls.filter(|url| url.starts_with("http"))
                .map(|url| match &peer {
                    Some(peer) => url.replace("//0.0.0.0:", peer).replace("//[::]:", peer),
                    None => url,
                }),
        );
    }
    all
}
