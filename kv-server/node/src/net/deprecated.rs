//! A trait impl for programs written against release `eb54525`. The node itself uses `MemberGate`, which also checks protocol versions.

use multiraft::transport::StoreGate;
use raft_log::{NodeId, StoreId};

use crate::membership::peers::PeerBook;

impl StoreGate for PeerBook {
    #[inline]
    fn admit(
        &self,
        member: NodeId,
        store: StoreId,
        incarnation: Option<u64>,
    ) -> Result<(), String> {
        // The inherent method takes precedence, so this does not recurse.
        PeerBook::admit(self, member, store, incarnation)
    }
}
