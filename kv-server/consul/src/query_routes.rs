//! `/v1/query`: prepared queries are written, read and executed.

use bytes::Bytes;
use flotilla_keyspace::consul::{Document, DocumentOperation, Kind, Op, Subject, Verb, Why};
use http::Method;
use rand::SeedableRng;
use rand::rngs::{StdRng, SysRng};
use serde::Serialize;

use crate::answer::{Answer, Failure, Outcome};
use crate::ask::{Asked, Read, View};
use crate::permission::{Access, Caller, Resource};
use crate::query::Run;
use crate::query::definition::{Definition, Dns};
use crate::query::stored::{Queries, Stored};
use crate::request::Call;
use crate::route::{Route, get, put, route};
use crate::shape::{CheckShape, NodeShape, ServiceShape};
use crate::{duration, refusal, uuid};

/// Stands for a token that its reader may not know.
const HIDDEN: &str = "<hidden>";

pub(crate) fn routes() -> Vec<Route> {
    vec![
        route(Method::POST, "/v1/query", create),
        get("/v1/query", list),
        get("/v1/query/ID", read),
        put("/v1/query/ID", update),
        route(Method::DELETE, "/v1/query/ID", delete),
        get("/v1/query/ID/execute", execute),
        get("/v1/query/ID/explain", explain),
    ]
}

fn unknown() -> Failure {
    Failure::missing("Query not found")
}

/// An id as it is stored.
fn id_of(call: &Call) -> Result<String, Failure> {
    Ok(call.name_or("Missing query ID")?.to_ascii_lowercase())
}

/// A query without a name can be executed by those who know its id, and changed by those who may change all.
fn may(caller: &Caller, query: &Definition, access: Access) -> bool {
    if query.name.is_empty() && !query.is_template() {
        return access == Access::Read || caller.may(Resource::Acl, "", Access::Write);
    }
    caller.may(Resource::Query, &query.name, access)
}

#[derive(Serialize)]
struct Created<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
}

async fn create(mut call: Call) -> Outcome {
    let mut query: Definition = call.json().await?;
    if !query.id.is_empty() {
        return Err(Failure::bad(
            "ID must be empty when creating a new prepared query",
        ));
    }
    query.id = uuid::draw()?;
    store(&call, &query).await?;
    Ok(Answer::json(&Created { id: &query.id }))
}

async fn update(mut call: Call) -> Outcome {
    let id = id_of(&call)?;
    let mut query: Definition = call.json().await?;
    query.id = id;
    let stored = stored(&call, &query.id).await?;
    if !may(&call.caller, &stored.definition, Access::Write) {
        let name = &stored.definition.name;
        call.caller.check(Resource::Query, name, Access::Write)?;
    }
    // As it was shown to the client.
    if query.token == HIDDEN {
        query.token = stored.definition.token;
    }
    store(&call, &query).await?;
    Ok(Answer::nothing())
}

async fn stored(call: &Call, id: &str) -> Result<Stored, Failure> {
    call.datacenter.fresh().await?;
    let catalog = call.datacenter.keyspace.catalog();
    let document = catalog.document(Kind::PreparedQuery, id.as_bytes());
    let stored = document.and_then(|document| Stored::of(document));
    stored.ok_or_else(unknown)
}

async fn store(call: &Call, query: &Definition) -> Result<(), Failure> {
    let name = &query.name;
    if !name.is_empty() || query.is_template() {
        call.caller.check(Resource::Query, name, Access::Write)?;
    }
    let is_duration = |text: &str| duration::parse(text).is_some();
    query.check(is_duration).map_err(Failure::bad)?;
    call.datacenter.fresh().await?;
    let catalog = call.datacenter.keyspace.catalog();
    if Queries::of(&catalog).has_other(query) {
        let text = format!("name {name:?} aliases an existing query name");
        return Err(Failure::internal(text));
    }
    let body = serde_json::to_vec(query).expect("keys are strings");
    write(call, query, body.into(), Verb::Set).await
}

async fn write(call: &Call, query: &Definition, body: Bytes, verb: Verb) -> Result<(), Failure> {
    let document = Document {
        kind: Kind::PreparedQuery as i32,
        name: query.id.clone().into(),
        body,
        session: query.session.clone(),
        ..Document::default()
    };
    let operation = DocumentOperation {
        verb: verb as i32,
        document: Some(document),
    };
    match call.datacenter.commit([Op::Document(operation)]).await? {
        Ok(_) => Ok(()),
        Err(refusals) if refusals.iter().any(|refusal| refusal.why == Why::Missing) => {
            Err(unknown())
        }
        Err(refusals) => Err(refusal::failure(&refusals)),
    }
}

async fn delete(call: Call) -> Outcome {
    let query = stored(&call, &id_of(&call)?).await?.definition;
    if !may(&call.caller, &query, Access::Write) {
        call.caller
            .check(Resource::Query, &query.name, Access::Write)?;
    }
    write(&call, &query, Bytes::new(), Verb::Delete).await?;
    Ok(Answer::nothing())
}

/// A query as its reader may see it.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Shown {
    #[serde(flatten)]
    definition: Definition,
    create_index: u64,
    modify_index: u64,
}

