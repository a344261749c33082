//! Finds clients that have vanished, so that their sessions end and release their locks.
//!
//! Keepalive probes watch an idle connection, but stop while data is unacknowledged. So by default such data gets as long as the probes
//! would take. Linux also applies that timeout to a client that is alive and does not read. So the default applies only while the
//! session holds locks that block others, or has sent little since.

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
    /// Since the session last held such locks. Counting them saves two system calls in each transaction.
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
        self.sent_bytes = if blocks_others {
            0
        } else {
            self.sent_bytes.saturating_add(bytes)
        };
        let suspends = self.sent_bytes > UNREAD_BYTES_MAX && self.is_default;
        if std::mem::replace(&mut self.is_suspended, suspends) != suspends {
            report(set_user_timeout(
                socket,
                (!suspends).then_some(self.timeout),
            ));
        }
    }
}
