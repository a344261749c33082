//! Requests that only the leader of a group can answer.

use bytes::Bytes;
use raft_log::GroupId;

/// Answers calls at the leader.
pub trait Calls: Send + Sync + 'static {
    /// Does what `payload` says, if this member leads, and gives `reply` the answer, now or later; none when it does
    /// not lead. Called by the host's thread: it must not block. The same call may come twice.
    fn call(&self, group: GroupId, payload: Bytes, reply: CallReply);
}

/// Takes the answer of a call, once.
pub type CallReply = Box<dyn FnOnce(Option<Bytes>) + Send>;

/// Refuses every call.
impl Calls for () {
    fn call(&self, _: GroupId, _: Bytes, reply: CallReply) {
        reply(None);
    }
}
