//! A Consul keyspace on a server, through Consul's HTTP API, so that its ACLs apply.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, Bytes};
use flotilla_cli_common::failure::Cause;
use http::header::HOST;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use multiraft::tls::ClientTls;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio::time::timeout;

use super::json::each_element;
use super::out::note;
use super::record::{Record, from_base64};
use super::store::{Event, Kind, Notify, Store, Visit, Watch, WriteError, outcome_unknown};
use crate::failure::{Failure, chain};
use crate::text::escaped;

/// How long the server holds a blocking query. It adds up to a sixteenth.
const WAIT: Duration = Duration::from_secs(30);
/// Bytes of an error's text.
const ERROR_BYTES_MAX: u64 = 4 << 10;
/// Bytes of an agent's description of itself.
const AGENT_BYTES_MAX: u64 = 1 << 20;

pub(super) struct Consul {
    pub(super) uri: Uri,
    /// None for the listener's own.
    pub(super) datacenter: Option<String>,
    pub(super) token: Option<HeaderValue>,
    pub(super) tls: Option<ClientTls>,
    pub(super) timeout: Duration,
    pub(super) runtime: Runtime,
}

/// The behaviour of a read if the ACLs hide some of its keys.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Hidden {
    Warn,
    Fail,
}

/// The body of a response, read as it arrives.
struct Body<'a> {
    consul: &'a Consul,
    incoming: Incoming,
    chunk: Bytes,
}

impl Read for Body<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let consul = self.consul;
            let next = async { timeout(consul.timeout, self.incoming.frame()).await };
            let Some(frame) = consul.runtime.block_on(next)? else {
                return Ok(0);
            };
            let frame = frame.map_err(io::Error::other)?;
            self.chunk = frame.into_data().unwrap_or_default();
        }
        let count = buffer.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}

/// The path of a key. Slashes are encoded too, so that nothing on the way normalizes them.
fn path_of(key: &[u8], query: &str) -> String {
    format!("/v1/kv/{}?{query}", percent_encode(key, NON_ALPHANUMERIC))
}

impl Consul {
    fn failed(&self, reason: &str) -> Failure {
        Failure::failed(self.uri.to_string().trim_end_matches('/'), reason)
    }

