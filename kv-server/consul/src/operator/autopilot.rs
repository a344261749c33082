//! `/v1/operator/autopilot`: settings, which are kept for Consul's clients, and the health of members.
//!
//! Members are removed by operators alone, so the settings about dead ones have no effect.

use std::collections::BTreeMap;
use std::time::Duration;

use flotilla_keyspace::consul::{Document, DocumentOperation, Kind, Op, Subject, Verb, Why};
use http::StatusCode;
use serde::{Deserialize, Serialize, Serializer};

use super::servers::{Server, servers};
use crate::answer::{Answer, Outcome};
use crate::duration::{self, Span};
use crate::object::Object;
use crate::permission::{Access, Resource};
use crate::refusal;
use crate::request::{Call, Consistency};
use crate::route::{Route, get, put};

const PATH: &str = "/v1/operator/autopilot/configuration";
/// The setting in the catalog.
const NAME: &[u8] = b"autopilot";
/// Go's time of nothing.
const NEVER: &str = "0001-01-01T00:00:00Z";

pub(super) fn routes() -> Vec<Route> {
    vec![
        get(PATH, read),
        put(PATH, write),
        get("/v1/operator/autopilot/health", health),
        get("/v1/operator/autopilot/state", state),
    ]
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Settings {
    cleanup_dead_servers: bool,
    #[serde(serialize_with = "span")]
    last_contact_threshold: Span,
    max_trailing_logs: u64,
    min_quorum: u64,
    #[serde(serialize_with = "span")]
    server_stabilization_time: Span,
    redundancy_zone_tag: String,
    disable_upgrade_migration: bool,
    upgrade_version_tag: String,
    create_index: u64,
    modify_index: u64,
}

fn span<S: Serializer>(span: &Span, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&duration::text(Duration::from_nanos(span.nanos)))
}

impl Default for Settings {
    fn default() -> Self {
        let span = |nanos| Span {
            nanos,
            ..Span::default()
        };
        Self {
            cleanup_dead_servers: true,
            last_contact_threshold: span(200_000_000),
            max_trailing_logs: 250,
            min_quorum: 0,
            server_stabilization_time: span(10_000_000_000),
            redundancy_zone_tag: String::new(),
            disable_upgrade_migration: false,
            upgrade_version_tag: String::new(),
            create_index: 0,
            modify_index: 0,
        }
    }
}

async fn read(call: Call) -> Outcome {
    call.caller.check(Resource::Operator, "", Access::Read)?;
    call.ask(Subject::Documents(Kind::Setting), |view| {
        let stored = view.catalog.document(Kind::Setting, NAME);
        let settings = stored.and_then(|document| {
            let settings: Settings = crate::json::from_stored(&document.body).ok()?;
            Some(Settings {
                create_index: document.create_index,
                modify_index: document.modify_index,
                ..settings
            })
        });
        Ok(Answer::json(&settings.unwrap_or_default()))
    })
    .await
}

async fn write(mut call: Call) -> Outcome {
    call.caller.check(Resource::Operator, "", Access::Write)?;
    let index = call.parameters.number("cas", "Error parsing cas value")?;
    let settings: Settings = call.json().await?;
    let document = Document {
        kind: Kind::Setting as i32,
        name: NAME.into(),
        body: serde_json::to_vec(&settings)
            .expect("keys are strings")
            .into(),
        modify_index: index.unwrap_or_default(),
        ..Document::default()
    };
    let verb = if index.is_some() {
        Verb::Cas
    } else {
        Verb::Set
    };
    let operation = DocumentOperation {
        verb: verb as i32,
        document: Some(document),
    };
    match call.datacenter.commit([Op::Document(operation)]).await? {
        Ok(_) => Ok(Answer::yes(true)),
        Err(refusals)
            if refusals.iter().all(|refusal| {
                matches!(refusal.why, Why::OtherIndex | Why::Missing | Why::Exists)
            }) =>
        {
            Ok(Answer::yes(false))
        }
        Err(refusals) => Err(refusal::failure(&refusals)),
    }
}

/// The members, and how many of them may fail before nobody can write.
struct Health {
    servers: Vec<Server>,
    is_healthy: bool,
    tolerance: usize,
}

impl Health {
    async fn of(call: &Call) -> Result<Self, crate::answer::Failure> {
        call.caller.check(Resource::Operator, "", Access::Read)?;
        if call.consistency()? != Consistency::Stale {
            call.datacenter.fresh().await?;
        }
        Ok(Self::among(servers(&call.server, &call.datacenter)))
    }

    fn among(servers: Vec<Server>) -> Self {
        let voters = servers.iter().filter(|server| server.is_voter);
        let alive = voters.clone().filter(|server| server.is_alive).count();
        let quorum = voters.count() / 2 + 1;
        let has_leader = servers.iter().any(|server| server.is_leader);
        Self {
            is_healthy: has_leader && servers.iter().all(|server| server.is_alive),
            tolerance: alive.saturating_sub(quorum),
            servers,
        }
    }
}

