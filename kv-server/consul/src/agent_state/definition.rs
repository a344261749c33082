//! A check as clients define it, as the agent keeps it, and as the runner does it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, Method};
use serde::{Deserialize, Serialize, Serializer};
use url::Url;

use crate::duration::{self, Span};
use crate::probe::{
    Definition, GrpcProbe, HttpProbe, Kind, OUTPUT_MAX, Probe, ScriptProbe, TcpProbe, Thresholds,
    Tls,
};

/// Shorter intervals are raised to it.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The default timeouts, as in Consul.
const TIMEOUT: Duration = Duration::from_secs(10);
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(30);
/// A service whose check is critical stays at least for so long.
const DEREGISTER_AFTER_MIN: Duration = Duration::from_secs(60);
/// Headers of an HTTP check at most.
const HEADERS_MAX: usize = 256;

/// A check in a request or in a file.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct CheckDefinition {
    #[serde(rename = "ID", skip_serializing_if = "String::is_empty")]
    pub(crate) id: String,
    #[serde(rename = "CheckID", skip_serializing_if = "String::is_empty")]
    pub(crate) check_id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) notes: String,
    /// The one that it begins with; none for `critical`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) status: String,
    #[serde(rename = "ServiceID", skip_serializing_if = "String::is_empty")]
    pub(crate) service_id: String,
    #[serde(
        rename = "TTL",
        deserialize_with = "crate::duration::with_unit",
        serialize_with = "span",
        skip_serializing_if = "is_zero"
    )]
    ttl: Span,
    #[serde(serialize_with = "span", skip_serializing_if = "is_zero")]
    interval: Span,
    #[serde(
        deserialize_with = "crate::duration::with_unit",
        serialize_with = "span",
        skip_serializing_if = "is_zero"
    )]
    timeout: Span,
    #[serde(rename = "HTTP", skip_serializing_if = "String::is_empty")]
    http: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    method: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    header: BTreeMap<String, Vec<String>>,
    #[serde(skip_serializing_if = "String::is_empty")]
    body: String,
    #[serde(skip_serializing_if = "is_default")]
    disable_redirects: bool,
    #[serde(rename = "TCP", skip_serializing_if = "String::is_empty")]
    tcp: String,
    #[serde(rename = "TCPUseTLS", skip_serializing_if = "is_default")]
    tcp_use_tls: bool,
    #[serde(rename = "GRPC", skip_serializing_if = "String::is_empty")]
    grpc: String,
    #[serde(rename = "GRPCUseTLS", skip_serializing_if = "is_default")]
    grpc_use_tls: bool,
    #[serde(rename = "TLSServerName", skip_serializing_if = "String::is_empty")]
    tls_server_name: String,
    #[serde(rename = "TLSSkipVerify", skip_serializing_if = "is_default")]
    tls_skip_verify: bool,
    #[serde(
        rename = "Args",
        alias = "ScriptArgs",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub(crate) args: Vec<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    alias_node: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    alias_service: String,
    #[serde(skip_serializing_if = "is_default")]
    success_before_passing: u32,
    #[serde(skip_serializing_if = "is_default")]
    failures_before_warning: u32,
    #[serde(skip_serializing_if = "is_default")]
    failures_before_critical: u32,
    #[serde(skip_serializing_if = "is_default")]
    output_max_size: usize,
    #[serde(serialize_with = "span", skip_serializing_if = "is_zero")]
    deregister_critical_service_after: Span,
    /// These four are not done here.
    #[serde(rename = "UDP", skip_serializing)]
    udp: String,
    #[serde(rename = "H2PING", skip_serializing)]
    h2_ping: String,
    #[serde(rename = "DockerContainerID", skip_serializing)]
    docker_container_id: String,
    #[serde(rename = "OSService", skip_serializing)]
    os_service: String,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn is_zero(span: &Span) -> bool {
    span.nanos == 0
}

