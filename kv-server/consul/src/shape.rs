//! The shapes of nodes, services and checks in JSON: as several routes write them, and as they read them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use flotilla_keyspace::consul::{CRITICAL, Check, Node, Service, ServiceAddress};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Map, Value};

use crate::answer::Failure;
use crate::duration::{self, Span};

/// Writes a JSON object that was stored as text.
fn object(text: &str) -> Map<String, Value> {
    // It was written here. Nothing is worth an error to the client that reads it.
    serde_json::from_str(text).unwrap_or_default()
}

/// A node as its routes write it.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct NodeShape<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    node: &'a str,
    address: &'a str,
    datacenter: &'a str,
    tagged_addresses: &'a BTreeMap<String, String>,
    meta: &'a BTreeMap<String, String>,
    create_index: u64,
    modify_index: u64,
}

impl<'a> NodeShape<'a> {
    pub(crate) fn of(node: &'a Node, datacenter: &'a str) -> Self {
        Self {
            id: &node.id,
            node: &node.name,
            address: &node.address,
            datacenter,
            tagged_addresses: &node.tagged_addresses,
            meta: &node.meta,
            create_index: node.create_index,
            modify_index: node.modify_index,
        }
    }
}

/// An address with its port.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct AddressShape {
    pub(crate) address: String,
    pub(crate) port: i64,
}

/// How often the instances of a service are to be chosen, by their health.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Weights {
    #[serde(default = "omitted_weight")]
    pub(crate) passing: i64,
    #[serde(default = "omitted_weight")]
    pub(crate) warning: i64,
}

fn omitted_weight() -> i64 {
    1
}

/// Fields that only a service mesh uses.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct Mesh {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) kind: String,
    #[serde(skip_serializing_if = "is_nothing")]
    pub(crate) proxy: Value,
    #[serde(skip_serializing_if = "is_nothing")]
    pub(crate) connect: Value,
    #[serde(skip_serializing_if = "is_nothing")]
    pub(crate) ports: Value,
    #[serde(skip_serializing_if = "is_nothing")]
    pub(crate) locality: Value,
}

/// Whether a field of a service mesh says nothing.
pub(crate) fn is_nothing(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Object(fields) => fields.is_empty(),
        Value::Array(items) => items.is_empty(),
        _ => false,
    }
}

impl Mesh {
    /// Of a service.
    pub(crate) fn of(service: &Service) -> Self {
        let mesh = Some(&service.mesh).filter(|mesh| !mesh.is_empty());
        let mesh = mesh.and_then(|mesh| serde_json::from_str(mesh).ok());
        let mut mesh: Self = mesh.unwrap_or_default();
        // These are there for all services.
        for always in [&mut mesh.proxy, &mut mesh.connect] {
            if always.is_null() {
                *always = Value::Object(Map::new());
            }
        }
        mesh
    }

    /// As a service has it: nothing if nothing is said.
    pub(crate) fn to_text(&self) -> String {
        match serde_json::to_string(self) {
            Ok(text) if text != "{}" => text,
            _ => String::new(),
        }
    }
}

/// A service as its routes write it. Those of the agent have a datacenter, no indexes, and no empty fields of a service mesh.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ServiceShape<'a> {
    #[serde(skip_serializing_if = "String::is_empty")]
    kind: String,
    #[serde(rename = "ID")]
    id: &'a str,
    service: &'a str,
    tags: &'a [String],
    meta: &'a BTreeMap<String, String>,
    port: i64,
    #[serde(skip_serializing_if = "is_nothing")]
    ports: Value,
    address: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    socket_path: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tagged_addresses: BTreeMap<&'a str, AddressShape>,
    weights: Weights,
    enable_tag_override: bool,
    #[serde(skip_serializing_if = "Value::is_null")]
    proxy: Value,
    #[serde(skip_serializing_if = "Value::is_null")]
    connect: Value,
    #[serde(skip_serializing_if = "is_nothing")]
    locality: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    datacenter: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    create_index: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    modify_index: Option<u64>,
}

