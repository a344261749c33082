//! The plain HTTP pages: health, version, metrics.

use std::fmt::Write;

use axum::extract::Request;
use axum::response::{IntoResponse, Response as PageResponse};
use http::header::{ALLOW, CONTENT_TYPE};
use http::{Method, StatusCode};
use rustix::process::{Resource, getrlimit};

use super::health;
use super::metrics::Metrics;
use crate::ApiError;
use crate::api::{EtcdApi, Gauges, STORAGE_VERSION, VERSION};
use crate::pb::etcdserverpb as pb;

/// What the pages look at of a request.
pub(super) struct Line {
    method: Method,
    path: String,
    query: String,
}

impl Line {
    pub(super) fn of(request: &Request) -> Self {
        Self {
            method: request.method().clone(),
            path: request.uri().path().to_owned(),
            query: request.uri().query().unwrap_or_default().to_owned(),
        }
    }

    /// The values given for a name; a name without a value counts as an empty one.
    fn values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let pairs = self
            .query
            .split('&')
            .map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        pairs
            .filter(move |(key, _)| *key == name)
            .map(|(_, value)| value)
    }

    fn excludes(&self, what: &str) -> bool {
        self.values("exclude")
            .any(|value| value.eq_ignore_ascii_case(what))
    }
}

/// Answers with the page that a request asks for.
pub(super) async fn answer(api: &EtcdApi, metrics: &Metrics, line: &Line) -> PageResponse {
    let path = line.path.as_str();
    let (head, check) = match path[1.min(path.len())..].split_once('/') {
        Some((head, check)) => (head, check),
        None => (path.trim_start_matches('/'), ""),
    };
    let page = matches!(
        (head, check),
        ("health" | "version" | "metrics", "") | ("debug", "vars")
    ) || matches!(head, "livez" | "readyz");
    if !page {
        return (StatusCode::NOT_FOUND, "404 page not found\n").into_response();
    }
    if line.method != Method::GET {
        let allow = [(ALLOW, "GET")];
        return (
            StatusCode::METHOD_NOT_ALLOWED,
            allow,
            "Method Not Allowed\n",
        )
            .into_response();
    }
    match head {
        "health" => health(api, metrics, line).await,
        "version" => version(),
        "debug" => variables(&api.gauges()),
        "metrics" => (
            [(CONTENT_TYPE, "text/plain; version=0.0.4")],
            metrics.render(&api.gauges(), &api.details()),
        )
            .into_response(),
        "livez" => {
            checks(
                api,
                metrics,
                ("livez", &["serializable_read", "progress"]),
                check,
                line,
            )
            .await
        }
        _ => {
            let all = [
                "data_corruption",
                "serializable_read",
                "linearizable_read",
                "non_learner",
            ];
            checks(api, metrics, ("readyz", &all), check, line).await
        }
    }
}

fn version() -> PageResponse {
    let cluster = format!(
        "{}.0",
        &VERSION[..VERSION.rfind('.').unwrap_or(VERSION.len())]
    );
    axum::Json(serde_json::json!({
        "etcdserver": VERSION,
        "etcdcluster": cluster,
        "storage": STORAGE_VERSION,
    }))
    .into_response()
}

/// The variables of etcd's `/debug/vars`, without Go's own and without the command line, which may hold secrets.
fn variables(gauges: &Gauges) -> PageResponse {
    let role = match (gauges.is_leader, gauges.is_learner) {
        (true, _) => "StateLeader",
        (_, true) => "StateLearner",
        _ => "StateFollower",
    };
    axum::Json(serde_json::json!({
        "file_descriptor_limit": getrlimit(Resource::Nofile).current,
        "raft.status": {
            "raftState": role,
            "commit": gauges.committed,
            "applied": gauges.applied,
        },
    }))
    .into_response()
}

