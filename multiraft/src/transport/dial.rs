//! The stream to one member: dialled, kept, and dialled again.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use raft_log::NodeId;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::access::PeerAccess;
use super::expected::mark;
use super::hello::{REFUSED, REMOVED, Refusal};
use super::link::{Held, Outgoing, deliver};
use super::outbox::Peer;
use super::pb::peer_client::PeerClient;
use super::proof::{Prover, SECRET_NEEDED, lacks_secret};
use super::queue::{Link, Way};
use super::stats::{Begun, Strangeness};
use super::{
    CONNECTION_WINDOW_BYTES, FRAME_BYTES_MAX, KEEPALIVE, KEEPALIVE_TIMEOUT, STREAM_WINDOW_BYTES,
    Shared, hello_timeout, pb,
};
use crate::Fatal;
use crate::sockets::Resolver;
use crate::tls::{self, ClientTls};
use crate::urls::host_of;

const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// How long to wait before the next try: doubled each time, and never quite what the others wait.
struct Pauses {
    next: Duration,
    random: u64,
}

impl Pauses {
    fn new(seed: u64) -> Self {
        let next = PAUSE_MIN;
        // Xorshift stays at zero.
        let random = seed.max(1);
        Self { next, random }
    }

    fn reset(&mut self) {
        self.next = PAUSE_MIN;
    }

    /// Between a half of the pause and all of it.
    fn next(&mut self) -> Duration {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        let whole = self.next;
        self.next = (whole * 2).min(PAUSE_MAX);
        let share = u32::try_from(self.random % 512).expect("below 512");
        whole / 2 + whole * share / 1024
    }
}

/// Keeps a link to a member for as long as it is one. Returns a reason when this member is none any more.
pub(super) async fn keep(
    shared: Arc<Shared>,
    to: NodeId,
    peer: Arc<Peer>,
    seed: u64,
) -> Option<Fatal> {
    let mut pauses = Pauses::new(seed);
    let mut strange = Strangeness::default();
    let mut was_linked = false;
    let mut moved = peer.urls.subscribe();
    let mut urls = Vec::new().into_iter();
    loop {
        let url: String = match urls.next() {
            Some(url) => url,
            None => {
                urls = moved.borrow_and_update().clone().into_iter();
                urls.next()?
            }
        };
        let marked = mark(&url);
        let link = peer.next_link(Way::Call);
        let opened = tokio::select! {
            opened = open(&shared, &peer, to, &url, link) => opened,
            _ = moved.changed() => {
                urls = Vec::new().into_iter();
                continue;
            }
        };
        let ended = match opened {
            Ok(inbound) => {
                urls = Vec::new().into_iter();
                // A member whose URL changes keeps its link until its process at the old URL stops.
                tokio::select! {
                    ended = hold(&shared, &peer, (to, url.as_str()), inbound, link) => ended,
                    _ = moved.wait_for(Vec::is_empty) => return None,
                }
            }
            Err(refusal) => Ended::Refused(refusal),
        };
        // The process that had the mark may have exited since.
        let _marked = marked.or_else(|| mark(&url));
        match ended {
            Ended::Lost(reason) => {
                tracing::debug!(
                    to = shared.name(to),
                    url,
                    reason,
                    "the link to a member is down"
                );
                shared.routes.lock().disconnected(to);
                was_linked = true;
                pauses.reset();
                strange = Strangeness::default();
            }
            // The server reports a lost member once (`node::news`), so this is for debugging only.
            Ended::Refused(reason @ Refusal::Unreached(_)) if was_linked => {
                peer.counters.refused(Begun::Here, Some(reason.clone()));
                tracing::debug!(
                    to = shared.name(to),
                    url,
                    reason = reason.to_string(),
                    "cannot connect to a member"
                );
            }
            Ended::Refused(
                reason @ (Refusal::Unreached(_) | Refusal::ByPeer(_) | Refusal::Other(_)),
            ) => {
                if peer.counters.refused(Begun::Here, Some(reason.clone())) {
                    tracing::warn!(
                        to = shared.name(to),
                        url,
                        reason = reason.to_string(),
                        "cannot connect to a member"
                    );
                }
            }
            // A member that was just added may have heard of that before the one that it calls.
            Ended::Refused(reason @ Refusal::Unknown(_)) => {
                peer.counters.refused(Begun::Here, Some(reason.clone()));
                if strange.lasts(Instant::now()) {
                    tracing::warn!(
                        to = shared.name(to),
                        url,
                        reason = reason.to_string(),
                        "cannot connect to a member"
                    );
                } else {
                    tracing::debug!(
                        to = shared.name(to),
                        url,
                        reason = reason.to_string(),
                        "cannot connect to a member yet"
                    );
                }
            }
            Ended::Refused(Refusal::Removed) => {
                tracing::error!(
                    to = shared.name(to),
                    url,
                    "a peer reports that this member was removed"
                );
                return Some(Fatal::Removed);
            }
        }
        tokio::select! {
            () = sleep(pauses.next()) => {}
            () = peer.heard.notified() => {}
            _ = moved.changed() => urls = Vec::new().into_iter(),
        }
    }
}

