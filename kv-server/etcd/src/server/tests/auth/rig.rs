//! A member alone over a real store, and clients that call its services as functions.

use std::sync::Arc;

use bytes::Bytes;
use tonic::{Request, Status};

use crate::api::EtcdApi;
use crate::api::testing::{Member, api_of};
use crate::auth::{Authenticator, COST_MIN, TokenTable, Tokens};
use crate::pb::authpb::{Permission, permission::Type};
use crate::pb::etcdserverpb as pb;
use crate::server::calls::Calls;
use crate::server::grpc::Front;
use crate::server::{ConnectionInfo, Metrics};
use flotilla_keyspace::watch::WatchHub;
use pb::auth_server::Auth;
use pb::kv_server::Kv;

pub(super) struct Rig {
    pub(super) member: Arc<Member>,
    pub(super) api: Arc<EtcdApi>,
    pub(super) front: Front,
    pub(super) authenticator: Arc<Authenticator>,
    pub(super) metrics: Arc<Metrics>,
}

/// The caller: a token, or the name of a certificate.
#[derive(Clone)]
pub(super) enum By<'a> {
    Nobody,
    Token(&'a str),
    Bearer(&'a str),
    Certificate(&'a str),
    /// A gateway's certificate.
    Gateway(&'a str),
}

pub(super) fn asked<T>(by: &By<'_>, message: T) -> Request<T> {
    let mut request = Request::new(message);
    let metadata = request.metadata_mut();
    let name = match by {
        By::Nobody => return request,
        By::Token(token) => {
            metadata.insert("token", token.parse().unwrap());
            return request;
        }
        By::Bearer(token) => {
            metadata.insert("authorization", format!("Bearer {token}").parse().unwrap());
            return request;
        }
        By::Certificate(name) => name,
        By::Gateway(name) => {
            metadata.insert("grpcgateway-accept", "*/*".parse().unwrap());
            name
        }
    };
    let common_name = Some(Arc::from(*name));
    request
        .extensions_mut()
        .insert(ConnectionInfo { common_name });
    request
}

impl Rig {
    pub(super) fn new() -> Self {
        let tokens = Arc::<TokenTable>::default();
        let member = Member::new(WatchHub::new());
        member.keyspace.tell_tokens(tokens.clone());
        let authenticator = Authenticator::start(Tokens::Simple(tokens), COST_MIN);
        let authenticator = Arc::new(authenticator.unwrap());
        let api = api_of(&member, 1_000).with_authenticator(Arc::clone(&authenticator));
        let (api, metrics) = (Arc::new(api), Arc::new(Metrics::new()));
        let front = Front::new(Arc::clone(&api), Arc::new(Calls::new(&metrics)));
        Self {
            member,
            api,
            front,
            authenticator,
            metrics,
        }
    }

    /// Root, and alice who reads and writes `a` to `d`; enabled. Their tokens.
    pub(super) async fn enabled() -> (Self, String, String) {
        let rig = Self::new();
        let by = By::Nobody;
        rig.add_user(&by, "root", "top").await.unwrap();
        rig.add_user(&by, "alice", "secret").await.unwrap();
        let name = "r".to_owned();
        let request = asked(&by, pb::AuthRoleAddRequest { name });
        rig.front.role_add(request).await.unwrap();
        rig.grant(&by, "r", "a", "d").await.unwrap();
        rig.hold(&by, "root", "root").await.unwrap();
        rig.hold(&by, "alice", "r").await.unwrap();
        let request = asked(&by, pb::AuthEnableRequest {});
        rig.front.auth_enable(request).await.unwrap();
        let root = rig.log_in("root", "top").await.unwrap();
        let alice = rig.log_in("alice", "secret").await.unwrap();
        (rig, root, alice)
    }

    pub(super) async fn add_user(
        &self,
        by: &By<'_>,
        name: &str,
        password: &str,
    ) -> Result<(), Status> {
        let (name, password) = (name.to_owned(), password.to_owned());
        let add = pb::AuthUserAddRequest {
            name,
            password,
            ..Default::default()
        };
        self.front.user_add(asked(by, add)).await.map(drop)
    }

    pub(super) async fn hold(&self, by: &By<'_>, user: &str, role: &str) -> Result<(), Status> {
        let (user, role) = (user.to_owned(), role.to_owned());
        let grant = pb::AuthUserGrantRoleRequest { user, role };
        self.front.user_grant_role(asked(by, grant)).await.map(drop)
    }

    pub(super) async fn grant(
        &self,
        by: &By<'_>,
        role: &str,
        key: &str,
        end: &str,
    ) -> Result<(), Status> {
        let perm = Permission {
            perm_type: Type::Readwrite.into(),
            key: Bytes::copy_from_slice(key.as_bytes()),
            range_end: Bytes::copy_from_slice(end.as_bytes()),
        };
        let grant = pb::AuthRoleGrantPermissionRequest {
            name: role.to_owned(),
            perm: Some(perm),
        };
        let granted = self.front.role_grant_permission(asked(by, grant)).await;
        granted.map(drop)
    }

    pub(super) async fn revoke(
        &self,
        by: &By<'_>,
        role: &str,
        key: &str,
        end: &str,
    ) -> Result<(), Status> {
        let revoke = pb::AuthRoleRevokePermissionRequest {
            role: role.to_owned(),
            key: Bytes::copy_from_slice(key.as_bytes()),
            range_end: Bytes::copy_from_slice(end.as_bytes()),
        };
        let revoked = self.front.role_revoke_permission(asked(by, revoke)).await;
        revoked.map(drop)
    }

    pub(super) async fn log_in(&self, name: &str, password: &str) -> Result<String, Status> {
        let (name, password) = (name.to_owned(), password.to_owned());
        let login = pb::AuthenticateRequest { name, password };
        let answer = self.front.authenticate(Request::new(login)).await?;
        Ok(answer.into_inner().token)
    }

    pub(super) async fn put(&self, by: &By<'_>, key: &str) -> Result<(), Status> {
        let put = pb::PutRequest {
            key: Bytes::copy_from_slice(key.as_bytes()),
            ..Default::default()
        };
        self.front.put(asked(by, put)).await.map(drop)
    }

    pub(super) async fn get(&self, by: &By<'_>, key: &str, end: &str) -> Result<(), Status> {
        let range = pb::RangeRequest {
            key: Bytes::copy_from_slice(key.as_bytes()),
            range_end: Bytes::copy_from_slice(end.as_bytes()),
            ..Default::default()
        };
        self.front.range(asked(by, range)).await.map(drop)
    }
}
