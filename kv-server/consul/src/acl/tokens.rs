//! `/v1/acl/token` and `/v1/acl/tokens`.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use flotilla_keyspace::consul::{Kind, Subject};
use http::Method;
use serde::{Deserialize, Serialize};

use super::record::{Grants, Link, Policy, Role, Token, dedup};
use super::store::{self, Store, Stored};
use super::{Shown, begin, changed_meanwhile, enabled, time, write, written};
use crate::answer::{Answer, Failure, Outcome};
use crate::duration::Span;
use crate::json;
use crate::permission::{Access, Resource};
use crate::request::Call;
use crate::route::{Route, get, put, route};
use crate::uuid;

const TTL_MIN: Duration = Duration::from_secs(60);
const TTL_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// Bytes of a body: a token has references, and no rules.
const BODY_MAX: usize = 512 << 10;

pub(super) fn routes() -> Vec<Route> {
    vec![
        put("/v1/acl/token", create),
        get("/v1/acl/token/self", read_self),
        get("/v1/acl/token/ID", read),
        put("/v1/acl/token/ID", update),
        route(Method::DELETE, "/v1/acl/token/ID", delete),
        put("/v1/acl/token/ID/clone", clone),
        get("/v1/acl/tokens", list),
    ]
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Body {
    #[serde(rename = "AccessorID")]
    accessor: String,
    #[serde(rename = "SecretID")]
    secret: String,
    description: String,
    roles: Vec<Link>,
    local: bool,
    expiration_time: Option<String>,
    #[serde(rename = "ExpirationTTL")]
    expiration_ttl: Span,
}

/// Refuses an id that is not in the form of a UUID, so that it is also free of anything that has a meaning elsewhere.
pub(super) fn check_uuid(field: &str, id: &str) -> Result<(), Failure> {
    let is_right = |(at, byte): (usize, u8)| match at {
        8 | 13 | 18 | 23 => byte == b'-',
        _ => byte.is_ascii_hexdigit(),
    };
    if id.len() == 36 && id.bytes().enumerate().all(is_right) {
        return Ok(());
    }
    Err(Failure::bad(format!("{field} is not a valid UUID")))
}

/// When a token ends, as its client wants it.
fn expiration(body: &Body, now: i64) -> Result<Option<String>, Failure> {
    let ttl = i64::try_from(body.expiration_ttl.nanos / 1_000_000).unwrap_or(i64::MAX);
    let end = match body
        .expiration_time
        .as_deref()
        .filter(|end| !end.is_empty())
    {
        Some(_) if ttl != 0 => {
            return Err(Failure::bad(
                "Token Expiration TTL and Token Expiration Time cannot both be set",
            ));
        }
        Some(end) => time::parse(end).ok_or_else(|| {
            Failure::bad(format!(
                "Invalid Token: ExpirationTime {end:?} is not a time as in RFC 3339"
            ))
        })?,
        None if ttl == 0 => return Ok(None),
        None => now.saturating_add(ttl),
    };
    let left = Duration::from_millis(u64::try_from(end - now).unwrap_or(0));
    if !(TTL_MIN..=TTL_MAX).contains(&left) {
        return Err(Failure::bad(
            "ExpirationTime has to be between 1m0s and 24h0m0s in the future",
        ));
    }
    Ok(Some(time::text(end)))
}

async fn read_body(call: &mut Call) -> Result<(Body, Grants), Failure> {
    let body = call.body(BODY_MAX).await?;
    Ok((json::read(&body)?, json::read(&body)?))
}

/// Takes what a client wants a token to give.
fn grant(
    token: &mut Token,
    store: Store<'_>,
    body: &Body,
    mut grants: Grants,
) -> Result<(), Failure> {
    store.resolve::<Policy>(&mut grants.policies)?;
    grants.check(token.local)?;
    let mut roles = body.roles.clone();
    store.resolve::<Role>(&mut roles)?;
    dedup(&mut roles);
    (token.grants, token.roles) = (grants, roles);
    token.description.clone_from(&body.description);
    Ok(())
}

async fn create(mut call: Call) -> Outcome {
    let named = Arc::clone(&call.datacenter);
    begin(&mut call, Access::Write)?;
    let (body, grants) = read_body(&mut call).await?;
    call.datacenter.fresh().await?;
    let catalog = call.datacenter.keyspace.catalog();
    let now = time::now();
    let mut token = Token {
        local: body.local,
        datacenter: match body.local && !Arc::ptr_eq(&named, &call.datacenter) {
            true => named.name.clone(),
            false => String::new(),
        },
        expiration_time: expiration(&body, now)?,
        create_time: time::text(now),
        ..Token::default()
    };
    grant(&mut token, Store(&catalog), &body, grants)?;
    let id = |field, id: &str| match id {
        "" => uuid::draw(),
        id => check_uuid(field, id).map(|()| id.to_owned()),
    };
    token.secret = id("SecretID", &body.secret)?;
    let accessor = id("AccessorID", &body.accessor)?;
    save_new(&call, accessor, token).await
}

async fn save_new(call: &Call, accessor: String, token: Token) -> Outcome {
    let token = Stored::new(accessor, token);
    if token.id == store::ANONYMOUS {
        return Err(Failure::bad("Invalid Token: AccessorID is already in use"));
    }
    let mut operations = store::set_token(&token);
    if let Some(authority) = &call.server.authority {
        operations.extend(authority.removals()?);
    }
    let late = [
        Failure::bad("Invalid Token: SecretID is already in use"),
        Failure::bad("Invalid Token: AccessorID is already in use"),
    ];
    let rows = write(call, operations, &late).await?;
    let catalog = call.datacenter.keyspace.catalog();
    answer(Store(&catalog), &written(token, &rows), true)
}

/// The token that a path names, as of now.
fn named(store: Store<'_>, accessor: &str) -> Result<Stored<Token>, Failure> {
    let token = store.token(accessor)?;
    let token = token.filter(|token| !token.record.is_over(time::now()));
    token.ok_or(Failure::forbidden("ACL not found"))
}

async fn update(mut call: Call) -> Outcome {
    begin(&mut call, Access::Write)?;
    let accessor = call.name_or("Missing token AccessorID")?.to_owned();
    let (body, grants) = read_body(&mut call).await?;
    call.datacenter.fresh().await?;
    let catalog = call.datacenter.keyspace.catalog();
    let mut token = named(Store(&catalog), &accessor)?;
    let is_other = |wanted: &str, own: &str| !wanted.is_empty() && wanted != own;
    if is_other(&body.accessor, &accessor) {
        return Err(Failure::bad(
            "Token Accessor ID in URL and payload do not match",
        ));
    }
    if is_other(&body.secret, &token.record.secret) {
        return Err(Failure::bad("Changing a token's SecretID is not permitted"));
    }
    grant(&mut token.record, Store(&catalog), &body, grants)?;
    let rows = write(&call, store::set_token(&token), &[changed_meanwhile()]).await?;
    let catalog = call.datacenter.keyspace.catalog();
    answer(Store(&catalog), &written(token, &rows), true)
}

async fn clone(mut call: Call) -> Outcome {
    begin(&mut call, Access::Write)?;
    let accessor = call.name_or("Missing token AccessorID")?.to_owned();
    let (body, _) = read_body(&mut call).await?;
    call.datacenter.fresh().await?;
    let catalog = call.datacenter.keyspace.catalog();
    let mut token = named(Store(&catalog), &accessor)?.record;
    token.secret = uuid::draw()?;
    token.create_time = time::text(time::now());
    if !body.description.is_empty() {
        token.description = body.description;
    }
    save_new(&call, uuid::draw()?, token).await
}

async fn delete(mut call: Call) -> Outcome {
    begin(&mut call, Access::Write)?;
    let accessor = call.name_or("Missing token AccessorID")?;
    if accessor == store::ANONYMOUS {
        return Err(Failure::bad(
            "Delete operation not permitted on the anonymous token",
        ));
    }
    call.datacenter.fresh().await?;
    let catalog = call.datacenter.keyspace.catalog();
    let token = named(Store(&catalog), accessor)?;
    write(&call, store::remove_token(&token), &[]).await?;
    Ok(Answer::yes(true))
}

async fn read(call: Call) -> Outcome {
    let accessor = call.name_or("Missing token AccessorID")?.to_owned();
    let is_expanded = call.parameters.has("expanded");
    let server = Arc::clone(&call.server);
    super::read(call, Kind::Token, move |view| {
        let store = Store(view.catalog);
        let token = named(store, &accessor)?;
        let with_secret = view.caller.may(Resource::Acl, "", Access::Write);
        if !is_expanded {
            return answer(store, &token, with_secret);
        }
        let allows = server
            .authority
            .as_ref()
            .is_some_and(|own| own.options().allows_by_default);
        expanded(store, &token, with_secret, allows, &server.agent.node)
    })
    .await
}

/// Needs no permission but the secret itself.
async fn read_self(mut call: Call) -> Outcome {
    enabled(&mut call)?;
    let secret = Arc::clone(&call.caller.secret);
    call.ask(Subject::Documents(Kind::Token), move |view| {
        let token = Store(view.catalog).by_secret(&secret)?;
        let token = token.ok_or(Failure::forbidden("ACL not found"))?;
        answer(Store(view.catalog), &token, true)
    })
    .await
}

/// What the tokens of a list have in common.
enum By {
    Policy(String),
    Role(String),
    /// An identity for the service of this name.
    Service(String),
    /// A method of login: no token here comes from one.
    Login,
}

impl By {
    fn passes(&self, token: &Token) -> bool {
        let has = |links: &[Link], id: &String| links.iter().any(|link| link.id == *id);
        match self {
            Self::Policy(id) => has(&token.grants.policies, id),
            Self::Role(id) => has(&token.roles, id),
            Self::Service(name) => {
                let mut identities = token.grants.service_identities.iter();
                identities.any(|identity| identity.service_name == *name)
            }
            Self::Login => false,
        }
    }
}

async fn list(call: Call) -> Outcome {
    let of = |name| {
        let value = call.parameters.get(name);
        value.filter(|value| !value.is_empty()).map(Cow::into_owned)
    };
    let filters = [
        of("policy").map(By::Policy),
        of("role").map(By::Role),
        of("servicename").map(By::Service),
        of("authmethod").map(|_| By::Login),
    ];
    let filters: Vec<By> = filters.into_iter().flatten().collect();
    if filters.len() > 1 {
        return Err(Failure::bad(
            "can only filter by one of: policy, role, servicename, authmethod",
        ));
    }
    super::read(call, Kind::Token, move |view| {
        let store = Store(view.catalog);
        let with_secret = view.caller.may(Resource::Acl, "", Access::Write);
        let mut shown = Vec::new();
        for mut token in store.tokens()? {
            if filters.iter().all(|filter| filter.passes(&token.record)) {
                name_links(store, &mut token.record, with_secret)?;
                shown.push(token);
            }
        }
        let shown: Vec<_> = shown.iter().map(show).collect();
        Ok(Answer::json(&shown))
    })
    .await
}

/// Completes a record for an answer. Who may only read tokens does not get their secrets.
fn name_links(store: Store<'_>, token: &mut Token, with_secret: bool) -> Result<(), Failure> {
    token.grants.policies = store.with_names::<Policy>(&token.grants.policies)?;
    token.roles = store.with_names::<Role>(&token.roles)?;
    token.datacenter.clear();
    if !with_secret {
        "<hidden>".clone_into(&mut token.secret);
    }
    Ok(())
}

fn show(token: &Stored<Token>) -> Shown<'_, Token> {
    #[derive(Serialize)]
    struct Hashed<'a>(&'a str, &'a Grants, &'a [Link], &'a str);

    let own = &token.record;
    let hashed = Hashed(&token.id, &own.grants, &own.roles, &own.description);
    let mut shown = Shown::of(token, &hashed);
    shown.accessor = shown.id.take();
    shown
}