/// Why there is no link.
enum Ended {
    /// It was up.
    Lost(String),
    /// It never was, or the other side says that this member was removed.
    Refused(Refusal),
}

/// One link, from the handshake to its end.
async fn hold(
    shared: &Shared,
    peer: &Peer,
    (to, url): (NodeId, &str),
    mut inbound: tonic::Streaming<pb::Frame>,
    link: Link,
) -> Ended {
    let _held = Held::new(shared, peer, link);
    peer.counters.refused(Begun::Here, None);
    tracing::info!(to = shared.name(to), url, "connected to a member");
    loop {
        match inbound.message().await {
            // The other member cannot open a stream to this one, so its messages come here.
            Ok(Some(frame)) => {
                if let Err(error) = deliver(shared, to, peer, frame) {
                    return Ended::Lost(error.to_string());
                }
            }
            Ok(None) => return Ended::Lost("it was closed".to_owned()),
            Err(status) => match refusal(&status) {
                Refusal::Removed => return Ended::Refused(Refusal::Removed),
                other => return Ended::Lost(other.to_string()),
            },
        }
    }
}

/// Connects and shakes hands.
async fn open(
    shared: &Shared,
    peer: &Arc<Peer>,
    to: NodeId,
    url: &str,
    link: Link,
) -> Result<tonic::Streaming<pb::Frame>, Refusal> {
    let shake = async {
        let client = connect(url, shared.tls.as_ref(), &shared.access).await;
        let mut client = client.map_err(Refusal::Unreached)?;
        let proof = Prover::member(shared).call(&mut client, to).await;
        let proof = proof.map_err(|status| distrusted(refusal(&status)))?;
        // A server that fails this gets the hello too, so that it can report the mistake. It gets nothing else.
        let trusted = shared.authenticate_callee(to, proof.as_ref());
        let refused = |status: Status| match trusted {
            Ok(()) => refusal(&status),
            Err(_) => distrusted(refusal(&status)),
        };
        let outgoing = Outgoing::new(shared, peer, link);
        let mut inbound = client.link(outgoing).await.map_err(refused)?.into_inner();
        let first = inbound.message().await.map_err(refused)?;
        trusted?;
        let hello = first.and_then(|frame| frame.hello);
        shared
            .me
            .judge_answer(to, hello, &shared.links, shared.gate.as_ref())?;
        Ok(inbound)
    };
    timeout(hello_timeout(url), shake)
        .await
        .unwrap_or_else(|_| Err(Refusal::Unreached("no response in time".to_owned())))
}

/// A server that is not authenticated must not make this member exit.
fn distrusted(refusal: Refusal) -> Refusal {
    let marked = format!("unauthenticated: {refusal}");
    match refusal {
        Refusal::Removed | Refusal::ByPeer(_) | Refusal::Other(_) => Refusal::Other(marked),
        Refusal::Unknown(_) => Refusal::Unknown(marked),
        Refusal::Unreached(_) => refusal,
    }
}

/// An authenticated connection of its own to the member `to`.
pub(super) async fn connect_member(
    shared: &Shared,
    to: NodeId,
    url: &str,
) -> Result<PeerClient<Channel>, String> {
    let mut client = connect(url, shared.tls.as_ref(), &shared.access).await?;
    let proof = Prover::member(shared).call(&mut client, to).await;
    let proof = proof.map_err(|status| describe(&status))?;
    shared.authenticate_callee(to, proof.as_ref())?;
    Ok(client)
}