/// The addresses of a service by their names.
pub(crate) fn tagged_addresses(service: &Service) -> BTreeMap<&str, AddressShape> {
    let addresses = service.tagged_addresses.iter().map(|(tag, own)| {
        let shape = AddressShape {
            address: own.address.clone(),
            port: own.port,
        };
        (tag.as_str(), shape)
    });
    addresses.collect()
}

impl<'a> ServiceShape<'a> {
    pub(crate) fn of(service: &'a Service) -> Self {
        let mesh = Mesh::of(service);
        Self {
            kind: mesh.kind,
            id: &service.id,
            service: &service.name,
            tags: &service.tags,
            meta: &service.meta,
            port: service.port,
            ports: mesh.ports,
            address: &service.address,
            socket_path: &service.socket_path,
            tagged_addresses: tagged_addresses(service),
            weights: Weights {
                passing: service.weight_passing,
                warning: service.weight_warning,
            },
            enable_tag_override: service.enable_tag_override,
            proxy: mesh.proxy,
            connect: mesh.connect,
            locality: mesh.locality,
            datacenter: None,
            create_index: Some(service.create_index),
            modify_index: Some(service.modify_index),
        }
    }

    /// As the agent writes it.
    #[must_use]
    pub(crate) fn of_agent(self, datacenter: &'a str) -> Self {
        let given = |value: Value| {
            if is_nothing(&value) {
                Value::Null
            } else {
                value
            }
        };
        Self {
            proxy: given(self.proxy),
            connect: given(self.connect),
            datacenter: Some(datacenter),
            create_index: None,
            modify_index: None,
            ..self
        }
    }
}

/// Tags of a check: transactions write `null` for none, all others a list.
#[derive(Debug)]
enum Tags<'a> {
    List(&'a [String]),
    OrNull(&'a [String]),
}

impl Serialize for Tags<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::OrNull([]) => serializer.serialize_unit(),
            Self::List(tags) | Self::OrNull(tags) => tags.serialize(serializer),
        }
    }
}

/// A check as its routes write it.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct CheckShape<'a> {
    node: &'a str,
    #[serde(rename = "CheckID")]
    id: &'a str,
    name: &'a str,
    status: &'a str,
    notes: &'a str,
    output: &'a str,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: Tags<'a>,
    #[serde(rename = "Type")]
    kind: &'a str,
    interval: &'a str,
    timeout: &'a str,
    exposed_port: i64,
    definition: Map<String, Value>,
    create_index: u64,
    modify_index: u64,
}

impl<'a> CheckShape<'a> {
    pub(crate) fn of(check: &'a Check) -> Self {
        Self {
            node: &check.node,
            id: &check.id,
            name: &check.name,
            status: &check.status,
            notes: &check.notes,
            output: &check.output,
            service_id: &check.service_id,
            service_name: &check.service_name,
            service_tags: Tags::List(&check.service_tags),
            kind: &check.r#type,
            interval: &check.interval,
            timeout: &check.timeout,
            exposed_port: check.exposed_port,
            definition: object(&check.definition),
            create_index: check.create_index,
            modify_index: check.modify_index,
        }
    }

    /// As transactions write it.
    #[must_use]
    pub(crate) fn of_txn(self) -> Self {
        let tags = match self.service_tags {
            Tags::List(tags) | Tags::OrNull(tags) => Tags::OrNull(tags),
        };
        Self {
            service_tags: tags,
            ..self
        }
    }
}

/// A node in a request.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct NodeBody {
    #[serde(rename = "ID")]
    pub(crate) id: String,
    pub(crate) node: String,
    pub(crate) address: String,
    pub(crate) tagged_addresses: BTreeMap<String, String>,
    pub(crate) meta: BTreeMap<String, String>,
    pub(crate) modify_index: u64,
}