    /// Sends a request on a new connection. `path` ends with a query, and `wait` is how long the server may block.
    fn send(
        &self,
        method: Method,
        mut path: String,
        body: Bytes,
        wait: Duration,
    ) -> Result<Response<Body<'_>>, Failure> {
        if let Some(name) = &self.datacenter {
            path = format!(
                "{path}&dc={}",
                percent_encode(name.as_bytes(), NON_ALPHANUMERIC)
            );
        }
        let is_write = method != Method::GET;
        let host = self.uri.authority().map_or("", |host| host.as_str());
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(HOST, host);
        if let Some(token) = &self.token {
            request = request.header("x-consul-token", token.clone());
        }
        let request = request.body(Full::new(body));
        let request = request.map_err(|error| self.failed(&chain(&error)))?;
        let interrupted = |reason: &str| match is_write {
            true => outcome_unknown(self.failed(reason)),
            false => self.failed(reason),
        };
        let exchange = async {
            let opened = flotilla_cli_common::http::connect(&self.uri, self.tls.as_ref()).await;
            let mut sender = opened.map_err(|reason| self.failed(&reason))?;
            let response = sender.send_request(request).await;
            response.map_err(|error| interrupted(&chain(&error)))
        };
        let limited = async { timeout(self.timeout + wait, exchange).await };
        let response = self.runtime.block_on(limited);
        let response = response.map_err(|_| interrupted("no response"))??;
        Ok(response.map(|incoming| Body {
            consul: self,
            incoming,
            chunk: Bytes::new(),
        }))
    }

    fn refused(&self, response: Response<Body<'_>>) -> Failure {
        let (status, mut text) = (response.status(), Vec::new());
        // The status is enough if the text cannot be read.
        let _ = (response.into_body().take(ERROR_BYTES_MAX)).read_to_end(&mut text);
        let advice = match status {
            StatusCode::FORBIDDEN => "; set CONSUL_HTTP_TOKEN or --consul-token",
            StatusCode::PAYLOAD_TOO_LARGE => {
                "; the server's limits.kv_max_value_size sets the limit"
            }
            StatusCode::TEMPORARY_REDIRECT => {
                "no key has this name; remove leading and double slashes"
            }
            _ => "",
        };
        self.failed(&format!("{status}: {}{advice}", escaped(text.trim_ascii())))
    }

    /// The id of the node that answers; none if it does not tell, for example because the token may not read it.
    pub(super) fn node_id(&self) -> Result<Option<String>, Failure> {
        let path = "/v1/agent/self?".to_owned();
        let response = self.send(Method::GET, path, Bytes::new(), Duration::ZERO)?;
        let mut json = Vec::new();
        let read = (response.into_body().take(AGENT_BYTES_MAX)).read_to_end(&mut json);
        read.map_err(|error| self.failed(&chain(&error)))?;
        let agent: Value = serde_json::from_slice(&json).unwrap_or_default();
        Ok(agent["Config"]["NodeID"].as_str().map(str::to_owned))
    }

    /// Visits the elements of a linearizable read, and returns its index.
    fn read(
        &self,
        key: &[u8],
        query: &str,
        wait: Duration,
        hidden: Hidden,
        visit: &mut dyn FnMut(Value) -> Result<(), Failure>,
    ) -> Result<u64, Failure> {
        let path = path_of(key, &format!("consistent{query}"));
        let response = self.send(Method::GET, path, Bytes::new(), wait)?;
        let headers = response.headers();
        let index = headers.get("x-consul-index");
        let index = index.and_then(|index| index.to_str().ok()?.parse::<u64>().ok());
        if wait.is_zero() && headers.contains_key("x-consul-results-filtered-by-acls") {
            if hidden == Hidden::Fail {
                return Err(self.failed(
                    "the ACL token may not read some keys; use a token that may read all of them, or a narrower prefix",
                ));
            }
            note("warning: the ACL token may not read some keys, so they are left out");
        }
        match (response.status(), index) {
            (StatusCode::OK, Some(index)) => {
                let invalid = |error: serde_json::Error| self.failed(&error.to_string());
                each_element(&mut BufReader::new(response.into_body()), visit, &invalid)?;
                Ok(index)
            }
            (StatusCode::NOT_FOUND, Some(index)) => Ok(index),
            // The name matches nothing, and the server suggests one without empty segments. That is another key.
            (StatusCode::TEMPORARY_REDIRECT, _) if wait.is_zero() => Ok(0),
            _ => Err(self.refused(response)),
        }
    }

    /// One response is one snapshot.
    fn list(&self, prefix: &Bytes, hidden: Hidden, visit: Visit<'_>) -> Result<(), Failure> {
        let read = self.read(prefix, "&recurse", Duration::ZERO, hidden, &mut |entry| {
            let record = self.record(&entry)?;
            // The API replaces bytes that are not UTF-8, so the name may not be the key's.
            let name = String::from_utf8_lossy(&record.key);
            if name.contains(char::REPLACEMENT_CHARACTER) && self.get(&record.key)?.is_none() {
                return Err(Failure::Failed(format!(
                    "the key {} is not valid UTF-8, so Consul's API cannot list it; stop the server and use --data-dir",
                    escaped(&record.key)
                )));
            }
            visit(record)
        });
        read.map(drop)
    }

    fn change(&self, method: Method, path: String, body: Bytes) -> Result<(), WriteError> {
        let response = self.send(method, path, body, Duration::ZERO);
        let response = response.map_err(WriteError::Other)?;
        match response.status() {
            StatusCode::OK => Ok(()),
            StatusCode::PAYLOAD_TOO_LARGE => Err(WriteError::TooLarge(self.refused(response))),
            StatusCode::FORBIDDEN => Err(WriteError::Other(
                self.refused(response).because(Cause::Denied),
            )),
            status if status.is_server_error() => {
                Err(WriteError::Other(outcome_unknown(self.refused(response))))
            }
            _ => Err(WriteError::Other(self.refused(response))),
        }
    }

    fn record(&self, entry: &Value) -> Result<Record, Failure> {
        let text = |field: &str| entry[field].as_str().unwrap_or_default();
        Ok(Record {
            key: text("Key").to_owned().into(),
            value: from_base64("Value", text("Value")).map_err(|reason| self.failed(&reason))?,
            lease: text("Session").to_owned(),
            flags: entry["Flags"].as_u64().unwrap_or(0),
            place: String::new(),
        })
    }
}