/// A connection of a server that does not act as a member. Both ends have proved the shared secret, if there is one.
pub(super) async fn connect_anonymous(
    url: &str,
    tls: Option<&ClientTls>,
    access: &PeerAccess,
) -> Result<PeerClient<Channel>, String> {
    let mut client = connect(url, tls, access).await?;
    if access.secret.is_some() {
        let proof = Prover::anonymous(access).call(&mut client, NodeId(0)).await;
        if lacks_secret(access, proof.map_err(|status| describe(&status))?.as_ref()) {
            return Err(format!("{SECRET_NEEDED}, and upgrade them"));
        }
    }
    Ok(client)
}

/// Refuses a peer URL that has no address in the allowed networks.
pub(super) async fn check_networks(url: &str, access: &PeerAccess) -> Result<(), String> {
    static RESOLVER: Resolver = Resolver::system();
    let Some(host) = host_of(url).filter(|_| !access.networks.is_empty()) else {
        return Ok(());
    };
    let addresses = RESOLVER.resolve(host, 0).await;
    let addresses = addresses.map_err(|error| format!("cannot resolve {host}: {error}"))?;
    match addresses.iter().any(|one| access.allows(one.ip())) {
        true => Ok(()),
        false => Err(format!("{url} is outside serf_lan_allowed_cidrs")),
    }
}

/// A connection of its own to a peer URL.
pub(super) async fn connect(
    url: &str,
    tls: Option<&ClientTls>,
    access: &PeerAccess,
) -> Result<PeerClient<Channel>, String> {
    check_networks(url, access).await?;
    let channel = tls::connect_url(url, tls, |endpoint| {
        endpoint
            .connect_timeout(hello_timeout(url))
            .tcp_nodelay(true)
            .http2_keep_alive_interval(KEEPALIVE)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
    });
    let channel = channel.await;
    let channel = channel.map_err(|error| chain(&error))?;
    Ok(PeerClient::new(channel)
        .max_encoding_message_size(FRAME_BYTES_MAX)
        .max_decoding_message_size(FRAME_BYTES_MAX))
}

/// Why the other side does not want us, or what became of the connection.
fn refusal(status: &Status) -> Refusal {
    // The text as well: what stands between members, such as a proxy, has refusals of its own.
    if status.code() == Code::PermissionDenied && status.message() == REMOVED {
        return Refusal::Removed;
    }
    if status.code() == Code::NotFound {
        return Refusal::Unknown(describe(status));
    }
    // A status that the other member sent has no local source; one with a source is a failed connection.
    if status.source().is_some() {
        return Refusal::Unreached(describe(status));
    }
    match status.code() {
        Code::FailedPrecondition => Refusal::ByPeer(status.message().to_owned()),
        _ => Refusal::Other(describe(status)),
    }
}

/// What the other side said, or what became of the connection.
pub(super) fn describe(status: &Status) -> String {
    match status.code() {
        Code::FailedPrecondition | Code::NotFound => {
            format!("{REFUSED}: {}", status.message())
        }
        _ => match status.source() {
            Some(source) => chain(source),
            None => status.message().to_owned(),
        },
    }
}

/// An error with its sources: the outermost says only which layer failed.
fn chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        text.push_str(&format!(": {error}"));
        source = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::super::{HELLO_TIMEOUT, TLS_HELLO_TIMEOUT};
    use super::*;

    #[test]
    fn protected_links_of_either_kind_have_time_for_a_handshake() {
        for (url, patience) in [
            ("http://a:2380", HELLO_TIMEOUT),
            ("unix:///a", HELLO_TIMEOUT),
            ("https://a:2380", TLS_HELLO_TIMEOUT),
            ("unixs:///a", TLS_HELLO_TIMEOUT),
        ] {
            assert_eq!(hello_timeout(url), patience, "{url}");
        }
    }

    #[test]
    fn pauses_grow_to_their_bound_with_jitter_and_start_again_after_a_link() {
        let mut pauses = Pauses::new(7);
        let mut whole = PAUSE_MIN;
        let mut distinct = std::collections::BTreeSet::new();
        for _ in 0..20 {
            let pause = pauses.next();
            assert!(
                pause >= whole / 2 && pause <= whole,
                "{pause:?} of {whole:?}"
            );
            distinct.insert(pause);
            whole = (whole * 2).min(PAUSE_MAX);
        }
        assert!(distinct.len() > 15, "{distinct:?}");
        pauses.reset();
        assert!(pauses.next() <= PAUSE_MIN);
    }
}
