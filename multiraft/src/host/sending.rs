//! Hands the messages of the groups to the outbox.

use raft_log::{EntryKind, NodeId};
use raft_node::StateMachine;
use raft_node::core::{Body, Message};

use super::HostCore;
use crate::shards::is_shard;
use crate::store_members::is_store;

impl<S: StateMachine> HostCore<S> {
    #[inline]
    pub(super) fn send(&mut self) {
        for n in 0..self.slots.awake_len() {
            let slot = self.slots.awake(n);
            let id = slot.group.id();
            let mut for_stores = Vec::new();
            for (to, message) in slot.group.take_messages() {
                match is_store(to) && !is_shard(id) {
                    true => for_stores.push((to, message)),
                    false => self.outbox.send(id, to, message),
                }
            }
            if !for_stores.is_empty() {
                self.send_to_stores(n, for_stores);
            }
        }
    }

    /// Sends messages without the data that stores do not hold.
    #[cold]
    fn send_to_stores(&mut self, n: usize, messages: Vec<(NodeId, Message)>) {
        let group = &self.slots.awake(n).group;
        for (to, mut message) in messages {
            if let (Body::Append { entries, .. }, Some(keeper)) = (&mut message.body, &self.keeper)
            {
                for entry in entries
                    .iter_mut()
                    .filter(|entry| entry.kind == EntryKind::Normal)
                {
                    (keeper.entry_for_stores)(group.machine(), &mut entry.payload);
                }
            }
            self.outbox.send(group.id(), to, message);
        }
    }
}
