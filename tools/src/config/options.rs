//! Every option of `flotilla server`, once: from this table come the flags, the names in the environment, the keys of
//! the configuration file, and the help. Names and meanings are etcd's, where etcd has the option.

use super::forms::{Form, as_bool};
use super::of_etcd::{ALIASES, OF_ETCD};

/// etcd has no such options, and scripts use variables such as `ETCD_ADDRESS` for purposes of their own.
const NOT_FROM_ETCD_VARIABLES: [&str; 13] = [
    "peer-secret-file",
    "address",
    "ports",
    "join",
    "store",
    "dev",
    "listen-sql-urls",
    "no-sql",
    "max-sql-sessions",
    "cache-bytes",
    "compression",
    "range-check-time",
    "zone",
];

/// What a value looks like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Any text.
    Text,
    /// Texts, separated by commas; as a flag also one for each time that it is given.
    List,
    /// A duration as Go has them; in a YAML file also a number of nanoseconds.
    Duration,
    /// `true` or `false`; as a flag, its presence means `true`.
    Bool,
}

/// Whether the feature behind an option exists.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Support {
    /// It does.
    Full,
    /// It does not: only these values, which ask for nothing, are accepted. The text names what is missing; the option's help
    /// says what to do instead.
    Only(&'static [&'static str], &'static str),
    /// It has no meaning here, or is always there: any value of the form is accepted, and changes nothing. The text says why.
    Idle(Form, &'static str),
}

/// One option.
#[derive(Debug)]
pub(crate) struct Opt {
    /// As a flag without its dashes, and as a key of the file.
    pub(crate) name: &'static str,
    /// The value when no layer sets it. Empty means that it follows from other options.
    pub(crate) default: &'static str,
    pub(crate) kind: Kind,
    pub(crate) support: Support,
    pub(crate) help: &'static str,
}

impl Opt {
    /// The reason, if a value asks for a feature that does not exist. The value stays out of the text: it may be a secret.
    pub(super) fn refusal(&self, value: &str) -> Option<String> {
        let Support::Only(accepted, what) = self.support else {
            return None;
        };
        let value = match self.kind {
            Kind::Bool => as_bool(value.to_owned()),
            _ => value.to_owned(),
        };
        let is_refused = !accepted.contains(&value.as_str());
        is_refused.then(|| format!("{what} is not supported; {}", self.help))
    }

    /// The variables of the environment that set it, the one that wins first: ours, then those of etcd, whose names the
    /// options have.
    pub(crate) fn env_names(&self) -> Vec<String> {
        let names = || std::iter::once(self.name).chain(aliases(self.name));
        let variable = |prefix, name: &str| {
            let name = name.to_ascii_uppercase().replace('-', "_");
            format!("{prefix}_{name}")
        };
        let of = |prefix| names().map(move |name| variable(prefix, name));
        match NOT_FROM_ETCD_VARIABLES.contains(&self.name) {
            true => of("FLOTILLA").collect(),
            false => of("FLOTILLA").chain(of("ETCD")).collect(),
        }
    }
}

const fn text(name: &'static str, default: &'static str, help: &'static str) -> Opt {
    Opt {
        name,
        default,
        kind: Kind::Text,
        support: Support::Full,
        help,
    }
}

const fn duration(name: &'static str, default: &'static str, help: &'static str) -> Opt {
    Opt {
        kind: Kind::Duration,
        ..text(name, default, help)
    }
}

const fn switch(name: &'static str, help: &'static str) -> Opt {
    Opt {
        name,
        default: "false",
        kind: Kind::Bool,
        support: Support::Full,
        help,
    }
}

