//! A client of the API for tests: its requests take the way of real ones, from [`Front`] on. Behind it is a keyspace in memory.

mod agent;
mod catalog;
mod configuration;
mod conventions;
mod coordinate;
mod documentation;
mod event;
mod input;
mod keys;
mod letter_case;
mod sessions;
mod transactions;
mod waiting;

use std::sync::Arc;

use bytes::Bytes;
use flotilla_http::{Content, Received, Service};
use flotilla_keyspace::consul::{
    Check, CheckOperation, Node, NodeOperation, Op, PASSING, SERF_HEALTH,
};
use flotilla_keyspace::testing::{self, FakeCluster, Member};
use http::{HeaderMap, Request};
use http_body_util::BodyExt;
use serde_json::Value;

use crate::{Agent, Consul, Front};

/// A client of the datacenter `dc1`, whose only node is that of the agent.
pub(crate) struct Client {
    pub(crate) server: Arc<Consul>,
    /// What is behind the keyspace: time passes when it says so.
    pub(crate) member: Arc<Member>,
    front: Front,
}

/// An answer with all of its body.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl Client {
    /// Of an agent with the usual options.
    pub(crate) async fn new() -> Self {
        Self::of(Agent::default()).await
    }

    /// Of an agent.
    pub(crate) async fn of(agent: Agent) -> Self {
        let (keyspace, member) = testing::consul();
        let name = agent.node.clone();
        let server = Consul::new(
            agent,
            vec![("dc1".to_owned(), keyspace.clone())],
            Arc::new(FakeCluster::default()),
            keyspace,
        );
        let front = server.front("dc1").unwrap();
        let node = Node {
            name: name.clone(),
            address: "127.0.0.1".to_owned(),
            ..Node::default()
        };
        let check = Check {
            node: name,
            id: SERF_HEALTH.to_owned(),
            status: PASSING.to_owned(),
            ..Check::default()
        };
        let rows = [
            Op::Node(NodeOperation {
                node: Some(node),
                ..NodeOperation::default()
            }),
            Op::Check(CheckOperation {
                check: Some(check),
                ..CheckOperation::default()
            }),
        ];
        let done = server.datacenters[0].commit(rows).await.unwrap();
        assert!(done.is_ok(), "{done:?}");
        Self {
            server,
            member,
            front,
        }
    }

    /// Sends a request with a path that begins with `/v1`.
    pub(crate) async fn send(&self, method: &str, path: &str, body: impl Into<Bytes>) -> Reply {
        let request = Request::builder().method(method).uri(path);
        self.request(request.body(body.into()).unwrap()).await
    }

    /// Sends a request.
    pub(crate) async fn request(&self, request: Request<Bytes>) -> Reply {
        let answer = self.front.call(request.map(Received::from)).await;
        let (parts, body) = answer.into_parts();
        Reply {
            status: parts.status.as_u16(),
            headers: parts.headers,
            body: match body {
                Content::Whole(bytes, _) => bytes,
                Content::Stream(stream) => stream.collect().await.unwrap().to_bytes(),
            },
        }
    }

    pub(crate) async fn get(&self, path: &str) -> Reply {
        self.send("GET", path, "").await
    }

    pub(crate) async fn put(&self, path: &str, body: impl Into<Bytes>) -> Reply {
        self.send("PUT", path, body).await
    }

    pub(crate) async fn delete(&self, path: &str) -> Reply {
        self.send("DELETE", path, "").await
    }
}

impl Reply {
    pub(crate) fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    pub(crate) fn json(&self) -> Value {
        let json = serde_json::from_slice(&self.body);
        json.unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    pub(crate) fn header(&self, name: &str) -> &str {
        let value = self.headers.get(name);
        value.map_or("", |value| value.to_str().unwrap())
    }

    pub(crate) fn index(&self) -> u64 {
        self.header("x-consul-index").parse().unwrap()
    }
}
