//! Finds clients that have vanished, so that their sessions end and release their locks.
//!
//! Keepalive probes watch an idle connection, but stop while data is unacknowledged. So by default such data gets as long as the probes
//! would take. Linux also applies that timeout to a client that is alive and does not read. So a long response suspends the default,
//! until a later request finds the session with locks that block others.

use std::time::Duration;

use multiraft_net::sockets::{set_keepalive, set_user_timeout};
use tokio::net::TcpStream;

/// Any client's kernel buffers this much.
const UNREAD_BYTES_MAX: usize = 16 << 10;

#[derive(Default)]
pub(crate) struct Keepalive {
    timeout: Duration,
    is_default: bool,
    is_suspended: bool,
    /// A request has arrived since the last write. One that was read ahead does not count: its client may not be reading yet.
    pub(crate) has_request: bool,
    /// Since the last request with such locks. Counting them saves two system calls in each transaction.
    sent_bytes: usize,
}

fn report(result: std::io::Result<()>) {
    if let Err(error) = result {
        tracing::warn!(%error, "cannot apply the TCP settings of an SQL session");
    }
}

impl Keepalive {
    pub(crate) fn configure(
        &mut self,
        socket: &TcpStream,
        [idle, interval, count, timeout_ms]: [u32; 4],
    ) {
        let [idle, interval] = [idle, interval].map(|seconds| Duration::from_secs(seconds.into()));
        (self.is_default, self.is_suspended) = (timeout_ms == 0, false);
        self.timeout = if self.is_default {
            idle + interval * count
        } else {
            Duration::from_millis(timeout_ms.into())
        };
        report(
            set_keepalive(socket, idle, interval, count)
                .and_then(|()| set_user_timeout(socket, Some(self.timeout))),
        );
    }

    /// Comes before each write of the bytes that are still to be sent.
    pub(crate) fn before_write(&mut self, socket: &TcpStream, bytes: usize, blocks_others: bool) {
        if std::mem::take(&mut self.has_request) && blocks_others {
            self.sent_bytes = 0;
        }
        self.sent_bytes = self.sent_bytes.saturating_add(bytes);
        let suspends = self.sent_bytes > UNREAD_BYTES_MAX && self.is_default;
        if std::mem::replace(&mut self.is_suspended, suspends) != suspends {
            report(set_user_timeout(
                socket,
                (!suspends).then_some(self.timeout),
            ));
        }
    }
}