fn serf_status(server: &Server) -> &'static str {
    if server.is_alive { "alive" } else { "failed" }
}

async fn health(call: Call) -> Outcome {
    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct Report<'a> {
        healthy: bool,
        failure_tolerance: usize,
        servers: Vec<OfServer<'a>>,
    }

    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct OfServer<'a> {
        #[serde(rename = "ID")]
        id: &'a str,
        name: &'a str,
        address: &'a str,
        serf_status: &'static str,
        version: &'a str,
        leader: bool,
        last_contact: &'static str,
        last_term: u64,
        last_index: u64,
        healthy: bool,
        voter: bool,
        stable_since: &'static str,
    }

    let health = Health::of(&call).await?;
    let group = call.datacenter.keyspace.status();
    let servers = health.servers.iter().map(|server| OfServer {
        id: &server.id,
        name: &server.node,
        address: &server.address,
        serf_status: serf_status(server),
        version: &call.server.agent.version,
        leader: server.is_leader,
        last_contact: "0s",
        last_term: group.term.0,
        last_index: group.last_index.0,
        healthy: server.is_alive,
        voter: server.is_voter,
        stable_since: NEVER,
    });
    let answer = Answer::json(&Report {
        healthy: health.is_healthy,
        failure_tolerance: health.tolerance,
        servers: servers.collect(),
    });
    Ok(match health.is_healthy {
        true => answer,
        false => answer.with_status(StatusCode::TOO_MANY_REQUESTS),
    })
}

async fn state(call: Call) -> Outcome {
    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct State<'a> {
        healthy: bool,
        failure_tolerance: usize,
        optimistic_failure_tolerance: usize,
        servers: Object<'a, OfServer<'a>>,
        leader: &'a str,
        voters: Vec<&'a str>,
    }

    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct OfServer<'a> {
        #[serde(rename = "ID")]
        id: &'a str,
        name: &'a str,
        address: &'a str,
        node_status: &'static str,
        version: &'a str,
        last_contact: &'static str,
        last_term: u64,
        last_index: u64,
        healthy: bool,
        stable_since: &'static str,
        read_replica: bool,
        status: &'static str,
        meta: BTreeMap<String, String>,
        node_type: &'static str,
    }

    let health = Health::of(&call).await?;
    let group = call.datacenter.keyspace.status();
    let catalog = call.datacenter.keyspace.catalog();
    let servers = health.servers.iter().map(|server| {
        let node = catalog.node(&server.node);
        let own = OfServer {
            id: &server.id,
            name: &server.node,
            address: &server.address,
            node_status: serf_status(server),
            version: &call.server.agent.version,
            last_contact: "0s",
            last_term: group.term.0,
            last_index: group.last_index.0,
            healthy: server.is_alive,
            stable_since: NEVER,
            read_replica: false,
            status: match (server.is_leader, server.is_voter) {
                (true, _) => "leader",
                (false, true) => "voter",
                (false, false) => "non-voter",
            },
            meta: node.map(|node| node.meta.clone()).unwrap_or_default(),
            node_type: "voter",
        };
        (server.id.as_str(), own)
    });
    let voters = health.servers.iter().filter(|server| server.is_voter);
    let leader = health.servers.iter().find(|server| server.is_leader);
    Ok(Answer::json(&State {
        healthy: health.is_healthy,
        failure_tolerance: health.tolerance,
        optimistic_failure_tolerance: health.tolerance,
        servers: Object(servers.collect()),
        leader: leader.map_or("", |leader| &leader.id),
        voters: voters.map(|server| server.id.as_str()).collect(),
    }))
}

#[cfg(test)]
mod tests {
    use raft_log::NodeId;

    use super::*;

    fn server(id: u64, is_voter: bool, is_alive: bool) -> Server {
        Server {
            member: NodeId(id),
            id: id.to_string(),
            node: id.to_string(),
            address: String::new(),
            is_leader: id == 1,
            is_voter,
            is_alive,
            is_self: false,
        }
    }

    #[test]
    fn tolerance_is_how_many_voters_more_may_fail() {
        let health = |alive: &[bool]| {
            let servers = (1..).zip(alive).map(|(id, alive)| server(id, true, *alive));
            let health = Health::among(servers.collect());
            (health.is_healthy, health.tolerance)
        };
        assert_eq!(health(&[true]), (true, 0));
        assert_eq!(health(&[true, true, true]), (true, 1));
        assert_eq!(health(&[true, true, false]), (false, 0));
        assert_eq!(health(&[true, false, true, true, true]), (false, 1));
    }

    #[test]
    fn settings_are_stored_and_written_as_clients_expect() {
        let text = serde_json::to_string(&Settings::default()).unwrap();
        assert!(text.contains(r#""LastContactThreshold":"200ms""#), "{text}");
        assert!(
            text.contains(r#""ServerStabilizationTime":"10s""#),
            "{text}"
        );
        let read: Settings = serde_json::from_str(&text).unwrap();
        assert_eq!(read.last_contact_threshold.nanos, 200_000_000);
    }
}
