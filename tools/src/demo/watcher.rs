//! Looks at one member from inside, twenty times a second, and tells what is new.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use flotilla_etcd::api::Cluster as _;
use flotilla_node::{DATA_GROUP, Keyspace, Node, NodeView};
use multiraft::tap::{Lead, Tap};
use multiraft::{GroupStatus, HostHandle, TICK_MS};
use raft_log::{Entry, GroupId, Index, Log, NodeId};

use super::member::Teller;
use super::protocol::{Cell, Status, Told};
use crate::words::entry_text;

const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Entries at the end of the log that are told.
const TAIL: u64 = 16;
const TAIL_BYTES: usize = 1 << 20;

/// See the module.
pub(super) struct Watcher {
    me: String,
    handle: HostHandle<flotilla_keyspace::mvcc::KvStateMachine>,
    log: Log,
    view: NodeView,
    keyspace: Keyspace,
    /// Why the other members refuse this one, which has lost its disk.
    refusal: Arc<OnceLock<String>>,
    tap: Tap,
    teller: Teller,
    sync_us: Arc<AtomicU64>,
    names: BTreeMap<NodeId, String>,
}

impl Watcher {
    pub(super) fn new(
        node: &Node,
        me: &str,
        tap: Tap,
        teller: Teller,
        sync_us: Arc<AtomicU64>,
        refusal: Arc<OnceLock<String>>,
    ) -> Self {
        Self {
            me: me.to_owned(),
            handle: node.handle.clone(),
            log: node.log.clone(),
            view: node.view(),
            keyspace: node.keyspace.clone(),
            refusal,
            tap,
            teller,
            sync_us,
            names: BTreeMap::new(),
        }
    }

    /// For as long as the process lives.
    pub(super) fn watch(mut self) {
        let (mut last, mut tail) = (Status::default(), Vec::new());
        let mut lead = Lead::default();
        loop {
            self.learn_names();
            self.tap.flush();
            let Some(group) = self.handle.status(DATA_GROUP) else {
                return;
            };
            self.watch_lead(&group, &mut lead);
            let status = self.status(&group);
            if status != last {
                self.teller.tell(Told::Status(status.clone()));
                last = status;
            }
            let now = self.tail(&group);
            if now != tail {
                self.teller.tell(Told::Tail(now.clone()));
                tail = now;
            }
            thread::sleep(LOOK_EVERY);
        }
    }

    fn learn_names(&mut self) {
        let members = self.view.members().into_iter();
        let named = members.filter(|member| !member.name.is_empty());
        let names: BTreeMap<_, _> = named
            .map(|member| (NodeId(member.id), member.name))
            .collect();
        if names != self.names {
            self.tap.name(names.clone());
            self.names = names;
        }
    }

    fn name(&self, id: NodeId) -> String {
        self.names
            .get(&id)
            .cloned()
            .unwrap_or_else(|| id.to_string())
    }

    fn watch_lead(&self, group: &GroupStatus, lead: &mut Lead) {
        let votes = || {
            let votes = self.handle.elected_by(DATA_GROUP).into_iter();
            let mut votes: Vec<_> = votes.map(|id| self.name(id)).collect();
            votes.sort();
            votes
        };
        let leads = group.leader == Some(group.node);
        if let Some(event) = lead.look(&self.me, group.term.0, leads, votes) {
            self.teller.tell(Told::Event(event));
        }
    }

    fn status(&self, group: &GroupStatus) -> Status {
        let refusal = self.refusal.get();
        // Before that are ids, which nobody here has seen.
        let refusal = refusal.map(|text| text.rsplit(": ").next().unwrap_or(text).to_owned());
        let stats = self.log.stats();
        let others = self.keyspace.store.keyspaces();
        let others = others.iter().map(|(name, one)| (name, GroupId(one.group)));
        let groups: Vec<_> = others
            .filter_map(|(name, group)| Some((name.clone(), self.handle.status(group)?)))
            .collect();
        let entries = groups.iter().map(|(_, group)| group.last_index.0);
        Status {
            id: group.node.0,
            term: group.term.0,
            leader: group.leader.map(|id| self.name(id)),
            base: self.base(),
            last: group.last_index.0,
            commit: group.commit.0,
            voters: group.voters.iter().map(|id| self.name(*id)).collect(),
            campaign: self
                .handle
                .campaign(DATA_GROUP)
                .map(|(at, ticks)| (at, ticks * TICK_MS)),
            sync_us: self.sync_us.load(Ordering::Relaxed),
            refusal,
            entries: group.last_index.0 + entries.sum::<u64>(),
            keyspaces: groups
                .into_iter()
                .map(|(name, group)| (name, group.leader.map(|id| self.name(id))))
                .collect(),
            syncs: stats.syncs,
        }
    }

    fn base(&self) -> u64 {
        let info = self.log.group(DATA_GROUP);
        info.map_or(0, |info| info.base.index.0)
    }

    fn tail(&self, group: &GroupStatus) -> Vec<Cell> {
        let last = group.last_index.0;
        let first = last.saturating_sub(TAIL - 1).max(self.base() + 1);
        let range = Index(first)..Index(last + 1);
        // The log may have changed since the status was published.
        let entries = self.log.entries(DATA_GROUP, range, TAIL_BYTES);
        entries.unwrap_or_default().iter().map(cell).collect()
    }
}

fn cell(entry: &Entry) -> Cell {
    Cell {
        index: entry.index.0,
        term: entry.term.0,
        text: entry_text(entry),
    }
}
