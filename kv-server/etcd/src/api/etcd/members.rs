//! Changes of the members. The leader judges and does them, one at a time, whichever member was asked; new peer URLs are a
//! command like any other.

use std::time::SystemTime;

use multiraft::store_members::{STORE_URL, store_id};
use prost::Message;
use raft_log::sort::ColdSort;
use rand::TryRng;
use rand::rngs::SysRng;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::{EtcdApi, in_time};
use crate::ApiError;
use crate::api::member_id;
use crate::pb::command::{UpdateMember, command};
use crate::pb::etcdserverpb as pb;
use crate::pb::peer::{AddMember, MemberAnswer, MemberCall, member_call::Op};
use crate::urls::is_url;
use flotilla_keyspace::auth::protection::{Credential, Permit};

impl EtcdApi {
    /// Refuses a caller who may not change the members.
    pub(super) async fn permit(&self) -> Result<Permit, ApiError> {
        let credential = self.root_credential().await?;
        if !self.options.changes_members {
            let text =
                "flotilla: membership changes must be sent to the default keyspace".to_owned();
            return Err(ApiError::Other(Code::FailedPrecondition, text));
        }
        // A certificate says nothing about ACLs or the users of other keyspaces, whose data a new member receives.
        if credential == Credential::ClientCertificate {
            self.check_known_protections().await?;
        }
        let permit = self.cluster.protections().permit(credential);
        permit.map_err(|text| ApiError::Other(Code::PermissionDenied, format!("flotilla: {text}")))
    }

    /// The caller's credential. While authentication is enabled, it fails for all but root.
    async fn root_credential(&self) -> Result<Credential, ApiError> {
        let access = self.access().await?;
        access.root()?;
        Ok(match access.who() {
            Some(_) => Credential::Root,
            None if self.transport.is_certified => Credential::ClientCertificate,
            None => Credential::Anonymous,
        })
    }

    pub(super) async fn add_member(
        &self,
        permit: Permit,
        mut request: pb::MemberAddRequest,
    ) -> Result<pb::MemberAddResponse, ApiError> {
        let is_store = request
            .peer_ur_ls
            .extract_if(.., |url| url == STORE_URL)
            .count()
            > 0;
        let peer_urls = check_urls(request.peer_ur_ls)?;
        let mut id = new_id(&peer_urls);
        if is_store {
            id = store_id(id).0;
        }
        let is_learner = request.is_learner;
        let add = AddMember {
            id,
            peer_urls,
            is_learner,
        };
        let members = self.change_members(permit, Op::Add(add)).await?;
        Ok(pb::MemberAddResponse {
            header: self.header_at(0),
            member: members.iter().find(|member| member.id == id).cloned(),
            members,
        })
    }

    pub(super) async fn update_member(
        &self,
        _: Permit,
        request: pb::MemberUpdateRequest,
    ) -> Result<pb::MemberUpdateResponse, ApiError> {
        let (id, peer_urls) = (request.id, check_urls(request.peer_ur_ls)?);
        self.linearizable().await?;
        let members = self.cluster.members();
        if !members.iter().any(|member| member.id == id) {
            return Err(ApiError::MemberNotFound);
        }
        // Members that have not published anything yet are known here, and not to who applies it.
        let mut others = members.iter().filter(|member| member.id != id);
        if others.any(|other| other.peer_ur_ls.iter().any(|url| peer_urls.contains(url))) {
            return Err(ApiError::PeerUrlExists);
        }
        let update = UpdateMember { id, peer_urls };
        self.propose(command::Op::UpdateMember(update)).await?;
        Ok(pb::MemberUpdateResponse {
            header: self.header_at(0),
            members: self.cluster.members(),
        })
    }

    /// Asks the leader for a change. Gives all members as they are then.
    pub(super) async fn change_members(
        &self,
        _: Permit,
        op: Op,
    ) -> Result<Vec<pb::Member>, ApiError> {
        let request = random()?.max(1);
        let call = MemberCall {
            request,
            op: Some(op),
        };
        let asked = self.keyspace().ask_leader(call.encode_to_vec().into());
        let answer = in_time(timeout(self.options.request_timeout(), asked).await)?;
        let answer = MemberAnswer::decode(answer).map_err(|error| {
            let text = format!("flotilla: cannot decode the leader's response: {error}");
            ApiError::Other(Code::Internal, text)
        })?;
        match answer.error {
            Some(error) => {
                let code = i32::try_from(error.code).map_or(Code::Unknown, Code::from_i32);
                Err(ApiError::of(&Status::new(code, error.text)))
            }
            None => Ok(answer.members),
        }
    }
}

/// Peer URLs as they are kept: sorted, each once.
fn check_urls(mut urls: Vec<String>) -> Result<Vec<String>, ApiError> {
    if urls.is_empty() || !urls.iter().all(|url| is_url(url)) {
        return Err(ApiError::BadMemberUrls);
    }
    urls.cold_sort();
    urls.dedup();
    Ok(urls)
}

/// As etcd makes them: from the URLs and the time, so that a member that comes back is another one. In nanoseconds, for a script
/// adds one, removes it and adds it again within a second.
#[expect(
    clippy::disallowed_methods,
    reason = "drawn before the proposal, as every id"
)]
fn new_id(peer_urls: &[String]) -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let nanoseconds = since.map_or(0, |since| since.as_nanos());
    member_id(peer_urls, &nanoseconds.to_string())
}

fn random() -> Result<u64, ApiError> {
    SysRng.try_next_u64().map_err(|error| {
        let text = format!("flotilla: cannot generate a random request id: {error}");
        ApiError::Other(Code::Internal, text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_that_is_added_again_at_once_is_another_one() {
        let urls = ["http://a:1".to_owned()];
        let first = new_id(&urls);
        assert_ne!(new_id(&urls), first);
    }

    #[test]
    fn urls_are_kept_sorted_and_one_that_nobody_can_call_refuses_all() {
        let check = |urls: &[&str]| check_urls(urls.iter().map(|url| (*url).to_owned()).collect());
        let sorted = ["http://a:1".to_owned(), "http://b:2".to_owned()];
        assert_eq!(
            check(&["http://b:2", "http://a:1", "http://b:2"]).unwrap(),
            sorted
        );
        assert_eq!(
            check(&["http://a:1", "http://a b:1"]),
            Err(ApiError::BadMemberUrls)
        );
        assert_eq!(check(&[]), Err(ApiError::BadMemberUrls));
    }
}
