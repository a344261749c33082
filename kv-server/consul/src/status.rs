//! `/v1/status`: who leads a datacenter, and who may.

use flotilla_http::Content;
use http::header::CONTENT_TYPE;
use http::{Response, StatusCode};
use raft_log::NodeId;

use crate::answer::{Answer, Outcome, Stream};
use crate::request::Call;
use crate::route::{Route, get};
use crate::server::{Consul, Datacenter};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        get("/v1/status/leader", leader),
        get("/v1/status/peers", peers),
    ]
}

/// The API of a server that waits to form or join a cluster. Without it, requests would wait in the backlog for as long.
pub(crate) fn unformed(path: &str) -> Response<Content<Stream>> {
    let (status, kind, text) = match path {
        "/v1/status/leader" => (StatusCode::OK, "application/json", "\"\""),
        "/v1/status/peers" => (StatusCode::OK, "application/json", "[]"),
        _ => (
            StatusCode::INTERNAL_SERVER_ERROR,
            "text/plain; charset=utf-8",
            "No cluster leader: this server is waiting to form or join a cluster; its log has the reason",
        ),
    };
    let response = Response::builder()
        .status(status)
        .header(CONTENT_TYPE, kind);
    // A client agent then reports the text.
    let response = response.header(crate::protocol::AGENT, "1");
    response
        .body(Content::Whole(text.into(), None))
        .expect("the headers are valid")
}

async fn leader(call: Call) -> Outcome {
    let leader = leader_of(&call.server, &call.datacenter);
    Ok(Answer::json(&leader.unwrap_or_default()))
}

async fn peers(call: Call) -> Outcome {
    let voters = call.datacenter.keyspace.status().voters;
    let addresses = voters.into_iter();
    let addresses = addresses.filter_map(|voter| address(&call.server, &call.datacenter, voter));
    Ok(Answer::json(&addresses.collect::<Vec<_>>()))
}

/// The host and the port of the member that leads, as far as this one knows.
pub(crate) fn leader_of(server: &Consul, datacenter: &Datacenter) -> Option<String> {
    let leader = datacenter.keyspace.status().leader?;
    address(server, datacenter, leader)
}

/// Where a member listens for others.
pub(crate) fn address(server: &Consul, datacenter: &Datacenter, member: NodeId) -> Option<String> {
    if member == datacenter.keyspace.status().node {
        let host = &server.agent.address;
        let port = server.agent.ports.server;
        return Some(match host.contains(':') {
            true => format!("[{host}]:{port}"),
            false => format!("{host}:{port}"),
        });
    }
    let members = server.cluster.members();
    let member = members.into_iter().find(|other| other.id == member.0)?;
    let url = member.peer_ur_ls.first()?.parse::<http::Uri>().ok()?;
    url.authority().map(ToString::to_string)
}