fn span<S: Serializer>(span: &Span, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&text(*span))
}

fn text(span: Span) -> String {
    duration::text(Duration::from_nanos(span.nanos))
}

/// What the status of a check is that stands for another node or service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Alias {
    /// Empty for that of the agent.
    pub(crate) node: String,
    /// The id; empty for the node alone.
    pub(crate) service: String,
}

impl CheckDefinition {
    /// The id that it gets when it is registered by itself.
    pub(crate) fn own_id(&self) -> &str {
        let names = [&self.id, &self.check_id];
        let given = names.into_iter().find(|name| !name.is_empty());
        given.unwrap_or(&self.name)
    }

    /// The type of the check, as the catalog names it; none if it says nothing.
    ///
    /// # Errors
    /// It is of several types, or of one that is not done here.
    pub(crate) fn kind(&self) -> Result<&'static str, String> {
        let given = |text: &String| !text.is_empty();
        for (name, other) in [
            ("UDP", &self.udp),
            ("H2PING", &self.h2_ping),
            ("Docker", &self.docker_container_id),
            ("OSService", &self.os_service),
        ] {
            if given(other) {
                return Err(format!("flotilla: {name} checks are not supported"));
            }
        }
        let kinds = [
            ("ttl", self.ttl.nanos > 0),
            ("http", given(&self.http)),
            ("tcp", given(&self.tcp)),
            ("grpc", given(&self.grpc)),
            ("script", !self.args.is_empty()),
            (
                "alias",
                given(&self.alias_node) || given(&self.alias_service),
            ),
        ];
        let mut kinds = kinds.iter().filter(|(_, is_given)| *is_given);
        match (kinds.next(), kinds.next()) {
            (Some((kind, _)), None) => Ok(kind),
            (None, _) => Err(
                "Check type is missing: it must have one of TTL, HTTP, TCP, GRPC, Args, AliasNode and AliasService".to_owned(),
            ),
            (Some((one, _)), Some((other, _))) => {
                Err(format!("Check has two types, {one} and {other}"))
            }
        }
    }

    /// What it stands for, if it is an alias.
    pub(crate) fn alias(&self) -> Option<Alias> {
        let alias = Alias {
            node: self.alias_node.clone(),
            service: self.alias_service.clone(),
        };
        (self.kind() == Ok("alias")).then_some(alias)
    }

    /// The interval and the timeout in words, as the catalog has them; both are empty for checks that are not probed.
    pub(crate) fn times(&self) -> (String, String) {
        let shown = |span: Span| match span.nanos {
            0 => String::new(),
            _ => text(span),
        };
        match self.kind() {
            Ok("ttl" | "alias") | Err(_) => (String::new(), String::new()),
            Ok(_) => (shown(self.interval), shown(self.timeout)),
        }
    }

    /// What the runner does.
    ///
    /// # Errors
    /// What is wrong with it.
    pub(crate) fn compile(&self, is_of_file: bool) -> Result<Definition, String> {
        let after = Duration::from_nanos(self.deregister_critical_service_after.nanos);
        let deregister_after = (!after.is_zero()).then(|| after.max(DEREGISTER_AFTER_MIN));
        let tls = Tls {
            skip_verification: self.tls_skip_verify,
            server_name: self.tls_server_name.clone(),
        };
        let probe = match self.kind()? {
            "ttl" => return Ok(heard(Some(self.ttl), deregister_after)),
            "alias" => return Ok(heard(None, deregister_after)),
            "http" => Probe::Http(self.http(tls)?),
            "tcp" => {
                let (host, port) = address(&self.tcp)?;
                let tls = self.tcp_use_tls.then_some(tls);
                Probe::Tcp(TcpProbe { host, port, tls })
            }
            "grpc" => {
                let (address_of, service) = match self.grpc.split_once('/') {
                    Some((address, service)) => (address, service.to_owned()),
                    None => (self.grpc.as_str(), String::new()),
                };
                let (host, port) = address(address_of)?;
                let tls = self.grpc_use_tls.then_some(tls);
                Probe::Grpc(GrpcProbe {
                    host,
                    port,
                    service,
                    tls,
                })
            }
            _ => Probe::Script(ScriptProbe {
                command: self.args.clone(),
                is_of_file,
            }),
        };
        if self.interval.nanos == 0 {
            return Err("Interval must be > 0 for checks that this agent runs".to_owned());
        }
        let (warning, critical) = (self.failures_before_warning, self.failures_before_critical);
        if warning > critical {
            return Err(
                "FailuresBeforeWarning can't be higher than FailuresBeforeCritical".to_owned(),
            );
        }
        let span = |span: Span| Duration::from_nanos(span.nanos);
        Ok(Definition {
            kind: Kind::Probed {
                probe: Arc::new(probe),
                interval: span(self.interval).max(INTERVAL_MIN),
                timeout: match self.timeout.nanos {
                    0 if !self.args.is_empty() => SCRIPT_TIMEOUT,
                    0 => TIMEOUT,
                    _ => span(self.timeout),
                },
                thresholds: Thresholds {
                    passing: self.success_before_passing,
                    // Without a value of its own, it is that of the other one.
                    warning: if warning == 0 { critical } else { warning },
                    critical,
                },
                output_max: match self.output_max_size {
                    0 => OUTPUT_MAX,
                    max => max.min(OUTPUT_MAX),
                },
            },
            deregister_after,
        })
    }

    fn http(&self, tls: Tls) -> Result<HttpProbe, String> {
        let wrong = |error: &dyn std::fmt::Display| format!("Invalid HTTP check: {error}");
        // As in Go, `http://:8080/` means this machine.
        let url = match self.http.split_once("://") {
            Some((scheme, rest)) if rest.starts_with(':') => format!("{scheme}://localhost{rest}"),
            _ => self.http.clone(),
        };
        let url = Url::parse(&url).map_err(|error| wrong(&error))?;
        if !["http", "https"].contains(&url.scheme()) || url.host_str().is_none() {
            return Err(wrong(&"the URL must begin with http:// or https://"));
        }
        let method = match self.method.as_str() {
            "" => Method::GET,
            method => Method::from_bytes(method.as_bytes()).map_err(|error| wrong(&error))?,
        };
        if self.header.values().flatten().count() > HEADERS_MAX {
            return Err(wrong(&format!("it has more than {HEADERS_MAX} headers")));
        }
        let mut headers = HeaderMap::new();
        for (name, values) in &self.header {
            let name = HeaderName::from_bytes(name.as_bytes()).map_err(|error| wrong(&error))?;
            for value in values {
                let value = HeaderValue::from_str(value).map_err(|error| wrong(&error))?;
                headers.append(name.clone(), value);
            }
        }
        Ok(HttpProbe {
            url,
            method,
            headers,
            body: self.body.clone().into(),
            follows_redirects: !self.disable_redirects,
            tls,
        })
    }
}

