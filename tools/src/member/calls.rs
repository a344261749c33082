//! The requests to etcd's cluster service that `flotilla member` and `flotilla server --join` share. Each is sent once.

use flotilla_cli_common::connect::Connection;
use flotilla_etcd::ApiError;
use flotilla_etcd::pb::etcdserverpb as pb;
use multiraft::store_members::{STORE_URL, is_store};
use pb::cluster_client::ClusterClient;
use raft_log::NodeId;
use tonic::Status;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Voter,
    Learner,
    Store,
}

impl Role {
    pub(crate) fn of(member: &pb::Member) -> Self {
        match member.is_learner {
            _ if is_store(NodeId(member.id)) => Self::Store,
            true => Self::Learner,
            false => Self::Voter,
        }
    }
}

/// A change of the membership.
pub(crate) enum Change {
    /// The leader promotes a member that is not added as a learner once it has caught up. Until then it does not vote.
    Add {
        peer_urls: Vec<String>,
        role: Role,
    },
    Remove(u64),
    Promote(u64),
    Update(u64, Vec<String>),
}

/// The current members. This needs a leader.
pub(crate) async fn current(connection: &Connection) -> Result<Vec<pb::Member>, Status> {
    let request = pb::MemberListRequest { linearizable: true };
    let mut client = ClusterClient::new(connection.caller());
    Ok(client.member_list(request).await?.into_inner().members)
}

/// Requests a change, and returns the members after it.
pub(crate) async fn request(
    connection: &Connection,
    change: &Change,
) -> Result<Vec<pb::Member>, Status> {
    let mut client = ClusterClient::new(connection.caller());
    Ok(match change {
        Change::Add { peer_urls, role } => {
            let marker = (*role == Role::Store).then(|| STORE_URL.to_owned());
            let request = pb::MemberAddRequest {
                peer_ur_ls: peer_urls.iter().cloned().chain(marker).collect(),
                is_learner: *role != Role::Voter,
            };
            client.member_add(request).await?.into_inner().members
        }
        Change::Remove(id) => {
            let request = pb::MemberRemoveRequest { id: *id };
            client.member_remove(request).await?.into_inner().members
        }
        Change::Promote(id) => {
            let request = pb::MemberPromoteRequest { id: *id };
            client.member_promote(request).await?.into_inner().members
        }
        Change::Update(id, peer_urls) => {
            let request = pb::MemberUpdateRequest {
                id: *id,
                peer_ur_ls: peer_urls.clone(),
            };
            client.member_update(request).await?.into_inner().members
        }
    })
}

/// Whether two lists have the same URLs, in any order.
pub(crate) fn same_urls(one: &[String], other: &[String]) -> bool {
    one.iter().all(|url| other.contains(url)) && other.iter().all(|url| one.contains(url))
}

/// Explains a refusal that changed nothing, and that ends by itself once the members have started or caught up. `None` for other errors.
pub(crate) fn temporary_refusal(status: &Status) -> Option<&'static str> {
    match ApiError::of(status) {
        ApiError::Unhealthy => {
            Some("too few members have been connected to the leader for five seconds")
        }
        ApiError::NotEnoughStarted => {
            Some("too few members have started; start or remove those that are listed as unstarted")
        }
        ApiError::LearnerNotReady => Some("the learner has not caught up with the leader"),
        _ => None,
    }
}
