//! `/v1/acl`: tokens, and the policies and roles that say what they may do.
//!
//! All of it is in one keyspace, that of the first datacenter, as documents. Every member has a copy, so that `Tokens` answers
//! without asking another one. What the rules of a policy mean is in [`rules`](crate::rules).
//!
//! Secrets are stored as they are, since the API gives them back. They are never logged: no type that has one shows it.

mod agent;
mod ages;
mod authority;
mod named;
mod policies;
mod record;
mod reset;
mod roles;
mod store;
mod templates;
mod time;
mod tokens;

use std::sync::Arc;

use flotilla_keyspace::consul::{
    Catalog, Kind, Op, Operation, Operations, Refusal, Row, Subject, Why,
};
use flotilla_keyspace::sha256::Sha256;
use http::Method;
use serde::Serialize;

use crate::answer::{Answer, Failure, Outcome};
use crate::ask::View;
use crate::permission::{Access, Resource};
use crate::refusal;
use crate::request::Call;
use crate::route::{Route, get, put, route};
use crate::uuid;

pub use crate::acl_options::Options;
pub(crate) use authority::Tokens;
use record::Token;
use reset::Reset;
use store::{Store, Stored};

pub(crate) fn routes() -> Vec<Route> {
    let own = vec![
        put("/v1/acl/bootstrap", bootstrap),
        put("/v1/agent/token/NAME", agent::set_token),
        get("/v1/acl/replication", replication),
        get("/v1/acl/templated-policies", policies::templates),
        get("/v1/acl/templated-policy/name/NAME", policies::template),
        route(
            Method::POST,
            "/v1/acl/templated-policy/preview/NAME",
            policies::preview,
        ),
    ];
    let all = [own, tokens::routes(), policies::routes(), roles::routes()];
    all.into_iter().flatten().collect()
}

/// Begins a call that needs a permission: it goes on in the keyspace that has the tokens.
///
/// # Errors
/// 401 while everybody may do everything; 403.
fn begin(call: &mut Call, access: Access) -> Result<(), Failure> {
    enabled(call)?;
    call.caller.check(Resource::Acl, "", access)
}

/// Answers with what a function finds, now or after a change. The permission is looked up again each time: it may have gone meanwhile.
async fn read(
    mut call: Call,
    kind: Kind,
    read: impl Fn(&View<'_>) -> Outcome + Send + Sync + 'static,
) -> Outcome {
    enabled(&mut call)?;
    call.ask(Subject::Documents(kind), move |view| {
        view.caller.check(Resource::Acl, "", Access::Read)?;
        read(view)
    })
    .await
}

fn enabled(call: &mut Call) -> Result<(), Failure> {
    if call.server.authority.is_none() {
        return Err(Failure::new(
            http::StatusCode::UNAUTHORIZED,
            "ACL support disabled",
        ));
    }
    call.datacenter = Arc::clone(call.server.home());
    Ok(())
}

fn operations(operations: Vec<Op>) -> Operations {
    let operations = operations.into_iter().map(|op| Operation { op: Some(op) });
    Operations {
        operations: operations.collect(),
    }
}

/// Writes documents together. The first operations may come too late, as others write at the same time: each has an answer for that.
async fn write(call: &Call, operations: Vec<Op>, late: &[Failure]) -> Result<Vec<Row>, Failure> {
    let refusals = match call.datacenter.commit(operations).await? {
        Ok(rows) => return Ok(rows),
        Err(refusals) => refusals,
    };
    let late = refusals.iter().find_map(|Refusal { operation, why }| {
        let late = late.get(*operation);
        late.filter(|_| *why == Why::OtherIndex).cloned()
    });
    Err(late.unwrap_or_else(|| refusal::failure(&refusals)))
}

/// 500, after which clients try again: somebody else changed the same record.
fn changed_meanwhile() -> Failure {
    Failure::internal("flotilla: the record was changed at the same time; try again")
}

/// A record that was just written, with its indexes.
fn written<T>(mut stored: Stored<T>, rows: &[Row]) -> Stored<T> {
    let own = rows.iter().find_map(|row| match row {
        Row::Document(document) if document.name == stored.id.as_bytes() => Some(document),
        _ => None,
    });
    if let Some(document) = own {
        (stored.create_index, stored.modify_index) = (document.create_index, document.modify_index);
    }
    stored
}

/// A record as all routes answer it.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Shown<'a, T> {
    #[serde(rename = "ID", skip_serializing_if = "Option::is_none")]
    id: Option<&'a str>,
    #[serde(rename = "AccessorID", skip_serializing_if = "Option::is_none")]
    accessor: Option<&'a str>,
    #[serde(flatten)]
    record: &'a T,
    hash: String,
    create_index: u64,
    modify_index: u64,
}

