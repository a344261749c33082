//! Reports of health on the links between members, and what the links show by themselves.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use multiraft::HostHandle;
use multiraft::forward::ForwardMessage;
use multiraft::liveness::Beat;
use multiraft::transport::{Inbound, Links, TransportWatcher};
use raft_log::{GroupId, NodeId};
use raft_node::core::Message;

use super::news::cause;
use crate::health::{BadLink, Heard, Other, Reach};
use flotilla_keyspace::mvcc::KvStateMachine;

/// Takes reports aside; all else is the host's. Those that watch the links have it for as long as they like, so it holds no part of the node.
pub(super) struct Receiver {
    pub(super) handle: HostHandle<KvStateMachine>,
    pub(super) heard: Arc<Heard>,
}

impl Inbound for Receiver {
    fn deliver(&self, group: GroupId, from: NodeId, message: Message) {
        self.handle.deliver(group, from, message);
    }

    fn forward(&self, group: GroupId, from: NodeId, message: ForwardMessage) {
        self.handle.deliver_forward(group, from, message);
    }

    fn beat(&self, from: NodeId, beat: Beat) {
        self.handle.deliver_beat(from, beat);
    }

    fn report(&self, from: NodeId, report: Bytes) {
        self.heard.take(from, &report);
    }
}

/// The links as the monitor uses them.
pub(super) struct Reached {
    pub(super) links: Links,
    pub(super) watcher: TransportWatcher,
}

impl Reach for Reached {
    fn others(&self) -> BTreeMap<NodeId, Other> {
        let mut others: BTreeMap<_, _> = (self.watcher.status().into_iter())
            .map(|link| {
                let other = Other {
                    linked: link.linked,
                    trouble: link.refusal.as_ref().map(cause),
                    ..Other::default()
                };
                (link.id, other)
            })
            .collect();
        for figures in self.watcher.figures() {
            let Some(other) = others.get_mut(&figures.id) else {
                continue;
            };
            other.trips = (figures.trips, figures.slow_trips);
            other.round_trip = figures.newest_trip;
            other.snapshots_taken = figures.snapshots_taken;
            other.snapshots_failed = figures.snapshots_failed;
        }
        others
    }

    fn bad_links(&self) -> Vec<BadLink> {
        let links = self.watcher.bad_links().into_iter();
        links.map(|link| (link.ends, link.is_down)).collect()
    }

    fn tell(&self, report: Vec<u8>) {
        self.links.report(&report.into());
    }
}