fn heard(ttl: Option<Span>, deregister_after: Option<Duration>) -> Definition {
    let ttl = ttl.map(|ttl| Duration::from_nanos(ttl.nanos));
    Definition {
        kind: Kind::Heard { ttl },
        deregister_after,
    }
}

/// The host and the port; an IPv6 address is in brackets.
fn address(text: &str) -> Result<(String, u16), String> {
    let parts = text.rsplit_once(':').and_then(|(host, port)| {
        let bare = host
            .strip_prefix('[')
            .and_then(|host| host.strip_suffix(']'));
        let host = bare.or_else(|| (!host.contains(':')).then_some(host))?;
        Some((host, port.parse().ok()?))
    });
    match parts {
        // As for other programs, no host is this one.
        Some(("", port)) => Ok(("localhost".to_owned(), port)),
        Some((host, port)) => Ok((host.to_owned(), port)),
        None => Err(format!("Invalid address {text:?}: it must be HOST:PORT")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json;

    fn read(body: &str) -> CheckDefinition {
        json::read(body.as_bytes()).unwrap()
    }

    #[test]
    fn definitions_become_what_the_runner_does() {
        let http = read(
            r#"{"http": "http://localhost:8500/x", "interval": "100ms", "header": {"A": ["b"]}, "FailuresBeforeCritical": 3}"#,
        );
        let definition = http.compile(false).unwrap();
        let Kind::Probed {
            probe,
            interval,
            timeout,
            thresholds,
            ..
        } = definition.kind
        else {
            panic!("{http:?} is probed");
        };
        assert_eq!((interval, timeout), (INTERVAL_MIN, TIMEOUT));
        assert_eq!((thresholds.warning, thresholds.critical), (3, 3));
        let Probe::Http(http) = &*probe else {
            panic!("{probe:?} is of HTTP");
        };
        assert_eq!(http.headers["a"], "b");

        let ttl = read(r#"{"TTL": "15s", "DeregisterCriticalServiceAfter": "5s"}"#);
        let definition = ttl.compile(false).unwrap();
        assert_eq!(definition.deregister_after, Some(DEREGISTER_AFTER_MIN));
        let ttl = Some(Duration::from_secs(15));
        assert_eq!(definition.kind, Kind::Heard { ttl });
        // Python's client has whole numbers, which are far too short.
        let script = read(r#"{"ScriptArgs": ["true"], "interval": 10}"#);
        assert_eq!(script.kind(), Ok("script"));
        let kind = script.compile(false).unwrap().kind;
        assert!(matches!(
            kind,
            Kind::Probed {
                timeout: SCRIPT_TIMEOUT,
                ..
            }
        ));
    }

    #[test]
    fn kept_definition_is_read_as_it_was() {
        let body = r#"{"ID":"a","Name":"b","Interval":"1m30s","Method":"PUT","Header":{"X-y":["1","2"]},"HTTP":"http://a/",
            "TLSSkipVerify":true,"Timeout":"5s","SuccessBeforePassing":2,"Args":null}"#;
        let definition = read(body);
        let kept = serde_json::to_vec(&definition).unwrap();
        let again: CheckDefinition = json::read(&kept).unwrap();
        assert_eq!(again.compile(false), definition.compile(false));
        assert_eq!(again.times(), ("1m30s".to_owned(), "5s".to_owned()));
    }

    #[test]
    fn wrong_definitions_are_refused_with_a_reason() {
        for (body, reason) in [
            ("{}", "type"),
            (r#"{"TTL": "1s", "HTTP": "http://a"}"#, "two types"),
            (r#"{"HTTP": "http://a"}"#, "Interval"),
            (r#"{"HTTP": "ftp://a", "Interval": "1s"}"#, "http://"),
            (r#"{"HTTP": "a", "Interval": "1s"}"#, "HTTP"),
            (r#"{"TCP": "a", "Interval": "1s"}"#, "HOST:PORT"),
            (r#"{"TCP": "::1:5", "Interval": "1s"}"#, "HOST:PORT"),
            (r#"{"UDP": "a:1", "Interval": "1s"}"#, "UDP"),
            (
                r#"{"TCP": "a:1", "Interval": "1s", "FailuresBeforeWarning": 2}"#,
                "FailuresBeforeWarning",
            ),
        ] {
            let error = read(body).compile(false).unwrap_err();
            assert!(error.contains(reason), "{body}: {error}");
        }
        assert_eq!(address("[::1]:80"), Ok(("::1".to_owned(), 80)));
        assert_eq!(address(":80"), Ok(("localhost".to_owned(), 80)));
    }

    #[test]
    fn url_without_a_host_means_localhost() {
        let probe = read(r#"{"HTTP": "http://:8080/a"}"#).http(Tls::default());
        assert_eq!(probe.unwrap().url.as_str(), "http://localhost:8080/a");
    }
}
