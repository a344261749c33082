//! The members as one list: the group's configuration, what applied state knows of each, and what `PEERS` remembers of those
//! that have not published anything yet.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use flotilla_machine::Membership;
use raft_log::{NodeId, StoreId};

use crate::error::NodeError;
use crate::membership::peers::PeerBook;
use flotilla_keyspace::mvcc::{MemberTable, Store};
use flotilla_proto::etcdserverpb as pb;

/// One member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// Its id.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// Where its peers reach it.
    pub peer_urls: Vec<String>,
    /// Where clients reach it.
    pub client_urls: Vec<String>,
    /// It counts in decisions.
    pub votes: bool,
    /// It does not yet, and will without being asked.
    pub joins_as_voter: bool,
    /// The data directory behind it, once somebody met it.
    pub store: Option<StoreId>,
    /// The newest incarnation of its log that was met.
    pub incarnation: u64,
    /// The request that added or promoted it last.
    pub request: u64,
}

impl Member {
    /// What clients call a learner.
    pub fn is_learner(&self) -> bool {
        !self.votes && !self.joins_as_voter
    }

    /// True once it has told its name, as etcd has it.
    pub fn is_started(&self) -> bool {
        !self.name.is_empty()
    }

    /// Whether one of these peer URLs is listed for it.
    pub fn is_at(&self, urls: &[String]) -> bool {
        let spelled = |url: &String| {
            url.trim_end_matches('/')
                .replace("//localhost:", "//127.0.0.1:")
        };
        (urls.iter().map(spelled))
            .any(|url| self.peer_urls.iter().any(|listed| spelled(listed) == url))
    }

    /// As clients see it.
    pub fn describe(&self) -> pb::Member {
        pb::Member {
            id: self.id.0,
            name: self.name.clone(),
            peer_ur_ls: self.peer_urls.clone(),
            client_ur_ls: self.client_urls.clone(),
            is_learner: self.is_learner(),
        }
    }
}

/// All of them, as of one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Roster {
    /// Ascending by id.
    pub members: Vec<Member>,
    /// Who is on its way out: it still decides.
    pub leaving: BTreeSet<NodeId>,
    /// What applied state has.
    pub table: Arc<MemberTable>,
}

impl Roster {
    /// The members of the default keyspace, whose state is `store`.
    pub fn of(store: &Store, peers: &PeerBook) -> Self {
        let table = store.members();
        // The first configuration, while no entry has named another.
        let membership = table.membership.clone().unwrap_or_else(|| peers.first());
        Self::from(table, &membership, peers)
    }

    /// The same without a member that is departing: the members that the other groups should have.
    pub fn staying(store: &Store, peers: &PeerBook) -> Self {
        let mut roster = Self::of(store, peers);
        if let Some(departing) = peers.departing() {
            roster.members.retain(|member| member.id != departing);
        }
        roster
    }

    fn from(table: Arc<MemberTable>, membership: &Membership, peers: &PeerBook) -> Self {
        let member = |id: NodeId| {
            let (row, known) = (table.rows.get(&id).cloned(), peers.get(id));
            let (row, known) = (row.unwrap_or_default(), known.unwrap_or_default());
            let or = |first: Vec<String>, second| if first.is_empty() { second } else { first };
            Member {
                id,
                name: if row.name.is_empty() {
                    known.name
                } else {
                    row.name
                },
                peer_urls: or(row.peer_urls, known.peer_urls),
                client_urls: row.client_urls,
                votes: membership.voters.contains(&id),
                joins_as_voter: row.joins_as_voter,
                store: (row.store != 0)
                    .then_some(StoreId(row.store))
                    .or(known.store),
                incarnation: known.incarnation,
                request: row.request,
            }
        };
        let all = membership.members();
        let stays =
            |id: &NodeId| membership.voters.contains(id) || membership.learners.contains(id);
        let (members, leaving): (Vec<_>, Vec<_>) = all.into_iter().partition(stays);
        Self {
            members: members.into_iter().map(member).collect(),
            leaving: leaving.into_iter().collect(),
            table,
        }
    }

    /// Whether anybody else decides or learns, or is on the way out.
    pub fn has_others(&self) -> bool {
        self.members.len() + self.leaving.len() > 1
    }

    /// The member with this id.
    pub fn get(&self, id: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// As clients see it.
    pub fn describe(&self) -> Vec<pb::Member> {
        self.members.iter().map(Member::describe).collect()
    }
}

/// Refuses a start whose member is none any more, or does not know where the others are.
pub fn check_members(
    roster: &Roster,
    peers: &PeerBook,
    me: NodeId,
    dir: &Path,
) -> Result<(), NodeError> {
    if roster.table.removed.contains_key(&me) {
        let dir = dir.to_owned();
        return Err(NodeError::Removed { dir });
    }
    let lost = |member: &&Member| member.id != me && member.peer_urls.is_empty();
    if peers.is_ahead_of(roster.table.index) {
        // What is replayed may name members that are gone for long.
        return Ok(());
    }
    match roster.members.iter().find(lost) {
        Some(member) => Err(NodeError::NoPeerUrl { member: member.id }),
        None => Ok(()),
    }
}