impl Shown {
    fn of(stored: Stored, caller: &Caller) -> Self {
        Self {
            definition: shown(stored.definition, caller),
            create_index: stored.create_index,
            modify_index: stored.modify_index,
        }
    }
}

fn shown(mut query: Definition, caller: &Caller) -> Definition {
    if !query.token.is_empty() && !caller.may(Resource::Acl, "", Access::Write) {
        query.token = HIDDEN.to_owned();
    }
    query
}

const SUBJECT: Subject = Subject::Documents(Kind::PreparedQuery);

async fn list(call: Call) -> Outcome {
    call.ask(SUBJECT, |view| {
        let documents = view.catalog.documents(Kind::PreparedQuery);
        let stored = documents.filter_map(|document| Stored::of(document));
        // Without a name only those who may do everything find it in a list.
        let listed = stored.filter(|stored| match stored.definition.name.as_str() {
            "" if !stored.definition.is_template() => view.shows(Resource::Acl, ""),
            name => view.shows(Resource::Query, name),
        });
        let shown = listed.map(|stored| Shown::of(stored, view.caller));
        Ok(Answer::json(&shown.collect::<Vec<_>>()))
    })
    .await
}

async fn read(call: Call) -> Outcome {
    let id = id_of(&call)?;
    call.ask(SUBJECT, move |view| {
        let document = view.catalog.document(Kind::PreparedQuery, id.as_bytes());
        let stored = document.and_then(|document| Stored::of(document));
        let Some(stored) = stored else {
            return Ok(Answer::text("Query not found").with_status(http::StatusCode::NOT_FOUND));
        };
        if !may(view.caller, &stored.definition, Access::Read) {
            view.caller
                .check(Resource::Query, &stored.definition.name, Access::Read)?;
        }
        Ok(Answer::json(&[Shown::of(stored, view.caller)]))
    })
    .await
}

/// The query for an id or a name, made from its template.
fn find(view: &View<'_>, name: &str) -> Result<std::sync::Arc<Definition>, Failure> {
    let found = Queries::of(view.catalog).find(name);
    found.map_err(Failure::bad)?.ok_or_else(unknown)
}

async fn explain(call: Call) -> Outcome {
    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct Explained {
        query: Definition,
    }

    let name = call.name_or("Missing query name")?.to_owned();
    call.ask(SUBJECT, move |view| {
        let query = find(view, &name)?;
        if !may(view.caller, &query, Access::Read) {
            view.caller
                .check(Resource::Query, &query.name, Access::Read)?;
        }
        let query = shown(Definition::clone(&query), view.caller);
        Ok(Answer::json(&Explained { query }))
    })
    .await
}

/// What a client gets for a query.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Picked<'a> {
    service: &'a str,
    nodes: Vec<Entry<'a>>,
    #[serde(rename = "DNS")]
    dns: &'a Dns,
    datacenter: &'a str,
    failovers: usize,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Entry<'a> {
    node: NodeShape<'a>,
    service: ServiceShape<'a>,
    checks: Vec<CheckShape<'a>>,
}

/// Executes a query.
struct Execution {
    /// The node that `_agent` stands for.
    node: String,
    name: String,
    /// A node, in place of the query's own choice; empty for that.
    near: String,
    limit: usize,
}

async fn execute(call: Call) -> Outcome {
    let limit = call.parameters.number("limit", "Invalid limit")?;
    let limit = limit.filter(|limit| *limit > 0).unwrap_or(u64::MAX);
    let execution = Execution {
        node: call.owner().node.clone(),
        name: call.name_or("Missing query name")?.to_owned(),
        near: call.parameters.get("near").unwrap_or_default().into_owned(),
        limit: usize::try_from(limit).unwrap_or(usize::MAX),
    };
    call.ask_now(SUBJECT, execution).await
}

impl Read for Execution {
    async fn read(&self, asked: Asked<'_>) -> Outcome {
        let catalog = asked.datacenter.keyspace.catalog();
        let query = Queries::of(&catalog).find(&self.name);
        let query = query.map_err(Failure::bad)?.ok_or_else(unknown)?;
        let run = Run {
            catalogs: asked.server,
            datacenter: &asked.datacenter.name,
            node: &self.node,
            near: &self.near,
        };
        let random = StdRng::try_from_rng(&mut SysRng);
        let mut random = random.map_err(|error| Failure::internal(error.to_string()))?;
        let mut executed = run.execute(&query, &mut random);
        let secret = match query.token.as_str() {
            "" => asked.caller.secret.clone(),
            token => token.into(),
        };
        // After a failover the rules of the other datacenter decide.
        let caller = &asked.server.caller(secret, &executed.datacenter).await?;
        executed
            .instances
            .retain(|instance| instance.is_shown_to(caller));
        executed.instances.truncate(self.limit);
        let nodes = executed.instances.iter().map(|instance| Entry {
            node: NodeShape::of(&instance.node, &executed.datacenter),
            service: ServiceShape::of(&instance.service),
            checks: instance
                .checks
                .iter()
                .map(|check| CheckShape::of(check))
                .collect(),
        });
        let result = Picked {
            service: &query.service.service,
            nodes: nodes.collect(),
            dns: &query.dns,
            datacenter: &executed.datacenter,
            failovers: executed.failovers,
        };
        Ok(Answer::json(&result).with_index(catalog.index_of(asked.subject)))
    }
}
