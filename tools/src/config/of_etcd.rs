//! Options of etcd that set nothing here: they ask for what does not exist, or tune what is done in another way. So the flags, the
//! variables and the file of an etcd start a server, and one that would be missed is refused with the way to do the same.

use super::forms::Form;
use super::options::{Kind, Opt, Support};

/// Refused, but for the values `accepted`, which ask for nothing; the first of them is the default.
const fn missing(
    name: &'static str,
    accepted: &'static [&'static str],
    what: &'static str,
    instead: &'static str,
) -> Opt {
    Opt {
        name,
        default: accepted[0],
        kind: match accepted[0].as_bytes() {
            b"true" | b"false" => Kind::Bool,
            _ => Kind::Text,
        },
        support: Support::Only(accepted, what),
        help: instead,
    }
}

const fn idle(name: &'static str, default: &'static str, form: Form, why: &'static str) -> Opt {
    Opt {
        name,
        default,
        kind: match form {
            Form::Flag => Kind::Bool,
            Form::Duration => Kind::Duration,
            _ => Kind::Text,
        },
        support: Support::Idle(form, why),
        help: why,
    }
}

const DISCOVERY: &str = "member discovery";
const MEMBERS: &str = "list the members with --initial-cluster a=http://HOST:2380,b=...; to add one later, start it with --join";
const NO_DISCOVERY: &str = "member discovery is not supported";
const V2: &str = "etcd's version 2 API";
const USE_V3: &str = "use the version 3 API";
const LEASES: &str = "the remaining TTLs of leases are always checkpointed";
const STORAGE: &str = "this tunes etcd's storage, which Flotilla does not use";
const SLOW: &str = "slow requests are not logged; /metrics reports request latencies";
const CHECKS: &str = "--corrupt-check-time controls the corruption checks";
const GATEWAY: &str = "the JSON gateway opens no connections, so it needs no client certificate";
const TRACING: &str = "distributed tracing is not supported";
const PROXY: &str = "proxy mode is not supported";
const DEFRAG: &str = "the server reclaims space while it serves requests";
const LINKS: &str = "an unresponsive peer connection is closed after a few election timeouts";

