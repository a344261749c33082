//! The client agent's heartbeat. It keeps the node alive, and chooses the server that receives all requests.
//!
//! Requests go only to a server that has responded to a heartbeat. A heartbeat names the agent's cluster, so a server of another one
//! refuses it. The agent changes clusters only through a configured address, when no server of its own responds.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use flotilla_http::Content;
use http::uri::PathAndQuery;
use http::{Method, StatusCode};
use multiraft::transport::PeerAccess;
use multiraft::urls::{host_of, is_loopback};
use raft_log::sort::ColdSort;
use serde::{Deserialize, Serialize};
use tokio::select;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::{error, info, warn};

use super::Client;
use super::link::{Link, Tls, shuffle};
use super::proxy::{buffer, collect};
use super::registry::{in_background, to_json};
use crate::answer::Failure;
use crate::live::lock;
use crate::protocol::{self, Heartbeat, Renewal};

const INTERVAL: Duration = Duration::from_secs(2);
/// For one server, including the connection.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after a round in which no server had a leader.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The shortest pause, however many requests fail.
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// Requests that need a leader fail from this long after the last answered heartbeat was sent. The leader waits two seconds longer, so
/// the holder of a lock learns of the outage before its session ends.
pub(super) const CONTACT_TTL: Duration = Duration::from_secs(8);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The name of the record of [`Learned`].
pub(super) const LEARNED: &str = "servers";

/// The facts about the cluster that outlast a restart.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Learned {
    /// The configured servers. If the operator changes them, the rest may be about another cluster.
    configured: Vec<String>,
    servers: Vec<String>,
    /// The id of their cluster; empty until a server has reported it.
    cluster: String,
    /// As in [`Renewal`]; none before the first one.
    pub(super) default_policy: Option<String>,
}

/// Where requests go. It seldom changes, so blocking queries can wait for a change.
#[derive(Clone, Default)]
pub(super) struct Route {
    pub(super) link: Option<Arc<Link>>,
    /// A heartbeat that was sent within [`CONTACT_TTL`] has been answered.
    pub(super) is_live: bool,
}

/// The outcome of the heartbeats so far.
#[derive(Clone, Default)]
pub(super) struct Beats {
    /// Counts the finished rounds. A round tries each server until one answers.
    pub(super) rounds: u64,
    /// When the last answered heartbeat was sent.
    sent: Option<Instant>,
    /// The last answer: the index of the node, or why the servers refuse the agent.
    pub(super) answer: Option<Result<u64, Failure>>,
    /// Why the last round had no answer; empty if it had one.
    pub(super) problem: String,
}

/// The servers, and the agent's contact with them.
pub(super) struct Servers {
    tls: Option<Tls>,
    access: PeerAccess,
    pub(super) learned: Mutex<Learned>,
    pub(super) route: watch::Sender<Route>,
    pub(super) beats: watch::Sender<Beats>,
    /// Starts the next round at once.
    pub(super) wake: Arc<Notify>,
    /// Held during a heartbeat, so that none registers the node again after the agent has left.
    beating: tokio::sync::Mutex<()>,
    pub(super) is_stopping: AtomicBool,
}

impl Servers {
    pub(super) fn new(
        mut configured: Vec<String>,
        stored: Option<Learned>,
        tls: Option<Tls>,
        access: PeerAccess,
    ) -> Self {
        configured.cold_sort();
        let stored = stored.filter(|stored| stored.configured == configured);
        Self {
            tls,
            access,
            learned: Mutex::new(stored.unwrap_or(Learned {
                configured,
                ..Learned::default()
            })),
            route: watch::Sender::default(),
            beats: watch::Sender::default(),
            wake: Arc::default(),
            beating: tokio::sync::Mutex::default(),
            is_stopping: AtomicBool::new(false),
        }
    }