async fn health(api: &EtcdApi, metrics: &Metrics, line: &Line) -> PageResponse {
    let asks = |name| line.values(name).next().and(metrics.health());
    if let Some(source) = asks("follow") {
        return health::follow(source);
    }
    if let Some(source) = asks("events") {
        return health::events(source);
    }
    let serializable = line.values("serializable").any(|value| value == "true");
    let reason = unhealthy(api, line, serializable).await;
    metrics.series.count_health(reason.is_none());
    let status = if reason.is_none() {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    let healthy = if reason.is_none() { "true" } else { "false" };
    let body = serde_json::json!({ "health": healthy, "reason": reason.unwrap_or_default() });
    if let Some(source) = asks("detail") {
        let body = health::beside(&body.to_string(), &source.detail());
        return (status, [(CONTENT_TYPE, "application/json")], body).into_response();
    }
    (status, axum::Json(body)).into_response()
}

async fn unhealthy(api: &EtcdApi, line: &Line, serializable: bool) -> Option<String> {
    for member in api.alarms() {
        // Another member's damage is no reason to take this one out of service.
        let elsewhere = member.alarm() == pb::AlarmType::Corrupt && api.is_sound();
        let name = member.alarm().as_str_name();
        if !elsewhere && !line.excludes(name) {
            return Some(format!("ALARM {name}"));
        }
    }
    if !serializable && !api.has_leader() {
        return Some("RAFT NO LEADER".to_owned());
    }
    let failed = read(api, serializable).await.err();
    failed.map(|error| format!("RANGE ERROR:{error}"))
}

/// The read by which etcd's probes look whether a member serves: a key that nobody writes.
async fn read(api: &EtcdApi, serializable: bool) -> Result<(), String> {
    let key = "health".into();
    let request = pb::RangeRequest {
        key,
        limit: 1,
        serializable,
        ..Default::default()
    };
    let read = match api.is_store() {
        true => api
            .member_list(pb::MemberListRequest {
                linearizable: !serializable,
            })
            .await
            .map(drop),
        false => api.range(request).await.map(drop),
    };
    match read {
        // Who may not read it is answered all the same; a probe has no user.
        Ok(()) | Err(ApiError::UserEmpty | ApiError::PermissionDenied) => Ok(()),
        Err(error) => Err(error.to_string()),
    }
}

async fn check(api: &EtcdApi, metrics: &Metrics, name: &str) -> Result<(), String> {
    match name {
        "progress" => {
            let stall = metrics.health().and_then(|source| source.stall());
            stall.map_or(Ok(()), Err)
        }
        "serializable_read" => read(api, true).await,
        "linearizable_read" => read(api, false).await,
        "non_learner" => {
            if api.is_learner() && !api.is_store() {
                Err("this member is a learner".to_owned())
            } else {
                Ok(())
            }
        }
        _ => {
            if api.is_sound() {
                Ok(())
            } else {
                Err("alarm CORRUPT is raised".to_owned())
            }
        }
    }
}

async fn checks(
    api: &EtcdApi,
    metrics: &Metrics,
    (page, all): (&str, &[&str]),
    only: &str,
    line: &Line,
) -> PageResponse {
    if !only.is_empty() && !all.contains(&only) {
        return (StatusCode::NOT_FOUND, "404 page not found\n").into_response();
    }
    let wanted = all.iter().filter(|name| only.is_empty() || **name == only);
    let (mut report, mut failed) = (String::new(), false);
    for name in wanted.filter(|name| !line.excludes(name)) {
        let result = check(api, metrics, name).await;
        metrics.series.count_check(page, name, result.is_ok());
        let line = match result {
            Ok(()) => format!("[+]{name} ok"),
            Err(reason) => {
                failed = true;
                format!("[-]{name} failed: {reason}")
            }
        };
        writeln!(report, "{line}").expect("writing to a string does not fail");
    }
    if failed {
        return (StatusCode::SERVICE_UNAVAILABLE, report).into_response();
    }
    let verbose = line.values("verbose").next().is_some();
    if verbose {
        format!("{report}ok\n")
    } else {
        "ok\n".to_owned()
    }
    .into_response()
}