impl Store for Consul {
    fn kind(&self) -> Kind {
        Kind::Consul
    }

    fn get(&self, key: &Bytes) -> Result<Option<Record>, Failure> {
        let mut found = None;
        self.read(key, "", Duration::ZERO, Hidden::Warn, &mut |entry| {
            let key = key.clone();
            found = Some(Record {
                key,
                ..self.record(&entry)?
            });
            Ok(())
        })?;
        Ok(found)
    }

    fn scan(&self, prefix: &Bytes, visit: Visit<'_>) -> Result<(), Failure> {
        self.list(prefix, Hidden::Warn, visit)
    }

    fn scan_all(&self, prefix: &Bytes, visit: Visit<'_>) -> Result<(), Failure> {
        self.list(prefix, Hidden::Fail, visit)
    }

    fn write(&self, records: &[Record]) -> Result<(), WriteError> {
        // A transaction has its values in base64, so a value at the size limit would not fit into one.
        if let [record] = records {
            let path = path_of(&record.key, &format!("flags={}", record.flags));
            return self.change(Method::PUT, path, record.value.clone());
        }
        let operation = |record: &Record| {
            let key = String::from_utf8_lossy(&record.key);
            let value = STANDARD.encode(&record.value);
            json!({ "KV": { "Verb": "set", "Key": key, "Value": value, "Flags": record.flags } })
        };
        let body = Value::Array(records.iter().map(operation).collect()).to_string();
        self.change(Method::PUT, "/v1/txn?".to_owned(), body.into())
    }

    /// The API does not report a count, so this counts the keys just before it deletes them.
    fn delete(&self, key: &Bytes, is_prefix: bool) -> Result<u64, Failure> {
        let (list, delete) = if is_prefix {
            ("&keys", "recurse")
        } else {
            ("", "")
        };
        let mut count = 0;
        self.read(key, list, Duration::ZERO, Hidden::Warn, &mut |_| {
            count += 1;
            Ok(())
        })?;
        self.change(Method::DELETE, path_of(key, delete), Bytes::new())?;
        Ok(count)
    }

    /// Consul keeps no history. This compares the results of blocking queries, so it reports only the latest change of each key.
    fn watch(&self, request: &Watch, notify: Notify<'_>) -> Result<(), Failure> {
        if request.from_revision.is_some() {
            let text = "--from-revision needs an etcd keyspace: a Consul keyspace keeps no history";
            return Err(Failure::Usage(text.to_owned()));
        }
        let recurse = if request.is_prefix { "&recurse" } else { "" };
        let (mut known, mut index) = (BTreeMap::<Bytes, u64>::new(), None::<u64>);
        loop {
            let (query, wait) = match index {
                Some(index) => {
                    let query = format!("{recurse}&index={index}&wait={}s", WAIT.as_secs());
                    (query, WAIT + WAIT / 16)
                }
                None => (recurse.to_owned(), Duration::ZERO),
            };
            let (mut present, mut events) = (BTreeMap::new(), Vec::new());
            let newest = self.read(&request.key, &query, wait, Hidden::Warn, &mut |entry| {
                let record = self.record(&entry)?;
                let revision = entry["ModifyIndex"].as_u64().unwrap_or(0);
                present.insert(record.key.clone(), revision);
                if known.remove(&record.key) != Some(revision) && index.is_some() {
                    events.push(Event {
                        revision,
                        is_last: None,
                        is_delete: false,
                        record,
                    });
                }
                Ok(())
            })?;
            let deleted = std::mem::replace(&mut known, present);
            events.extend(deleted.into_keys().map(|key| Event {
                revision: newest,
                is_last: None,
                is_delete: true,
                record: Record::new(key, Bytes::new()),
            }));
            events.sort_by_key(|event| event.revision);
            for event in events {
                if !notify(event)? {
                    return Ok(());
                }
            }
            // Index 0 would not block.
            if index.replace(newest.max(1)).is_none() {
                note(&format!("watching from index {}", newest + 1));
            }
        }
    }
}