pub(super) fn answer(store: Store<'_>, token: &Stored<Token>, with_secret: bool) -> Outcome {
    let mut token = token.clone();
    name_links(store, &mut token.record, with_secret)?;
    Ok(Answer::json(&show(&token)))
}

/// A token with the policies and roles that it refers to.
fn expanded(
    store: Store<'_>,
    token: &Stored<Token>,
    with_secret: bool,
    allows_by_default: bool,
    node: &str,
) -> Outcome {
    let mut token = token.clone();
    name_links(store, &mut token.record, with_secret)?;
    let mut links = token.record.grants.policies.clone();
    let mut roles = Vec::new();
    for link in &token.record.roles {
        if let Some(role) = store.named::<Role>(&link.id)? {
            links.extend(role.record.grants.policies.iter().cloned());
            roles.push(role);
        }
    }
    dedup(&mut links);
    let mut policies = Vec::new();
    for link in &links {
        policies.extend(store.named::<Policy>(&link.id)?);
    }

    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct Expanded<'a> {
        expanded_policies: Vec<Shown<'a, Policy>>,
        expanded_roles: Vec<Shown<'a, Role>>,
        #[serde(rename = "AgentACLDefaultPolicy")]
        default_policy: &'static str,
        #[serde(rename = "AgentACLDownPolicy")]
        down_policy: &'static str,
        resolved_by_agent: &'a str,
        #[serde(flatten)]
        token: Shown<'a, Token>,
    }

    Ok(Answer::json(&Expanded {
        expanded_policies: policies.iter().map(Shown::whole).collect(),
        expanded_roles: roles.iter().map(Shown::whole).collect(),
        default_policy: if allows_by_default { "allow" } else { "deny" },
        down_policy: "extend-cache",
        resolved_by_agent: node,
        token: show(&token),
    }))
}