    /// The current server, and then the others in random order, each with the cluster that it must belong to.
    fn candidates(&self) -> VecDeque<(String, String)> {
        let learned = lock(&self.learned).clone();
        let mut urls = [&learned.configured[..], &learned.servers].concat();
        urls.cold_sort();
        urls.dedup();
        shuffle(&mut urls);
        // Without a cluster id, nothing vouches for a learned address.
        if learned.cluster.is_empty() {
            urls.cold_sort_by_key(|url| !learned.configured.contains(url));
        }
        if let Some(link) = &self.route.borrow().link {
            urls.retain(|url| *url != link.url);
            urls.insert(0, link.url.clone());
        }
        urls.into_iter()
            .map(|url| (url, learned.cluster.clone()))
            .collect()
    }

    async fn link_to(&self, url: &str) -> Result<Arc<Link>, String> {
        let current = self.route.borrow().link.clone();
        match current.filter(|link| link.url == url && !link.is_closed()) {
            Some(link) => Ok(link),
            None => Link::open(url, self.tls.as_ref(), &self.access, Arc::clone(&self.wake))
                .await
                .map(Arc::new),
        }
    }

    fn set_link(&self, link: Option<&Arc<Link>>) {
        self.route.send_if_modified(|route| {
            let is_new = route.link.as_ref().map(Arc::as_ptr) != link.map(Arc::as_ptr);
            if let Some(link) = link.filter(|_| is_new) {
                info!(server = link.url, "connected to a server");
            }
            route.link = link.cloned();
            is_new
        });
    }

    fn set_live(&self, is_live: bool) {
        let is_live = is_live && !self.is_stopping.load(Ordering::Relaxed);
        (self.route)
            .send_if_modified(|route| std::mem::replace(&mut route.is_live, is_live) != is_live);
    }

    /// Ends the contact when no heartbeat is answered in time.
    pub(super) async fn expire(&self) {
        let mut beats = self.beats.subscribe();
        loop {
            let sent = beats.borrow_and_update().sent;
            let deadline = sent
                .map(|sent| sent + CONTACT_TTL)
                .filter(|at| *at > Instant::now());
            self.set_live(deadline.is_some());
            select! {
                _ = beats.changed() => {}
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {}
            }
        }
    }

    /// Starts a round, and waits until one has finished or the route has changed.
    pub(super) async fn verify(&self) {
        let (mut beats, mut route) = (self.beats.subscribe(), self.route.subscribe());
        self.wake.notify_one();
        select! {
            _ = beats.changed() => {}
            _ = route.changed() => {}
            () = sleep(CONTACT_TTL) => {}
        }
    }

    /// The error for a request that no server can take.
    pub(super) fn unavailable(&self) -> Failure {
        let problem = &self.beats.borrow().problem;
        match (self.is_stopping.load(Ordering::Relaxed), problem.as_str()) {
            (true, _) => Failure::internal("flotilla: the agent is stopping"),
            (_, "") => Failure::internal(
                "No cluster leader: no server has answered the agent's heartbeat in time",
            ),
            // Clients look for these words to decide on a retry.
            (_, problem) => Failure::internal(format!(
                "No cluster leader: the agent has no usable server: {problem}"
            )),
        }
    }

    /// Fails if the servers refuse this agent its node.
    pub(super) fn check_admitted(&self) -> Result<(), Failure> {
        match &self.beats.borrow().answer {
            Some(Err(refusal)) => Err(Failure::internal(refusal.text.clone())),
            _ => Ok(()),
        }
    }
}

impl Client {
    /// Sends heartbeats until the agent stops.
    pub(super) async fn beat(&self) {
        let mut renewed = None;
        while !self.servers.is_stopping.load(Ordering::Relaxed) {
            let begun = Instant::now();
            let next = match self.round(&mut renewed).await {
                true => begun + INTERVAL,
                false => Instant::now() + RETRY_PAUSE,
            };
            sleep(PAUSE_MIN).await;
            select! {
                () = sleep_until(next) => {}
                () = self.servers.wake.notified() => {}
            }
        }
    }

