//! Adds the servers that ask for it at this member's peer port, as `flotilla consul agent -server -retry-join` does.
//!
//! A member receives all keys and tokens. So where clients need credentials, a server needs a verified peer certificate or a token with
//! `operator:write`. It never takes over the id of a member that has run: an operator must remove that member first.

use std::sync::Arc;

use flotilla_keyspace::auth::protection::{Credential, Permit};
use flotilla_proto::etcdserverpb::Member;
use flotilla_proto::peer::{AddMember, member_call};
use http::StatusCode;
use multiraft::transport::joining::{Admit, JoinError, JoinRequest};
use multiraft::urls::{is_loopback, is_url};
use raft_log::NodeId;
use raft_log::sort::ColdSort;
use tokio::time::timeout;
use tracing::info;

use super::raft::{change_members, is_credential, random_id};
use crate::answer::Failure;
use crate::permission::{Access, Resource};
use crate::server::{Consul, LEADER_WAIT};

const CERTIFICATE: &str = "a peer certificate (tls.internal_rpc.verify_incoming on all servers)";

impl Consul {
    /// The handler of requests to join.
    pub fn admission(self: &Arc<Self>) -> Admit {
        // The reference is weak, because the transport outlives the front end.
        let server = Arc::downgrade(self);
        Box::new(move |request, is_verified| {
            let server = server.upgrade();
            Box::pin(async move {
                let server = server.ok_or_else(|| JoinError::Later("it is stopping".to_owned()))?;
                match timeout(LEADER_WAIT, server.membership.fresh()).await {
                    Ok(Ok(())) => admit(&server, request, is_verified).await,
                    _ => Err(JoinError::Later(
                        "the cluster has no leader; start a majority of its members, or see `flotilla recover`".to_owned(),
                    )),
                }
            })
        })
    }
}

fn later(failure: Failure) -> JoinError {
    JoinError::Later(failure.text.into_owned())
}

/// The caller has passed a read barrier.
async fn admit(
    server: &Consul,
    mut request: JoinRequest,
    is_verified: bool,
) -> Result<(), JoinError> {
    request.peer_urls.cold_sort();
    request.peer_urls.dedup();
    if request.peer_urls.is_empty() || !request.peer_urls.iter().all(|url| is_url(url)) {
        return Err(JoinError::Later("the peer URLs are not valid".to_owned()));
    }
    let datacenter = match request.datacenter.as_str() {
        "" => server.home(),
        name => server.datacenter(name).ok_or_else(|| {
            JoinError::Later(format!(
                "it serves the datacenter {:?}, not {name:?}",
                server.home().name
            ))
        })?,
    };
    let voters = server.membership.status().voters;
    if is_added(&request, &server.cluster.members(), &voters).map_err(JoinError::Later)? {
        return Ok(());
    }
    let permit = authorize(server, &request.token, &datacenter.name, is_verified).await?;
    let add = AddMember {
        id: random_id().map_err(later)?,
        peer_urls: request.peer_urls.clone(),
        is_learner: false,
    };
    let changed = change_members(server, permit, member_call::Op::Add(add)).await;
    changed.map_err(later)?.map_err(|refusal| {
        JoinError::Later(format!(
            "{}: a majority of the enlarged cluster must have been connected to the leader for five seconds",
            refusal.text
        ))
    })?;
    info!(name = request.name, peer_urls = ?request.peer_urls, "added a server to the cluster at its request");
    Ok(())
}

async fn authorize(
    server: &Consul,
    token: &str,
    datacenter: &str,
    is_verified: bool,
) -> Result<Permit, JoinError> {
    let denied = |reason: &str| {
        JoinError::Denied(match server.authority {
            Some(_) => format!(
                "{reason}; a server needs a token with operator:write in acl.tokens.agent or acl.tokens.initial_management, or {CERTIFICATE}"
            ),
            None => format!(
                "{reason}; add this server with `flotilla member add` first, or give it {CERTIFICATE}"
            ),
        })
    };
    let credential = if is_verified {
        Credential::PeerCertificate
    } else {
        let caller = server.caller(token.into(), datacenter).await;
        match caller.and_then(|caller| caller.check(Resource::Operator, "", Access::Write)) {
            Ok(()) if is_credential(server, token) => Credential::Token,
            Ok(()) => Credential::Anonymous,
            Err(failure) if failure.status == StatusCode::FORBIDDEN => {
                return Err(denied(failure.text.trim_end_matches('.')));
            }
            Err(failure) => return Err(later(failure)),
        }
    };
    let permit = server.cluster.protections().permit(credential);
    permit.map_err(|reason| denied(&reason))
}

/// Whether a member was already added for this server. That member has never voted, so an empty directory may take its id.
///
/// # Errors
/// Another member has the server's name or address, or could not reach it.
fn is_added(request: &JoinRequest, members: &[Member], voters: &[NodeId]) -> Result<bool, String> {
    let mine = &request.peer_urls;
    let mut is_added = false;
    for member in members {
        let (name, urls) = (&member.name, &member.peer_ur_ls);
        let shared = urls.iter().find(|url| mine.contains(url));
        if urls == mine && name.is_empty() && !voters.contains(&NodeId(member.id)) {
            is_added = true;
        } else if shared.is_some() || *name == request.name {
            let url = urls.first().map_or("", String::as_str);
            let address = url.split_once("://").map_or(url, |(_, address)| address);
            let taken = if shared.is_some() { "address" } else { "name" };
            return Err(format!(
                "the member {name:?} has this server's {taken}, but this server has none of its data; correct the data directory or the \
                 {taken}, or if that member's data is lost, remove it with `consul operator raft remove-peer -address={address}`, after which \
                 this server joins as a new member"
            ));
        }
    }
    let mut theirs = members.iter().flat_map(|member| &member.peer_ur_ls);
    if mine.iter().all(|url| is_loopback(url)) && !theirs.any(|url| is_loopback(url)) {
        return Err(format!(
            "other machines cannot reach the peer URL {}; set bind_addr or advertise_addr",
            mine.join(",")
        ));
    }
    Ok(is_added)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_takes_over_only_a_member_that_never_voted() {
        let member = |id, name: &str, url: &str| Member {
            id,
            name: name.to_owned(),
            peer_ur_ls: vec![url.to_owned()],
            ..Member::default()
        };
        let check = |url: &str, other: Member| {
            let request = JoinRequest {
                name: "b".to_owned(),
                peer_urls: vec![url.to_owned()],
                ..JoinRequest::default()
            };
            is_added(
                &request,
                &[member(1, "a", "http://a:1"), other],
                &[NodeId(1), NodeId(2)],
            )
        };
        assert_eq!(check("http://b:1", member(2, "c", "http://c:1")), Ok(false));
        assert_eq!(check("http://b:1", member(3, "", "http://b:1")), Ok(true));
        for (url, other, expected) in [
            ("http://b:1", member(2, "", "http://b:1"), "-address=b:1"),
            (
                "http://b:1",
                member(3, "b", "http://b:1"),
                "server's address",
            ),
            ("http://b:1", member(2, "b", "http://c:1"), "server's name"),
            (
                "http://127.0.0.1:1",
                member(2, "c", "http://c:1"),
                "bind_addr",
            ),
        ] {
            let error = check(url, other).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
