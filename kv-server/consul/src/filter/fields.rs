//! The fields of the lists that can be filtered, as the answers have them. Indexes are left out: waiting is what they are for.

/// The type of a field.
#[derive(Clone, Copy, Debug)]
pub enum Field {
    /// A string.
    Text,
    /// A whole number.
    Integer,
    /// A number with a fraction.
    Number,
    /// True or false.
    Flag,
    /// Any number of the same.
    List(&'static Field),
    /// Values by keys that users choose.
    Map(&'static Field),
    /// Fields by their names.
    Object(&'static [(&'static str, Field)]),
}

use Field::{Flag, Integer, List, Map, Number, Object, Text};

impl Field {
    pub(super) fn is_scalar(self) -> bool {
        matches!(self, Text | Integer | Number | Flag)
    }

    pub(super) fn description(self) -> &'static str {
        match self {
            Text => "a string",
            Integer => "a whole number",
            Number => "a number",
            Flag => "true or false",
            List(_) => "a list",
            Map(_) | Object(_) => "an object",
        }
    }
}

const TEXTS: Field = Map(&Text);
const TAGS: Field = List(&Text);
const ADDRESSES: Field = Map(&Object(&[("Address", Text), ("Port", Integer)]));
const WEIGHTS: Field = Object(&[("Passing", Integer), ("Warning", Integer)]);
const MODE: Field = Object(&[("Mode", Text)]);
const CONNECT: Field = Object(&[("Native", Flag)]);

const PROXY: Field = Object(&[
    ("DestinationServiceID", Text),
    ("DestinationServiceName", Text),
    ("LocalServiceAddress", Text),
    ("LocalServicePort", Integer),
    ("LocalServiceSocketPath", Text),
    ("MeshGateway", MODE),
    ("Mode", Text),
    (
        "TransparentProxy",
        Object(&[("DialedDirectly", Flag), ("OutboundListenerPort", Integer)]),
    ),
    (
        "Upstreams",
        List(&Object(&[
            ("Datacenter", Text),
            ("DestinationName", Text),
            ("DestinationNamespace", Text),
            ("DestinationType", Text),
            ("LocalBindAddress", Text),
            ("LocalBindPort", Integer),
            ("MeshGateway", MODE),
        ])),
    ),
]);

/// A node, as in `/catalog/nodes`.
pub(crate) const CATALOG_NODE: Field = Object(&[
    ("ID", Text),
    ("Node", Text),
    ("Address", Text),
    ("Datacenter", Text),
    ("TaggedAddresses", TEXTS),
    ("Meta", TEXTS),
]);

/// An instance with its node, as in `/catalog/service`. `/catalog/services` is filtered by the same fields.
pub(crate) const CATALOG_SERVICE: Field = Object(&[
    ("ID", Text),
    ("Node", Text),
    ("Address", Text),
    ("Datacenter", Text),
    ("TaggedAddresses", TEXTS),
    ("NodeMeta", TEXTS),
    ("ServiceKind", Text),
    ("ServiceID", Text),
    ("ServiceName", Text),
    ("ServiceTags", TAGS),
    ("ServiceAddress", Text),
    ("ServiceTaggedAddresses", ADDRESSES),
    ("ServiceWeights", WEIGHTS),
    ("ServiceMeta", TEXTS),
    ("ServicePort", Integer),
    ("ServiceSocketPath", Text),
    ("ServiceEnableTagOverride", Flag),
    ("ServiceProxy", PROXY),
    ("ServiceConnect", CONNECT),
]);

/// A service, as in `/catalog/node` and `/catalog/node-services`.
pub const SERVICE: Field = Object(&[
    ("Kind", Text),
    ("ID", Text),
    ("Service", Text),
    ("Tags", TAGS),
    ("Meta", TEXTS),
    ("Port", Integer),
    ("Address", Text),
    ("SocketPath", Text),
    ("TaggedAddresses", ADDRESSES),
    ("Weights", WEIGHTS),
    ("EnableTagOverride", Flag),
    ("Proxy", PROXY),
    ("Connect", CONNECT),
]);

/// A service of the agent, as in `/agent/services`.
pub(crate) const AGENT_SERVICE: Field = SERVICE;

/// A check, as in `/health/node`, `/health/checks` and `/health/state`.
pub const CHECK: Field = Object(&[
    ("Node", Text),
    ("CheckID", Text),
    ("Name", Text),
    ("Status", Text),
    ("Notes", Text),
    ("Output", Text),
    ("ServiceID", Text),
    ("ServiceName", Text),
    ("ServiceTags", TAGS),
    ("Type", Text),
    ("Interval", Text),
    ("Timeout", Text),
    ("ExposedPort", Integer),
    (
        "Definition",
        Object(&[
            ("HTTP", Text),
            ("Header", Map(&List(&Text))),
            ("Method", Text),
            ("Body", Text),
            ("TLSServerName", Text),
            ("TLSSkipVerify", Flag),
            ("TCP", Text),
            ("UDP", Text),
            ("GRPC", Text),
            ("OSService", Text),
            ("Interval", Text),
            ("Timeout", Text),
            ("DeregisterCriticalServiceAfter", Text),
        ]),
    ),
]);

/// A check of the agent, as in `/agent/checks`.
pub(crate) const AGENT_CHECK: Field = CHECK;

/// An instance with its node and its health, as in `/health/service`.
pub const HEALTH_SERVICE: Field = Object(&[
    ("Node", CATALOG_NODE),
    ("Service", SERVICE),
    ("Checks", List(&CHECK)),
]);

/// A member, as in `/agent/members`.
pub const MEMBER: Field = Object(&[
    ("Name", Text),
    ("Addr", Text),
    ("Port", Integer),
    ("Tags", TEXTS),
    ("Status", Integer),
    ("ProtocolMin", Integer),
    ("ProtocolMax", Integer),
    ("ProtocolCur", Integer),
    ("DelegateMin", Integer),
    ("DelegateMax", Integer),
    ("DelegateCur", Integer),
]);