    /// Tries the servers until one answers, and returns whether one did. `renewed` has the body and the index of the last renewal.
    async fn round(&self, renewed: &mut Option<(Bytes, u64)>) -> bool {
        let (servers, agent) = (&self.servers, self.agent());
        let body = Bytes::from(to_json(&Heartbeat {
            address: agent.address,
            tagged_addresses: agent.tagged_addresses,
            meta: agent.meta,
        }));
        let mut target = match renewed.take() {
            Some((former, index)) if former == body => {
                format!("{}?unchanged={index}", protocol::ALIVE)
            }
            _ => protocol::ALIVE.to_owned(),
        };
        let (mut problems, mut has_link) = (Vec::new(), false);
        let mut candidates = servers.candidates();
        let knows_cluster = !lock(&servers.learned).cluster.is_empty();
        while let Some((url, cluster)) = candidates.pop_front() {
            // An election in its own cluster must not drive the agent to another one.
            if knows_cluster && cluster.is_empty() && has_link {
                break;
            }
            let _beating = servers.beating.lock().await;
            if servers.is_stopping.load(Ordering::Relaxed) {
                return false;
            }
            let sent = Instant::now();
            let problem = match self
                .attempt(&url, &cluster, &Method::PUT, &target, body.clone())
                .await
            {
                // It has no leader, but can serve stale reads.
                Ok((link, Err(failure))) if failure.status.is_server_error() => {
                    if !std::mem::replace(&mut has_link, true) {
                        servers.set_link(Some(&link));
                    }
                    failure.to_string()
                }
                Ok((link, answer)) => {
                    servers.set_link(Some(&link));
                    let renewal = answer.and_then(|body| crate::json::read::<Renewal>(&body));
                    *renewed = renewal.as_ref().ok().map(|renewal| (body, renewal.index));
                    self.answered(&url, sent, renewal);
                    return true;
                }
                Err(problem) => {
                    if problem.ends_with(protocol::OTHER_CLUSTER)
                        && !cluster.is_empty()
                        && lock(&servers.learned).configured.contains(&url)
                    {
                        candidates.push_back((url.clone(), String::new()));
                    }
                    if !has_link {
                        servers.set_link(None);
                    }
                    problem
                }
            };
            problems.push(format!("{url}: {problem}"));
            // The cluster may have been rebuilt, with an equal index by chance.
            self.needs_repair.store(true, Ordering::Relaxed);
            protocol::ALIVE.clone_into(&mut target);
        }
        problems.cold_sort();
        let problem = problems.join("; ");
        servers.beats.send_modify(|beats| {
            if beats.problem != problem {
                warn!(
                    reason = problem,
                    "no server answers the heartbeat; retrying. Servers must serve the HTTP API at an address that this host can reach (client_addr)"
                );
            }
            (beats.rounds, beats.problem) = (beats.rounds + 1, problem);
        });
        false
    }

    /// Calls [`protocol::ALIVE`] at one server. The outer error means that the server is of no use.
    async fn attempt(
        &self,
        url: &str,
        cluster: &str,
        method: &Method,
        target: &str,
        body: Bytes,
    ) -> Result<(Arc<Link>, Result<Bytes, Failure>), String> {
        let attempt = async {
            let link = self.servers.link_to(url).await?;
            let target = PathAndQuery::try_from(target).map_err(|error| error.to_string())?;
            let token = self.tokens.agent();
            let headers = self
                .headers_for(cluster, &token)
                .map_err(|failure| failure.to_string())?;
            let response = link
                .send((method, &target, &headers), Content::Whole(body, None))
                .await;
            let response = response.map_err(|broken| broken.text)?;
            if !response.headers().contains_key(protocol::AGENT) {
                return Err(format!(
                    "it responds with {}, so it is not a server of a version that supports client agents",
                    response.status()
                ));
            }
            let response = buffer(response).await.map_err(|broken| broken.text)?;
            match collect(response).await {
                Err(failure) if failure.status == StatusCode::MISDIRECTED_REQUEST => {
                    Err(failure.to_string())
                }
                answer => Ok((link, answer)),
            }
        };
        let late = |_| {
            Err(format!(
                "no response within {} s",
                ATTEMPT_TIMEOUT.as_secs()
            ))
        };
        timeout(ATTEMPT_TIMEOUT, attempt).await.unwrap_or_else(late)
    }