/// Those that do something here, in the order of the help.
const WORKING: &[Opt] = &[
    text("name", "default", "Name of this member"),
    text("data-dir", "flotilla.data", "Directory that holds all data"),
    text(
        "address",
        "",
        "IP address to listen on and to advertise; sets the defaults of the URL options [default: 127.0.0.1]",
    ),
    text(
        "ports",
        "",
        "Ports for clients and for other members, as CLIENT[,PEER]; sets the defaults of the URL options [default: 2379, and the next port]",
    ),
    Opt {
        name: "join",
        default: "",
        kind: Kind::List,
        support: Support::Full,
        help: "Join the cluster at these comma-separated client URLs (peer URLs after `flotilla member add`); ignored once joined",
    },
    switch(
        "store",
        "With --join: hold ranges and serve SQL, without a vote and without etcd or Consul data",
    ),
    switch(
        "dev",
        "Use a temporary data directory that is removed on exit, and free ports if the default ones are in use",
    ),
    text(
        "listen-client-urls",
        "http://127.0.0.1:2379",
        "Comma-separated URLs to listen on for clients",
    ),
    text(
        "advertise-client-urls",
        "",
        "Comma-separated client URLs to advertise [default: --listen-client-urls]",
    ),
    text(
        "listen-metrics-urls",
        "",
        "Comma-separated additional URLs that serve only health checks and metrics",
    ),
    text(
        "listen-sql-urls",
        "",
        "Comma-separated additional URLs that serve only PostgreSQL's clients, such as http://127.0.0.1:5432; https requires TLS",
    ),
    switch(
        "no-sql",
        "Do not serve PostgreSQL's clients, which the client URLs otherwise do",
    ),
    text(
        "max-sql-sessions",
        "1000",
        "Maximum number of SQL sessions on this member",
    ),
    Opt {
        name: "keyspace",
        default: "",
        kind: Kind::List,
        support: Support::Full,
        help: "Serve an additional keyspace, as NAME=URL; the server listens on the URL and advertises it; repeatable",
    },
    Opt {
        name: "consul",
        default: "",
        kind: Kind::List,
        support: Support::Full,
        help: "Serve Consul's HTTP API at this URL; use DATACENTER=URL for a datacenter other than dc1; repeatable",
    },
    text(
        "consul-dns",
        "",
        "Comma-separated addresses to serve Consul's DNS on, such as 127.0.0.1:8600",
    ),
    Opt {
        name: "consul-config",
        default: "",
        kind: Kind::List,
        support: Support::Full,
        help: "Consul configuration (settings, services and checks): a JSON or HCL file, or a directory of them; repeatable",
    },
    text(
        "listen-peer-urls",
        "http://127.0.0.1:2380",
        "Comma-separated URLs to listen on for other members, including joining ones",
    ),
    text(
        "initial-advertise-peer-urls",
        "http://127.0.0.1:2380",
        "Comma-separated peer URLs to advertise to other members",
    ),
    text(
        "initial-cluster",
        "",
        "Initial members of the cluster, as comma-separated NAME=URL pairs [default: only this member]",
    ),
    text(
        "initial-cluster-state",
        "new",
        "`new` to bootstrap a cluster, or `existing` to join one that this member was added to",
    ),
    text(
        "initial-cluster-token",
        "etcd-cluster",
        "Token that distinguishes this cluster from others; the cluster id depends on it",
    ),
    text(
        "heartbeat-interval",
        "100",
        "Milliseconds between heartbeats",
    ),
    text(
        "election-timeout",
        "1000",
        "Milliseconds without a leader before an election",
    ),
    text(
        "snapshot-count",
        "100000",
        "Number of applied entries after which the storage engine is flushed, if their size has not caused a flush",
    ),
    text(
        "max-txn-ops",
        "128",
        "Maximum number of operations in a transaction",
    ),
    text(
        "max-request-bytes",
        "1572864",
        "Maximum request size in bytes, up to 16 MiB",
    ),
    text(
        "max-concurrent-streams",
        "4294967295",
        "Maximum number of requests in flight per connection; capped at 1,000,000",
    ),
    duration(
        "grpc-keepalive-min-time",
        "5s",
        "Minimum interval between a client's pings; a client that pings more often is disconnected",
    ),
    duration(
        "grpc-keepalive-interval",
        "2h",
        "How often the server pings clients",
    ),
    duration(
        "grpc-keepalive-timeout",
        "20s",
        "How long the server waits for a ping response before it disconnects the client",
    ),
    switch(
        "accept-suspect-tail",
        "Discard a damaged last batch of the log at startup; this may lose acknowledged writes",
    ),
    text(
        "auto-compaction-mode",
        "periodic",
        "Whether --auto-compaction-retention is a time (periodic) or a number of revisions (revision)",
    ),
    text(
        "auto-compaction-retention",
        "",
        "History to keep: hours or a duration such as 30m in periodic mode, a count in revision mode; 0 keeps all. Without it, the \
         library's setting in the data directory applies, or else a bound of 2 GiB",
    ),
    text(
        "quota-backend-bytes",
        "0",
        "Size limit per keyspace in bytes, above which writes that add data are refused; 0 or less means no limit",
    ),
    text(
        "zone",
        "",
        "Failure domain of this member, such as an availability zone or a rack; the replicas of each range are spread over the zones",
    ),
    text(
        "cache-bytes",
        "150994944",
        "Memory for caches and for writes that wait to be flushed, in bytes; 4 MiB to 1 TiB",
    ),
    switch(
        "compression",
        "Compress new data files with LZ4; history is always compressed",
    ),
    duration(
        "corrupt-check-time",
        "10m",
        "Interval between corruption checks, which compare the members' states; 0 disables them",
    ),
    duration(
        "range-check-time",
        "24h",
        "Interval between corruption checks of each range of ranged keyspaces and SQL databases; 0 disables them",
    ),
    duration(
        "backup-expected-every",
        "0s",
        "Raise an alert if no backup has completed for this long, such as 25h; 0 disables the alert",
    ),
    switch(
        "experimental-initial-corrupt-check",
        "Run a corruption check against the other members before serving clients",
    ),
    text(
        "feature-gates",
        "",
        "Comma-separated etcd feature gates; InitialCorruptCheck=true equals --experimental-initial-corrupt-check",
    ),
    duration(
        "watch-progress-notify-interval",
        "10m",
        "Interval between progress notifications to watchers that request them (minimum 100ms); 0 means 10m",
    ),
    text(
        "log-level",
        "info",
        "Log level: debug, info, warn or error; trace is treated as debug, and panic and fatal as error",
    ),
    text(
        "log-format",
        "text",
        "Log format: text (or console), json, or etcd (JSON with the keys of etcd's log)",
    ),
    text(
        "log-outputs",
        "default",
        "Log destination: stderr or stdout; `default` means stderr",
    ),
    Opt {
        name: "strict-reconfig-check",
        default: "true",
        kind: Kind::Bool,
        support: Support::Full,
        help: "Refuse membership changes that could cause a loss of quorum",
    },
    Opt {
        name: "enable-grpc-gateway",
        default: "true",
        kind: Kind::Bool,
        support: Support::Full,
        help: "Serve the JSON gateway (/v3/...) in addition to gRPC",
    },
    text(
        "max-learners",
        "1",
        "Maximum number of learners in the cluster",
    ),
    text(
        "auth-token",
        "simple",
        "Type of authentication token: simple, or jwt,sign-method=...,pub-key=FILE,priv-key=FILE,ttl=10m",
    ),
    text(
        "auth-token-ttl",
        "300",
        "Seconds after which an unused simple token expires",
    ),
    text(
        "bcrypt-cost",
        "10",
        "Cost of bcrypt password hashing, from 4 to 31; each step doubles the work",
    ),
    text(
        "cors",
        "",
        "Comma-separated origins that may call the JSON gateway, such as https://example.com; `*` allows all [default: none]",
    ),
    text(
        "host-whitelist",
        "",
        "Comma-separated host names to accept in the HTTP Host header; `*` allows all [default: on loopback addresses, localhost and the \
         advertised names]",
    ),
    text(
        "ui",
        "auto",
        "Serve the web UI at /ui/: on, off, or auto (only on loopback addresses)",
    ),
    text(
        "listen-client-http-urls",
        "",
        "Comma-separated URLs that serve HTTP separately from gRPC [default: --listen-client-urls serves both]",
    ),
    text(
        "cert-file",
        "",
        "Server certificate for client connections, with any intermediate certificates (PEM)",
    ),
    text("key-file", "", "Private key for --cert-file (PEM)"),
    text(
        "trusted-ca-file",
        "",
        "CA certificates (PEM) for verifying clients; if set, every client must present a certificate",
    ),
    switch(
        "client-cert-auth",
        "Authenticate clients by their certificates; requires --trusted-ca-file",
    ),
    text(
        "client-crl-file",
        "",
        "Revocation list for client certificates (PEM or DER)",
    ),
    text(
        "client-cert-allowed-hostname",
        "",
        "Comma-separated host names; a client's certificate must be valid for one of them",
    ),
    switch(
        "auto-tls",
        "Generate a self-signed certificate for https client URLs",
    ),
    text(
        "peer-secret-file",
        "",
        "File with a key that all members must prove, as Consul's `encrypt`: 16, 24 or 32 random bytes in base64",
    ),
    text(
        "peer-cert-file",
        "",
        "Certificate for peer connections, with any intermediate certificates (PEM)",
    ),
    text(
        "peer-key-file",
        "",
        "Private key for --peer-cert-file (PEM)",
    ),
    text(
        "peer-client-cert-file",
        "",
        "Certificate for outgoing peer connections [default: --peer-cert-file]",
    ),
    text(
        "peer-client-key-file",
        "",
        "Private key for --peer-client-cert-file (PEM)",
    ),
    text(
        "peer-trusted-ca-file",
        "",
        "CA certificates (PEM) for verifying peers; if set, every peer must present a certificate",
    ),
    switch(
        "peer-client-cert-auth",
        "Authenticate incoming peer connections by certificate; requires --peer-trusted-ca-file",
    ),
    text(
        "peer-crl-file",
        "",
        "Revocation list for peer certificates (PEM or DER)",
    ),
    text(
        "peer-cert-allowed-cn",
        "",
        "Comma-separated common names allowed in peer certificates",
    ),
    text(
        "peer-cert-allowed-hostname",
        "",
        "Comma-separated host names; a peer's certificate must be valid for one of them",
    ),
    switch(
        "peer-auto-tls",
        "Generate a self-signed certificate for https peer URLs",
    ),
    switch(
        "peer-skip-client-san-verification",
        "Do not check that a peer's certificate is valid for the address it connects from",
    ),
    text(
        "self-signed-cert-validity",
        "1",
        "Validity of self-signed certificates, in years",
    ),
    text(
        "cipher-suites",
        "",
        "Comma-separated TLS cipher suites to allow [default: all secure suites]",
    ),
    text(
        "tls-min-version",
        "TLS1.2",
        "Minimum TLS version: TLS1.2 or TLS1.3",
    ),
    text(
        "tls-max-version",
        "",
        "Maximum TLS version: TLS1.2 or TLS1.3 [default: the newest]",
    ),
];

/// All of them, in the order of the help.
pub(crate) fn options() -> impl Iterator<Item = &'static Opt> {
    WORKING.iter().chain(OF_ETCD)
}

/// The other names of an option.
pub(crate) fn aliases(name: &str) -> impl Iterator<Item = &'static str> {
    let of_option = ALIASES.iter().filter(move |(_, option)| *option == name);
    of_option.map(|(alias, _)| *alias)
}

/// Finds an option by one of its names.
pub(crate) fn find(name: &str) -> Option<&'static Opt> {
    let alias = ALIASES.iter().find(|(alias, _)| *alias == name);
    let name = alias.map_or(name, |(_, option)| option);
    options().find(|opt| opt.name == name)
}