/// All of them, in the order of the help.
pub(super) const OF_ETCD: &[Opt] = &[
    missing(
        "logger",
        &["zap"],
        "another logger",
        "use --log-format to choose the format",
    ),
    missing(
        "pre-vote",
        &["true"],
        "an election without a pre-vote",
        "remove the option",
    ),
    missing("enable-v2", &["false"], V2, USE_V3),
    missing("experimental-enable-v2v3", &[""], V2, USE_V3),
    missing(
        "force-new-cluster",
        &["false"],
        "forcing a new cluster at startup",
        "stop the server and run `flotilla recover DATA_DIR --force-new-cluster`",
    ),
    missing("discovery", &[""], DISCOVERY, MEMBERS),
    missing("discovery-endpoints", &[""], DISCOVERY, MEMBERS),
    missing("discovery-token", &[""], DISCOVERY, MEMBERS),
    missing("discovery-srv", &[""], DISCOVERY, MEMBERS),
    missing("discovery-srv-name", &[""], DISCOVERY, MEMBERS),
    missing("discovery-proxy", &[""], DISCOVERY, MEMBERS),
    missing(
        "wal-dir",
        &[""],
        "a log outside of --data-dir",
        "put --data-dir on the disk with the fastest syncs",
    ),
    missing(
        "proxy",
        &["off"],
        "the version 2 proxy mode",
        "give clients the URLs of all members, or use a TCP load balancer",
    ),
    missing(
        "socket-reuse-port",
        &["false"],
        "sharing a port with another process",
        "stop the other process that uses the port first",
    ),
    missing(
        "enable-log-rotation",
        &["false"],
        "log rotation",
        "send the log to journald, or pipe it to a file that logrotate manages",
    ),
    missing(
        "enable-distributed-tracing",
        &["false"],
        "distributed tracing",
        "/metrics reports request latencies",
    ),
    missing(
        "memory-mlock",
        &["false"],
        "locking memory",
        "set MemorySwapMax=0 in the systemd unit to prevent swapping",
    ),
    missing(
        "experimental-set-member-localaddr",
        &["false"],
        "choosing the source address of peer connections",
        "the routing table determines the source address",
    ),
    idle(
        "enable-pprof",
        "false",
        Form::Flag,
        "profile a running server with `perf record -g -p PID`",
    ),
    idle(
        "experimental-enable-lease-checkpoint",
        "false",
        Form::Flag,
        LEASES,
    ),
    idle(
        "experimental-enable-lease-checkpoint-persist",
        "false",
        Form::Flag,
        LEASES,
    ),
    idle(
        "unsafe-no-fsync",
        "false",
        Form::Flag,
        "writes are always synced to disk before they are acknowledged",
    ),
    idle(
        "metrics",
        "basic",
        Form::OneOf(&["basic", "extensive"]),
        "request latencies are always reported",
    ),
    idle(
        "socket-reuse-address",
        "false",
        Form::Flag,
        "an address in TIME_WAIT is always reused",
    ),
    idle(
        "initial-election-tick-advance",
        "true",
        Form::Flag,
        "the delay before the first election is not configurable",
    ),
    idle("raft-read-timeout", "5s", Form::Duration, LINKS),
    idle("raft-write-timeout", "5s", Form::Duration, LINKS),
    idle("max-snapshots", "5", Form::Number, STORAGE),
    idle("max-wals", "5", Form::Number, STORAGE),
    idle(
        "backend-bbolt-freelist-type",
        "map",
        Form::OneOf(&["map", "array"]),
        STORAGE,
    ),
    idle("backend-batch-interval", "", Form::Duration, STORAGE),
    idle("backend-batch-limit", "0", Form::Number, STORAGE),
    idle("compaction-batch-limit", "1000", Form::Number, STORAGE),
    idle("compaction-sleep-interval", "10ms", Form::Duration, STORAGE),
    idle(
        "bootstrap-defrag-threshold-megabytes",
        "0",
        Form::Number,
        DEFRAG,
    ),
    idle(
        "experimental-stop-grpc-service-on-defrag",
        "false",
        Form::Flag,
        DEFRAG,
    ),
    idle(
        "experimental-txn-mode-write-with-shared-buffer",
        "true",
        Form::Flag,
        STORAGE,
    ),
    idle(
        "snapshot-catchup-entries",
        "5000",
        Form::Number,
        "the log keeps the entries that members need to catch up",
    ),
    idle("warning-apply-duration", "100ms", Form::Duration, SLOW),
    idle(
        "warning-unary-request-duration",
        "300ms",
        Form::Duration,
        SLOW,
    ),
    idle(
        "downgrade-check-time",
        "5s",
        Form::Duration,
        "downgrades are not supported",
    ),
    idle(
        "experimental-wait-cluster-ready-timeout",
        "5s",
        Form::Duration,
        "the server waits a few seconds for a leader at startup",
    ),
    idle(
        "experimental-compact-hash-check-enabled",
        "false",
        Form::Flag,
        CHECKS,
    ),
    idle("compact-hash-check-time", "1m", Form::Duration, CHECKS),
    idle("client-cert-file", "", Form::Any, GATEWAY),
    idle("client-key-file", "", Form::Any, GATEWAY),
    idle(
        "log-rotation-config-json",
        "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \"compress\": false}",
        Form::Any,
        "the server does not rotate its log",
    ),
    idle(
        "distributed-tracing-address",
        "localhost:4317",
        Form::Any,
        TRACING,
    ),
    idle(
        "distributed-tracing-service-name",
        "etcd",
        Form::Any,
        TRACING,
    ),
    idle("distributed-tracing-instance-id", "", Form::Any, TRACING),
    idle(
        "distributed-tracing-sampling-rate",
        "0",
        Form::Number,
        TRACING,
    ),
    idle(
        "discovery-fallback",
        "exit",
        Form::OneOf(&["exit", "proxy"]),
        NO_DISCOVERY,
    ),
    idle("discovery-dial-timeout", "2s", Form::Duration, NO_DISCOVERY),
    idle(
        "discovery-request-timeout",
        "5s",
        Form::Duration,
        NO_DISCOVERY,
    ),
    idle(
        "discovery-keepalive-time",
        "2s",
        Form::Duration,
        NO_DISCOVERY,
    ),
    idle(
        "discovery-keepalive-timeout",
        "6s",
        Form::Duration,
        NO_DISCOVERY,
    ),
    idle(
        "discovery-insecure-transport",
        "true",
        Form::Flag,
        NO_DISCOVERY,
    ),
    idle(
        "discovery-insecure-skip-tls-verify",
        "false",
        Form::Flag,
        NO_DISCOVERY,
    ),
    idle("discovery-cert", "", Form::Any, NO_DISCOVERY),
    idle("discovery-key", "", Form::Any, NO_DISCOVERY),
    idle("discovery-cacert", "", Form::Any, NO_DISCOVERY),
    idle("discovery-user", "", Form::Any, NO_DISCOVERY),
    idle("discovery-password", "", Form::Any, NO_DISCOVERY),
    idle(
        "v2-deprecation",
        "write-only",
        Form::OneOf(&[
            "not-yet",
            "write-only",
            "write-only-skip-check",
            "write-only-drop-data",
            "gone",
        ]),
        "there is no version 2 store",
    ),
    idle("proxy-failure-wait", "5000", Form::Number, PROXY),
    idle("proxy-refresh-interval", "30000", Form::Number, PROXY),
    idle("proxy-dial-timeout", "1000", Form::Number, PROXY),
    idle("proxy-write-timeout", "5000", Form::Number, PROXY),
    idle("proxy-read-timeout", "0", Form::Number, PROXY),
];

