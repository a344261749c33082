//! `/v1/session`: what holds locks, and loses them when its client, its node or its checks fail.

use std::time::Duration;

use flotilla_keyspace::consul::{Behavior, Op, SERF_HEALTH, Session, Subject};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use crate::answer::{Answer, Failure, Outcome};
use crate::duration::{self, Span};
use crate::permission::{Access, Resource};
use crate::refusal;
use crate::request::Call;
use crate::route::{Route, get, put};
use crate::server::LEADER_WAIT;
use crate::uuid;

/// Keys stay locked for so long after a session has ended, unless it says something else.
const LOCK_DELAY: Duration = Duration::from_secs(15);
const LOCK_DELAY_MAX: Duration = Duration::from_secs(60);
const TTL_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// A new leader counts leases after a moment.
const LEADING_POLL: Duration = Duration::from_millis(50);

pub(crate) fn routes() -> Vec<Route> {
    vec![
        put("/v1/session/create", create),
        put("/v1/session/destroy/ID", destroy),
        put("/v1/session/renew/ID", renew),
        get("/v1/session/info/ID", info),
        get("/v1/session/node/NODE", of_node),
        get("/v1/session/list", list),
    ]
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Creation {
    #[serde(deserialize_with = "unless_empty")]
    lock_delay: Option<Span>,
    node: String,
    name: String,
    /// The old name of `node_checks`.
    checks: Option<Vec<String>>,
    node_checks: Option<Vec<String>>,
    service_checks: Vec<ServiceCheck>,
    behavior: String,
    #[serde(rename = "TTL")]
    ttl: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ServiceCheck {
    #[serde(rename = "ID")]
    id: String,
}

impl Creation {
    /// The session, with an id that is still free.
    fn session(self, own_node: &str, ttl_min: Duration) -> Result<Session, Failure> {
        let behavior = match self.behavior.as_str() {
            "" | "release" => Behavior::Release,
            "delete" => Behavior::Delete,
            other => return Err(Failure::bad(format!("Invalid Behavior setting {other:?}"))),
        };
        let ttl = ttl(&self.ttl, ttl_min)?;
        let node_checks = self.node_checks.or(self.checks);
        Ok(Session {
            id: uuid::draw()?,
            name: self.name,
            node: if self.node.is_empty() {
                own_node.to_owned()
            } else {
                self.node
            },
            lock_delay: u64::try_from(lock_delay(self.lock_delay).as_nanos())
                .expect("a minute has fewer"),
            behavior: behavior.into(),
            ttl: if ttl.is_zero() {
                String::new()
            } else {
                self.ttl
            },
            ttl_nanos: u64::try_from(ttl.as_nanos()).expect("a day has fewer"),
            // An empty list means none.
            node_checks: node_checks.unwrap_or_else(|| vec![SERF_HEALTH.to_owned()]),
            service_checks: self
                .service_checks
                .into_iter()
                .map(|check| check.id)
                .collect(),
            ..Session::default()
        })
    }
}

/// An empty string means that the client gave no value. Zero is a value.
fn unless_empty<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Span>, D::Error> {
    match Value::deserialize(deserializer)? {
        Value::String(text) if text.is_empty() => Ok(None),
        value => Span::deserialize(value).map(Some).map_err(D::Error::custom),
    }
}

/// Numbers that are too small for nanoseconds are seconds.
fn lock_delay(span: Option<Span>) -> Duration {
    let delay = match span {
        None => LOCK_DELAY,
        Some(Span {
            nanos,
            is_number: true,
        }) if nanos < 1_000 => Duration::from_secs(nanos),
        Some(Span { nanos, .. }) => Duration::from_nanos(nanos),
    };
    delay.min(LOCK_DELAY_MAX)
}

fn ttl(text: &str, ttl_min: Duration) -> Result<Duration, Failure> {
    if text.is_empty() {
        return Ok(Duration::ZERO);
    }
    let ttl = duration::parse(text);
    let ttl = ttl.ok_or_else(|| Failure::bad(format!("Invalid Session TTL '{text}'")))?;
    if !ttl.is_zero() && !(ttl_min..=TTL_MAX).contains(&ttl) {
        let (nanos, min, max) = (
            ttl.as_nanos(),
            duration::text(ttl_min),
            duration::text(TTL_MAX),
        );
        return Err(Failure::internal(format!(
            "Invalid Session TTL '{nanos}', must be between [{min}={max}]"
        )));
    }
    Ok(ttl)
}

async fn create(mut call: Call) -> Outcome {
    let body: Creation = call.json().await?;
    let session = body.session(&call.owner().node, call.server.agent.limits.session_ttl_min)?;
    call.caller
        .check(Resource::Session, &session.node, Access::Write)?;
    let id = session.id.clone();
    match call.datacenter.commit([Op::CreateSession(session)]).await? {
        Ok(_) => Ok(Answer::json(&Created { id })),
        Err(refusals) => Err(refusal::failure(&refusals)),
    }
}

#[derive(Serialize)]
struct Created {
    #[serde(rename = "ID")]
    id: String,
}

/// The id in the path. The name of a session would else look like a session that has ended.
fn id_of(call: &Call) -> Result<&str, Failure> {
    let id = call.name_or("Missing session")?;
    match id.len() {
        36 => Ok(id),
        _ => Err(Failure::bad(format!(
            "{id:?} is not a session id: it must have 36 characters"
        ))),
    }
}

async fn destroy(call: Call) -> Outcome {
    let id = id_of(&call)?.to_owned();
    if call.caller.rules.is_some() {
        call.datacenter.fresh().await?;
        let catalog = call.datacenter.keyspace.catalog();
        let Some(session) = catalog.session(&id) else {
            return Ok(Answer::yes(true));
        };
        let node = &session.node;
        call.caller.check(Resource::Session, node, Access::Write)?;
    }
    match call.datacenter.commit([Op::DestroySession(id)]).await? {
        Ok(_) => Ok(Answer::yes(true)),
        Err(refusals) => Err(refusal::failure(&refusals)),
    }
}

async fn renew(call: Call) -> Outcome {
    let id = id_of(&call)?;
    let datacenter = &call.datacenter;
    // The leader decides whether a lease exists, so a session that this member knows needs no read barrier.
    for is_fresh in [false, true] {
        if is_fresh {
            datacenter.fresh().await?;
        }
        let session = datacenter.keyspace.catalog().session(id).cloned();
        let Some(session) = session.filter(|session| is_fresh || session.lease != 0) else {
            continue;
        };
        call.caller
            .check(Resource::Session, &session.node, Access::Write)?;
        let renewed = timeout(LEADER_WAIT, async {
            loop {
                if let Some(seconds) = datacenter.keyspace.renew_lease(session.lease).await? {
                    return Ok::<_, Failure>(seconds);
                }
                sleep(LEADING_POLL).await;
            }
        });
        if session.lease == 0 || renewed.await.map_err(|_| Failure::no_leader())?? != 0 {
            return Ok(Answer::json(&[SessionShape::of(&session)]));
        }
    }
    Err(Failure::missing(format!("Session id '{id}' not found")))
}

async fn info(call: Call) -> Outcome {
    let id = id_of(&call)?.to_owned();
    call.ask(Subject::Sessions, move |view| {
        let session = view.catalog.session(&id);
        let shown = session.filter(|session| view.shows(Resource::Session, &session.node));
        let shown: Vec<_> = shown
            .into_iter()
            .map(|session| SessionShape::of(session))
            .collect();
        Ok(Answer::json(&shown))
    })
    .await
}

async fn of_node(call: Call) -> Outcome {
    let node = call.name_or("Missing node name")?.to_owned();
    call.ask(Subject::Node(node.clone()), move |view| {
        let stored = view.catalog.node_in_any_case(&node);
        let name = stored.map_or(&node, |stored| &stored.name);
        let may = view.shows(Resource::Session, name);
        let shown = view.catalog.sessions_of(name).filter(|_| may);
        let shown: Vec<_> = shown.map(|session| SessionShape::of(session)).collect();
        Ok(Answer::json(&shown))
    })
    .await
}

async fn list(call: Call) -> Outcome {
    call.ask(Subject::Sessions, |view| {
        let sessions = view.catalog.sessions();
        let shown = sessions.filter(|session| view.shows(Resource::Session, &session.node));
        let shown: Vec<_> = shown.map(|session| SessionShape::of(session)).collect();
        Ok(Answer::json(&shown))
    })
    .await
}

/// A session as all routes write it.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct SessionShape<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    name: &'a str,
    node: &'a str,
    lock_delay: u64,
    behavior: &'static str,
    #[serde(rename = "TTL")]
    ttl: &'a str,
    node_checks: &'a [String],
    /// None for an empty list: clients tell them apart.
    service_checks: Option<Vec<Bound<'a>>>,
    create_index: u64,
    modify_index: u64,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Bound<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    namespace: &'static str,
}

impl<'a> SessionShape<'a> {
    fn of(session: &'a Session) -> Self {
        let bound = |id: &'a String| Bound { id, namespace: "" };
        let checks: Vec<_> = session.service_checks.iter().map(bound).collect();
        Self {
            id: &session.id,
            name: &session.name,
            node: &session.node,
            lock_delay: session.lock_delay,
            behavior: match session.behavior() {
                Behavior::Release => "release",
                Behavior::Delete => "delete",
            },
            ttl: &session.ttl,
            node_checks: &session.node_checks,
            service_checks: (!checks.is_empty()).then_some(checks),
            create_index: session.create_index,
            modify_index: session.modify_index,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_delays_are_seconds_nanoseconds_or_text() {
        let read = |json: &str| {
            let body: Creation = crate::json::read(json.as_bytes()).unwrap();
            lock_delay(body.lock_delay)
        };
        let seconds = Duration::from_secs;
        assert_eq!(read("{}"), seconds(15));
        assert_eq!(read(r#"{"LockDelay": null}"#), seconds(15));
        assert_eq!(read(r#"{"LockDelay": ""}"#), seconds(15));
        assert_eq!(read(r#"{"LockDelay": 0}"#), seconds(0));
        assert_eq!(read(r#"{"LockDelay": "0s"}"#), seconds(0));
        assert_eq!(read(r#"{"LockDelay": "15000ms"}"#), seconds(15));
        assert_eq!(read(r#"{"lock_delay": "1ms"}"#), Duration::from_millis(1));
        assert_eq!(read(r#"{"lockdelay": 5}"#), seconds(5));
        assert_eq!(read(r#"{"lockdelay": "5"}"#), seconds(5));
        assert_eq!(read(r#"{"LockDelay": 5000000000}"#), seconds(5));
        assert_eq!(read(r#"{"LockDelay": "5m"}"#), seconds(60));
    }

    #[test]
    fn ttl_out_of_bounds_is_refused_in_the_words_that_clients_look_for() {
        let min = Duration::from_secs(10);
        let refused = ttl("5s", min).unwrap_err();
        let text = "Invalid Session TTL '5000000000', must be between [10s=24h0m0s]";
        assert_eq!(refused, Failure::internal(text));
        assert_eq!(ttl("24h0m1s", min).unwrap_err().status, 500);
        assert_eq!(ttl("soon", min).unwrap_err().status, 400);
        assert_eq!(ttl("24h", min), Ok(TTL_MAX));
        assert_eq!(ttl("", min), Ok(Duration::ZERO));
    }

    #[test]
    fn checks_default_to_the_nodes_health_unless_a_list_is_given() {
        let read = |json: &str| {
            let body: Creation = crate::json::read(json.as_bytes()).unwrap();
            let session = body.session("own", Duration::ZERO).unwrap();
            (session.node_checks, session.service_checks)
        };
        let none = Vec::<String>::new();
        assert_eq!(read(""), (vec![SERF_HEALTH.into()], none.clone()));
        assert_eq!(read(r#"{"NodeChecks": []}"#), (none.clone(), none.clone()));
        assert_eq!(
            read(r#"{"Checks": ["a"]}"#),
            (vec!["a".into()], none.clone())
        );
        let both = read(r#"{"ServiceChecks": [{"ID": "b", "Namespace": ""}]}"#);
        assert_eq!(both, (vec![SERF_HEALTH.into()], vec!["b".into()]));
    }
}