impl From<NodeBody> for Node {
    fn from(body: NodeBody) -> Self {
        Self {
            name: body.node,
            id: body.id,
            address: body.address,
            tagged_addresses: body.tagged_addresses,
            meta: body.meta,
            create_index: 0,
            modify_index: body.modify_index,
        }
    }
}

/// A service in a request, without its node.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct ServiceBody {
    pub(crate) kind: String,
    #[serde(rename = "ID")]
    pub(crate) id: String,
    /// Its name.
    pub(crate) service: String,
    pub(crate) tags: Vec<String>,
    pub(crate) meta: BTreeMap<String, String>,
    pub(crate) port: i64,
    pub(crate) ports: Value,
    pub(crate) address: String,
    pub(crate) socket_path: String,
    pub(crate) tagged_addresses: BTreeMap<String, AddressShape>,
    pub(crate) weights: Weights,
    pub(crate) enable_tag_override: bool,
    pub(crate) proxy: Value,
    pub(crate) connect: Value,
    pub(crate) locality: Value,
    pub(crate) modify_index: u64,
}

impl ServiceBody {
    /// Refuses a wildcard address: a program listens on it, but no client can connect to it.
    ///
    /// # Errors
    /// 400.
    pub(crate) fn check_address(&self) -> Result<(), Failure> {
        match self.address.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(ip) if ip.is_unspecified() => Err(Failure::bad("Invalid service address")),
            _ => Ok(()),
        }
    }

    /// Adds the tagged addresses that an agent derives from an IP address, such as `lan_ipv4` and `wan_ipv4`, unless they are given.
    pub(crate) fn tag_address(&mut self) {
        let tags = match self.address.parse() {
            Ok(IpAddr::V4(_)) => ["lan_ipv4", "wan_ipv4"],
            Ok(IpAddr::V6(_)) => ["lan_ipv6", "wan_ipv6"],
            Err(_) => return,
        };
        for tag in tags {
            let (address, port) = (self.address.clone(), self.port);
            self.tagged_addresses
                .entry(tag.to_owned())
                .or_insert(AddressShape { address, port });
        }
    }

    /// The service on a node. Its id is its name unless it has one.
    pub(crate) fn on(self, node: &str) -> Service {
        let mesh = Mesh {
            kind: self.kind,
            proxy: self.proxy,
            connect: self.connect,
            ports: self.ports,
            locality: self.locality,
        };
        let addresses = self.tagged_addresses.into_iter().map(|(tag, own)| {
            let AddressShape { address, port } = own;
            (tag, ServiceAddress { address, port })
        });
        // Go's client writes zeros for weights that nobody chose.
        let is_chosen = self.weights.passing != 0 || self.weights.warning != 0;
        let weights = if is_chosen {
            self.weights
        } else {
            Weights {
                passing: 1,
                warning: 1,
            }
        };
        Service {
            node: node.to_owned(),
            id: if self.id.is_empty() {
                self.service.clone()
            } else {
                self.id
            },
            name: self.service,
            tags: self.tags,
            address: self.address,
            tagged_addresses: addresses.collect(),
            meta: self.meta,
            port: self.port,
            socket_path: self.socket_path,
            weight_passing: weights.passing,
            weight_warning: weights.warning,
            enable_tag_override: self.enable_tag_override,
            mesh: mesh.to_text(),
            create_index: 0,
            modify_index: self.modify_index,
        }
    }
}

/// A check in a request.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct CheckBody {
    pub(crate) node: String,
    #[serde(rename = "CheckID")]
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) status: String,
    pub(crate) notes: String,
    pub(crate) output: String,
    #[serde(rename = "ServiceID")]
    pub(crate) service_id: String,
    #[serde(rename = "Type")]
    pub(crate) kind: String,
    pub(crate) interval: String,
    pub(crate) timeout: String,
    pub(crate) exposed_port: i64,
    pub(crate) definition: Definition,
    pub(crate) modify_index: u64,
}