/// Names that etcd 3.5 has for options, or its file has, and theirs here, which are also those of later versions.
pub(super) const ALIASES: &[(&str, &str)] = &[
    ("experimental-corrupt-check-time", "corrupt-check-time"),
    ("experimental-max-learners", "max-learners"),
    (
        "experimental-watch-progress-notify-interval",
        "watch-progress-notify-interval",
    ),
    (
        "experimental-compaction-batch-limit",
        "compaction-batch-limit",
    ),
    (
        "experimental-compaction-sleep-interval",
        "compaction-sleep-interval",
    ),
    (
        "experimental-bootstrap-defrag-threshold-megabytes",
        "bootstrap-defrag-threshold-megabytes",
    ),
    (
        "experimental-snapshot-catchup-entries",
        "snapshot-catchup-entries",
    ),
    // As the file of etcd 3.5 has it.
    (
        "experimental-snapshot-catch-up-entries",
        "snapshot-catchup-entries",
    ),
    (
        "experimental-warning-apply-duration",
        "warning-apply-duration",
    ),
    (
        "experimental-warning-unary-request-duration",
        "warning-unary-request-duration",
    ),
    ("experimental-downgrade-check-time", "downgrade-check-time"),
    (
        "experimental-compact-hash-check-time",
        "compact-hash-check-time",
    ),
    (
        "experimental-peer-skip-client-san-verification",
        "peer-skip-client-san-verification",
    ),
    ("experimental-memory-mlock", "memory-mlock"),
    (
        "experimental-enable-distributed-tracing",
        "enable-distributed-tracing",
    ),
    (
        "experimental-distributed-tracing-address",
        "distributed-tracing-address",
    ),
    (
        "experimental-distributed-tracing-service-name",
        "distributed-tracing-service-name",
    ),
    (
        "experimental-distributed-tracing-instance-id",
        "distributed-tracing-instance-id",
    ),
    (
        "experimental-distributed-tracing-sampling-rate",
        "distributed-tracing-sampling-rate",
    ),
];