    fn answered(&self, url: &str, sent: Instant, renewal: Result<Renewal, Failure>) {
        let answer = renewal.map(|renewal| {
            let index = renewal.index;
            self.learn(url, renewal);
            index
        });
        self.servers.set_live(true);
        self.servers.beats.send_modify(|beats| {
            match (&answer, &beats.answer) {
                (Ok(_), Some(Ok(_))) if beats.problem.is_empty() => {}
                (Ok(_), _) => info!(
                    node = self.agent.node,
                    "the servers have registered this node as alive"
                ),
                (Err(refusal), Some(Err(former))) if refusal == former => {}
                (Err(refusal), _) => {
                    error!(reason = %refusal, "the servers refuse to register this node; retrying")
                }
            }
            *beats = Beats {
                rounds: beats.rounds + 1,
                sent: Some(sent),
                answer: Some(answer),
                problem: String::new(),
            };
        });
    }

    fn learn(&self, url: &str, renewal: Renewal) {
        // The agent never changes from TLS to plain HTTP, and a server's loopback address is that of another host.
        let scheme = |url: &str| url.starts_with("https://");
        let is_usable = |other: &String| {
            host_of(other).is_some()
                && scheme(other) == scheme(url)
                && (is_loopback(url) || !is_loopback(other))
        };
        let mut learned = lock(&self.servers.learned);
        let cluster = renewal.cluster;
        if !learned.cluster.is_empty() && learned.cluster != cluster {
            warn!(
                server = url,
                former = learned.cluster,
                cluster,
                "joined another cluster through retry_join, because no server of the former one responds"
            );
        }
        let next = Learned {
            cluster,
            configured: learned.configured.clone(),
            servers: renewal.servers.into_iter().filter(is_usable).collect(),
            default_policy: Some(renewal.default_policy),
        };
        if *learned == next {
            return;
        }
        if self.agent.acl.is_some() && next.default_policy.as_deref() == Some("") {
            warn!(
                "acl.enabled is set, but the servers run without ACLs, so no request needs a token"
            );
        }
        *learned = next;
        let (journal, json) = (Arc::clone(&self.registry.journal), to_json(&*learned));
        // A slow disk must not delay heartbeats. After a failure, the next start has the configured servers.
        tokio::spawn(async move {
            in_background(&journal, move |journal| journal.put(LEARNED, &json)).await
        });
    }

    /// Fails the requests that need a leader, and stops the heartbeat. With `leaves` it then removes the node.
    ///
    /// # Errors
    /// 500 if the node stays in the catalog.
    pub(super) async fn disconnect(&self, leaves: bool) -> Result<(), Failure> {
        let servers = &self.servers;
        let has_stopped = servers.is_stopping.swap(true, Ordering::Relaxed);
        servers.set_live(false);
        let _beating = servers.beating.lock().await;
        if has_stopped || !leaves || !matches!(servers.beats.borrow().answer, Some(Ok(_))) {
            return Ok(());
        }
        let mut problem = "no response in time".to_owned();
        let leave = async {
            for (url, cluster) in servers.candidates() {
                match self
                    .attempt(
                        &url,
                        &cluster,
                        &Method::DELETE,
                        protocol::ALIVE,
                        Bytes::new(),
                    )
                    .await
                {
                    Ok((_, Ok(_))) => return true,
                    Ok((_, Err(failure))) => problem = format!("{url}: {failure}"),
                    Err(error) => problem = format!("{url}: {error}"),
                }
            }
            false
        };
        if timeout(LEAVE_TIMEOUT, leave).await == Ok(true) {
            info!(node = self.agent.node, "left the datacenter");
            return Ok(());
        }
        let text = format!(
            "the agent stops, but cannot remove its node, which will be marked as failed: {problem}"
        );
        warn!("{text}");
        Err(Failure::internal(format!("flotilla: {text}")))
    }
}