impl<'a, T: Serialize> Shown<'a, T> {
    /// With the hash of all of it.
    fn whole(stored: &'a Stored<T>) -> Self {
        Self::of(stored, &stored.record)
    }

    /// Clients compare the hash, to see that something is the same in two datacenters; so it has no index in it.
    fn of(stored: &'a Stored<T>, hashed: &impl Serialize) -> Self {
        use base64::Engine;
        let content = serde_json::to_vec(hashed);
        let content = content.expect("keys are strings, and memory does not fail");
        let hash = {
            let mut hash = Sha256::new();
            hash.update(&content);
            hash.finalize()
        };
        Self {
            id: Some(&stored.id),
            accessor: None,
            record: &stored.record,
            hash: base64::engine::general_purpose::STANDARD.encode(hash),
            create_index: stored.create_index.max(1),
            modify_index: stored.modify_index.max(1),
        }
    }
}

/// A new token that may do everything.
fn management_token(secret: &str, description: &str) -> Result<Stored<Token>, Failure> {
    let record = Token {
        secret: secret.to_owned(),
        description: description.to_owned(),
        grants: store::management(),
        create_time: time::text(time::now()),
        ..Token::default()
    };
    Ok(Stored::new(uuid::draw()?, record))
}

/// Writes a token for management, and that there was one.
fn first_token(catalog: &Catalog, token: &Stored<Token>) -> Vec<Op> {
    let mut operations = store::set_token(token);
    let name = store::BOOTSTRAP.as_bytes();
    if catalog.document(Kind::Setting, name).is_none() {
        operations.push(store::set(Kind::Setting, name, token.id.as_bytes(), 0));
    }
    operations
}

#[derive(Debug, Default, serde::Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Bootstrap {
    /// Empty for a random one.
    bootstrap_secret: String,
}

/// Gives the first token to the first client that asks. It needs none: so it is for a cluster that nobody else reaches yet.
async fn bootstrap(mut call: Call) -> Outcome {
    enabled(&mut call)?;
    let body: Bootstrap = call.json().await?;
    let secret = match body.bootstrap_secret {
        secret if secret.is_empty() => uuid::draw()?,
        secret => {
            tokens::check_uuid("BootstrapSecret", &secret)?;
            secret
        }
    };
    call.datacenter.fresh().await?;
    let catalog = call.datacenter.keyspace.catalog();
    let marker = catalog.document(Kind::Setting, store::BOOTSTRAP.as_bytes());
    let authority = call.server.authority.as_ref();
    let is_configured =
        authority.is_some_and(|authority| !authority.options().initial_management.is_empty());
    let index = marker.map_or(0, |marker| marker.modify_index);
    let mut reset = None;
    if marker.is_some() || is_configured {
        let process = call.server.live.process();
        let data_dir = process.and_then(|process| process.data_dir.as_deref());
        reset = data_dir.and_then(|data_dir| Reset::find(data_dir, index));
        if reset.is_none() {
            return Err(Failure::forbidden(format!(
                "Permission denied: ACL bootstrap no longer allowed (reset index: {index})"
            )));
        }
    }
    let token = management_token(&secret, "Bootstrap Token (Global Management)")?;
    let mut operations = store::set_token(&token);
    // Of two concurrent requests, only one finds the marker at this index.
    let name = store::BOOTSTRAP.as_bytes();
    operations.push(store::set(Kind::Setting, name, token.id.as_bytes(), index));
    let late = Failure::forbidden("Permission denied: ACL bootstrap no longer allowed");
    let late = vec![late; operations.len()];
    let rows = write(&call, operations, &late).await?;
    if let Some(reset) = reset {
        reset.finish();
    }
    tokens::answer(
        Store(&call.datacenter.keyspace.catalog()),
        &written(token, &rows),
        true,
    )
}

/// There is one copy of all tokens for all datacenters, and nothing to replicate.
async fn replication(mut call: Call) -> Outcome {
    enabled(&mut call)?;
    const NEVER: &str = "0001-01-01T00:00:00Z";
    let status = serde_json::json!({
        "Enabled": false,
        "Running": false,
        "SourceDatacenter": "",
        "ReplicationType": "",
        "ReplicatedIndex": 0,
        "ReplicatedRoleIndex": 0,
        "ReplicatedTokenIndex": 0,
        "LastSuccess": NEVER,
        "LastError": NEVER,
        "LastErrorMessage": "",
    });
    Ok(Answer::json(&status))
}

#[cfg(test)]
mod tests;
