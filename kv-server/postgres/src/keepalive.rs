//! Finds clients that have vanished, so that their sessions end and release their locks.
//!
//! Keepalive probes watch an idle connection, but stop while data is unacknowledged. So by default such data gets as long as the probes
//! would take. Linux also applies that timeout to a client that is alive and does not read. So a long response suspends the default,
//! until a later request finds the session with locks that block others. Meanwhile the session asks the kernel whether its client still
//! responds.

use std::pin::Pin;
use std::sync::Once;
use std::task::{Context, Waker};
use std::time::Duration;

use multiraft_net::sockets::{set_keepalive, set_user_timeout};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};

use crate::tcp_info::TcpInfo;

/// Any client's kernel buffers this much.
const UNREAD_BYTES_MAX: usize = 16 << 10;
/// The pause between two questions to the kernel.
const CHECK_EVERY: Duration = Duration::from_secs(5);
/// The probes of a closed window come up to two minutes apart, so silence alone proves nothing.
const UNANSWERED_MIN: u8 = 3;

pub(crate) struct Keepalive {
    timeout: Duration,
    is_default: bool,
    is_suspended: bool,
    /// A request has arrived since the last write. One that was read ahead does not count: its client may not be reading yet.
    pub(crate) has_request: bool,
    /// Since the last request with such locks. Counting them saves two system calls in each transaction.
    sent_bytes: usize,
    /// The timeout is suspended, and the kernel may hold unacknowledged data.
    is_checked: bool,
    next_check: Pin<Box<Sleep>>,
    /// The kernel's count soon after the last acknowledgement. One that takes no new data does not reset it.
    unanswered_before: u8,
}

fn report(result: std::io::Result<()>) {
    if let Err(error) = result {
        tracing::warn!(%error, "cannot apply the TCP settings of an SQL session");
    }
}

/// None for a Unix socket, or a closed one.
fn ask_kernel(socket: &TcpStream) -> Option<TcpInfo> {
    static WARNED: Once = Once::new();
    let info = TcpInfo::of(socket.local_addr().ok()?, socket.peer_addr().ok()?);
    if let Err(error) = &info {
        WARNED.call_once(|| {
            tracing::warn!(%error, "cannot check whether an SQL client still responds during a long result; sessions can set tcp_user_timeout instead");
        });
    }
    info.ok()
}

impl Keepalive {
    pub(crate) fn new() -> Self {
        Self {
            timeout: Duration::ZERO,
            is_default: false,
            is_suspended: false,
            has_request: false,
            sent_bytes: 0,
            is_checked: false,
            next_check: Box::pin(sleep(CHECK_EVERY)),
            unanswered_before: 0,
        }
    }

    pub(crate) fn configure(
        &mut self,
        socket: &TcpStream,
        [idle, interval, count, timeout_ms]: [u32; 4],
    ) {
        let [idle, interval] = [idle, interval].map(|seconds| Duration::from_secs(seconds.into()));
        (self.is_default, self.is_suspended, self.is_checked) = (timeout_ms == 0, false, false);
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
        self.is_checked = suspends && cfg!(target_os = "linux");
    }

    /// Whether the client has vanished during a long response. `waker` is woken when the next check is due.
    pub(crate) fn has_vanished(&mut self, socket: &TcpStream, waker: &Waker) -> bool {
        let task = &mut Context::from_waker(waker);
        while self.is_checked && self.next_check.as_mut().poll(task).is_ready() {
            let info = ask_kernel(socket);
            if let Some(info) = info {
                if info.since_last_ack <= CHECK_EVERY + self.next_check.deadline().elapsed() {
                    self.unanswered_before = info.unanswered;
                }
                let unanswered = info.unanswered.saturating_sub(self.unanswered_before);
                if unanswered >= UNANSWERED_MIN && info.since_last_ack >= self.timeout {
                    return true;
                }
            }
            self.is_checked = info.is_some_and(|info| info.queued > 0);
            self.next_check.as_mut().reset(Instant::now() + CHECK_EVERY);
        }
        false
    }
}