/// How a check is done, as the catalog has it.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct Definition {
    #[serde(rename = "HTTP", skip_serializing_if = "String::is_empty")]
    pub(crate) http: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) header: BTreeMap<String, Vec<String>>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) method: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) body: String,
    #[serde(rename = "TLSServerName", skip_serializing_if = "String::is_empty")]
    pub(crate) tls_server_name: String,
    #[serde(rename = "TLSSkipVerify", skip_serializing_if = "is_false")]
    pub(crate) tls_skip_verify: bool,
    #[serde(rename = "TCP", skip_serializing_if = "String::is_empty")]
    pub(crate) tcp: String,
    #[serde(rename = "TCPUseTLS", skip_serializing_if = "is_false")]
    pub(crate) tcp_use_tls: bool,
    #[serde(rename = "UDP", skip_serializing_if = "String::is_empty")]
    pub(crate) udp: String,
    #[serde(rename = "GRPC", skip_serializing_if = "String::is_empty")]
    pub(crate) grpc: String,
    #[serde(rename = "GRPCUseTLS", skip_serializing_if = "is_false")]
    pub(crate) grpc_use_tls: bool,
    #[serde(rename = "OSService", skip_serializing_if = "String::is_empty")]
    pub(crate) os_service: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) session_name: String,
    #[serde(
        alias = "IntervalDuration",
        serialize_with = "span",
        skip_serializing_if = "is_zero"
    )]
    pub(crate) interval: Span,
    #[serde(
        alias = "TimeoutDuration",
        serialize_with = "span",
        skip_serializing_if = "is_zero"
    )]
    pub(crate) timeout: Span,
    #[serde(
        alias = "DeregisterCriticalServiceAfterDuration",
        serialize_with = "span",
        skip_serializing_if = "is_zero"
    )]
    pub(crate) deregister_critical_service_after: Span,
}

fn is_false(value: &bool) -> bool {
    !value
}

fn is_zero(span: &Span) -> bool {
    span.nanos == 0
}

fn span<S: Serializer>(span: &Span, serializer: S) -> Result<S::Ok, S::Error> {
    let span = std::time::Duration::from_nanos(span.nanos);
    serializer.serialize_str(&duration::text(span))
}

impl Definition {
    /// The type of the check.
    pub(crate) fn kind(&self) -> &'static str {
        let kinds = [
            (&self.http, "http"),
            (&self.tcp, "tcp"),
            (&self.udp, "udp"),
            (&self.grpc, "grpc"),
            (&self.os_service, "os_service"),
            (&self.session_name, "session"),
        ];
        let kind = kinds.iter().find(|(field, _)| !field.is_empty());
        kind.map_or("", |(_, kind)| kind)
    }

    /// As a check has it: nothing if nothing is said.
    pub(crate) fn to_text(&self) -> String {
        match serde_json::to_string(self) {
            Ok(text) if text != "{}" => text,
            _ => String::new(),
        }
    }
}

impl CheckBody {
    /// The check on a node, if the body names no other.
    ///
    /// # Errors
    /// 400 for a status that does not exist.
    pub(crate) fn on(self, node: &str) -> Result<Check, Failure> {
        let status = match self.status.as_str() {
            "" => CRITICAL.to_owned(),
            "passing" | "warning" | "critical" => self.status,
            other => return Err(Failure::bad(format!("Invalid check status: {other:?}"))),
        };
        let kind = match self.kind.is_empty() {
            true => self.definition.kind().to_owned(),
            false => self.kind,
        };
        Ok(Check {
            node: if self.node.is_empty() {
                node.to_owned()
            } else {
                self.node
            },
            id: if self.id.is_empty() {
                self.name.clone()
            } else {
                self.id
            },
            name: self.name,
            status,
            notes: self.notes,
            output: self.output,
            service_id: self.service_id,
            // They are those of the service, and written with it.
            service_name: String::new(),
            service_tags: Vec::new(),
            r#type: kind,
            interval: self.interval,
            timeout: self.timeout,
            exposed_port: self.exposed_port,
            definition: self.definition.to_text(),
            create_index: 0,
            modify_index: self.modify_index,
        })
    }
}
