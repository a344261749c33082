//! The stream to one member: dialled, kept, and dialled again.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use raft_log::NodeId;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::hello::{REMOVED, Refusal};
use super::link::{Held, Outgoing, deliver};
use super::outbox::Peer;
use super::pb::peer_client::PeerClient;
use super::queue::{Link, Way};
use super::stats::{Begun, Strangeness};
use super::{
    CONNECTION_WINDOW_BYTES, FRAME_BYTES_MAX, KEEPALIVE, KEEPALIVE_TIMEOUT, STREAM_WINDOW_BYTES,
    Shared, hello_timeout, pb,
};
use crate::REMOVED_ADVICE;
use crate::tls::{self, ClientTls};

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
) -> Option<String> {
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
            Ended::Refused(Refusal::Unreached(reason)) if was_linked => {
                peer.counters.refused(Begun::Here, Some(reason.clone()));
                tracing::debug!(
                    to = shared.name(to),
                    url,
                    reason,
                    "cannot connect to a member"
                );
            }
            Ended::Refused(Refusal::Unreached(reason) | Refusal::Other(reason)) => {
                if peer.counters.refused(Begun::Here, Some(reason.clone())) {
                    tracing::warn!(
                        to = shared.name(to),
                        url,
                        reason,
                        "cannot connect to a member"
                    );
                }
            }
            // A member that was just added may have heard of that before the one that it calls.
            Ended::Refused(Refusal::Unknown(reason)) => {
                peer.counters.refused(Begun::Here, Some(reason.clone()));
                if strange.lasts(Instant::now()) {
                    tracing::warn!(
                        to = shared.name(to),
                        url,
                        reason,
                        "cannot connect to a member"
                    );
                } else {
                    tracing::debug!(
                        to = shared.name(to),
                        url,
                        reason,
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
                return Some(REMOVED_ADVICE.to_owned());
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
        let client = connect(url, shared.tls.as_ref()).await;
        let mut client = client.map_err(Refusal::Unreached)?;
        let outgoing = Outgoing::new(shared, peer, link);
        let response = client.link(outgoing).await;
        let response = response.map_err(|status| refusal(&status))?;
        let mut inbound = response.into_inner();
        let first = inbound.message().await;
        let first = first.map_err(|status| refusal(&status))?;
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

/// A connection of its own to one of a member's URLs.
pub(super) async fn connect(
    url: &str,
    tls: Option<&ClientTls>,
) -> Result<PeerClient<Channel>, String> {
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
    Refusal::Other(describe(status))
}

/// What the other side said, or what became of the connection.
pub(super) fn describe(status: &Status) -> String {
    match status.code() {
        Code::FailedPrecondition | Code::NotFound => {
            format!("it refused this member: {}", status.message())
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
