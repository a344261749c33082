//! Every key in Consul's reference of agent settings, and what Flotilla does with it.
//!
//! A key that is not in the table is skipped, unless it looks like a protective setting: see [`is_protective`].

use serde_json::Value;

use super::values::blocks;
use crate::spelling::{is_comment, nearest};

/// What Flotilla does with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Use {
    /// Obeyed at a start and at a reload.
    Reloaded,
    /// Obeyed at a start. A reload reports a change, and does not apply it.
    AtStart,
    /// A protective setting that is obeyed at a start. A reload that changes it is refused.
    Guard,
    /// Ignored, because it tunes something that Flotilla does not need. Logged at the level `info`.
    Unneeded,
    /// Ignored for this reason. Logged as a warning.
    Ignored(&'static str),
    /// Refused if it has this value, because it asks for a protection that Flotilla lacks. Otherwise ignored.
    Refused(&'static str),
}

/// The keys, separated by white space. A key covers everything below it. Of two names for one setting, the later one in the table wins.
const TABLE: &[(Use, &str)] = &[
    (
        Use::Reloaded,
        "service services check checks node_meta http_config.block_endpoints
         acl_token acl_agent_master_token
         acl.tokens.default acl.tokens.dns acl.tokens.agent_master acl.tokens.agent_recovery",
    ),
    (
        Use::AtStart,
        "node_name node_id datacenter data_dir server bootstrap bootstrap_expect retry_join start_join
         pid_file log_level log_json version bind_addr client_addr advertise_addr domain session_ttl_min
         addresses.http addresses.https addresses.dns ports.http ports.https ports.dns ports.server
         limits.kv_max_value_size limits.txn_max_req_len telemetry.disable_hostname
         dns_config.node_ttl dns_config.service_ttl dns_config.only_passing dns_config.udp_answer_limit
         dns_config.soa.refresh dns_config.soa.retry dns_config.soa.expire dns_config.soa.min_ttl
         acl_master_token acl.tokens.master acl.tokens.initial_management
         cert_file tls.defaults.cert_file tls.https.cert_file tls.internal_rpc.cert_file
         key_file tls.defaults.key_file tls.https.key_file tls.internal_rpc.key_file",
    ),
    (
        Use::Guard,
        "acl_datacenter acl_default_policy acl_enable_key_list_policy
         acl.enabled acl.default_policy acl.enable_key_list_policy encrypt encrypt_verify_incoming serf_lan_allowed_cidrs
         enable_script_checks enable_local_script_checks http_config.allow_write_http_from
         unix_sockets.mode unix_sockets.user unix_sockets.group
         ca_file tls.defaults.ca_file tls.https.ca_file tls.internal_rpc.ca_file
         tls_min_version tls.defaults.tls_min_version tls.https.tls_min_version tls.internal_rpc.tls_min_version
         tls_cipher_suites tls.defaults.tls_cipher_suites tls.https.tls_cipher_suites tls.internal_rpc.tls_cipher_suites
         verify_incoming verify_incoming_https verify_incoming_rpc
         tls.defaults.verify_incoming tls.https.verify_incoming tls.internal_rpc.verify_incoming
         verify_outgoing tls.defaults.verify_outgoing tls.internal_rpc.verify_outgoing
         verify_server_hostname tls.defaults.verify_server_hostname tls.internal_rpc.verify_server_hostname",
    ),
    (Use::Refused("true"), "audit.enabled auto_config.enabled auto_encrypt.tls"),
    (Use::Refused("enforcing"), "limits.request_limits.mode"),
    (
        Use::Unneeded,
        "performance autopilot segments primary_datacenter disable_update_check disable_anonymous_signature
         disable_remote_exec disable_host_node_id skip_leave_on_interrupt leave_on_terminate rejoin_after_leave encrypt_verify_outgoing
         acl_agent_token acl.tokens.agent acl.tokens.config_file_service_registration",
    ),
    (
        Use::Ignored("every member has all tokens and policies, and caches nothing stale"),
        "acl.policy_ttl acl.role_ttl acl.token_ttl acl.disabled_ttl acl.down_policy acl.enable_token_replication
         acl.tokens.replication acl_down_policy acl_ttl acl_replication_token enable_acl_replication",
    ),
    (
        Use::Ignored("a token that was set through the API lasts until the next start"),
        "acl.enable_token_persistence",
    ),
    (
        Use::Ignored("the rules for nodes, services and sessions are always enforced"),
        "acl_enforce_version_8",
    ),
    (
        Use::Ignored("only ca_file is read"),
        "ca_path tls.defaults.ca_path tls.https.ca_path tls.internal_rpc.ca_path",
    ),
    (
        Use::Ignored("there is no gossip protocol"),
        "disable_keyring_file gossip_lan gossip_wan protocol
         serf_lan serf_wan serf_wan_allowed_cidrs ports.serf_lan ports.serf_wan disable_coordinates
         retry_interval retry_max reconnect_timeout advertise_reconnect_timeout server_rejoin_age_max",
    ),
    (
        Use::Ignored("there is no federation with other clusters"),
        "retry_join_wan start_join_wan retry_interval_wan retry_max_wan reconnect_timeout_wan translate_wan_addrs
         advertise_addr_wan advertise_addr_wan_ipv4 advertise_addr_wan_ipv6 primary_gateways primary_gateways_interval peering",
    ),
    (
        Use::Ignored("there is no service mesh, and no gRPC port"),
        "connect config_entries default_intention_policy enable_central_service_config enable_xds_load_balancing xds
         addresses.grpc addresses.grpc_tls tls.grpc ports.grpc ports.grpc_tls
         ports.sidecar_min_port ports.sidecar_max_port ports.expose_min_port ports.expose_max_port",
    ),
    (
        Use::Ignored("client agents use the HTTP API without a cache, and there is no RPC protocol of Consul"),
        "auto_config.authorization auto_config.intro_token auto_config.intro_token_file auto_config.server_addresses
         auto_config.dns_sans auto_config.ip_sans auto_encrypt.allow_tls auto_encrypt.dns_san auto_encrypt.ip_san
         cache rpc use_streaming_backend http_config.use_cache server_name check_update_interval
         limits.rpc_handshake_timeout limits.rpc_client_timeout limits.rpc_max_conns_per_client limits.rpc_rate limits.rpc_max_burst",
    ),
    (
        Use::Ignored("Flotilla has its own Raft log"),
        "raft_boltdb raft_logstore raft_protocol raft_snapshot_threshold raft_snapshot_interval raft_trailing_logs
         raft_prevote_disabled",
    ),
    (
        Use::Ignored("it is a feature of Consul Enterprise or HCP"),
        "audit.sink cloud license_path reporting partition segment non_voting_server read_replica
         acl.msp_disable_bootstrap acl.tokens.managed_service_provider dns_config.prefer_namespace",
    ),
    (
        Use::Ignored("Consul's web UI is not served"),
        "ui ui_config ui_dir ui_content_path",
    ),
    (
        Use::Ignored("the log goes to standard error"),
        "log_file log_rotate_duration log_rotate_bytes log_rotate_max_files enable_syslog syslog_facility",
    ),
    (
        Use::Ignored("only client agents forward DNS queries, to each of `recursors` in turn"),
        "recursors dns_config.recursor_strategy dns_config.recursor_timeout",
    ),
    (
        Use::Ignored("the DNS server responds from this member's copy of the catalog"),
        "dns_config.allow_stale dns_config.max_stale dns_config.use_cache dns_config.cache_max_age",
    ),
    (
        Use::Ignored("the server runs no handlers; run `consul watch` instead"),
        "watches tls.https.verify_outgoing",
    ),
    (
        Use::Ignored("the server reloads only on request"),
        "auto_reload_config",
    ),
    (
        Use::Ignored("all metrics are served at /v1/agent/metrics, and none is pushed"),
        "telemetry.circonus_api_token telemetry.circonus_api_app telemetry.circonus_api_url
         telemetry.circonus_submission_interval telemetry.circonus_submission_url telemetry.circonus_check_id
         telemetry.circonus_check_force_metric_activation telemetry.circonus_check_instance_id
         telemetry.circonus_check_search_tag telemetry.circonus_check_display_name telemetry.circonus_check_tags
         telemetry.circonus_broker_id telemetry.circonus_broker_select_tag telemetry.disable_per_tenancy_usage_metrics
         telemetry.disable_compat_1.9 telemetry.dogstatsd_addr telemetry.dogstatsd_tags telemetry.enable_host_metrics
         telemetry.filter_default telemetry.metrics_prefix telemetry.prefix_filter telemetry.prometheus_retention_time
         telemetry.retry_failed_connection telemetry.statsd_address telemetry.statsite_address",
    ),
    (
        Use::Ignored("Flotilla's own limits apply"),
        "limits.http_max_conns_per_client limits.https_handshake_timeout limits.request_limits.read_rate
         limits.request_limits.write_rate http_config.max_header_bytes default_query_time max_query_time check_output_max_size",
    ),
    (
        Use::Ignored("it is not implemented"),
        "advertise_addr_ipv4 advertise_addr_ipv6 alt_domain discard_check_output discovery_max_stale enable_debug experiments
         disable_http_unprintable_char_filter disable_kv_key_validation enable_agent_tls_for_checks locality reap
         http_config.response_headers tls_prefer_server_cipher_suites
         dns_config.enable_truncate dns_config.disable_compression dns_config.a_record_limit
         dns_config.enable_additional_node_meta_txt",
    ),
];

/// All keys, in the order of the table.
pub(super) fn keys() -> impl Iterator<Item = (&'static str, Use)> {
    let rows = TABLE.iter();
    rows.flat_map(|(usage, keys)| keys.split_whitespace().map(|key| (key, *usage)))
}

/// A key of the table.
#[derive(Clone, Copy, Debug)]
pub(super) struct Key {
    /// Its position in the table.
    pub(super) rank: usize,
    pub(super) name: &'static str,
    pub(super) usage: Use,
}

/// Looks up a key by its full name.
pub(super) fn find(name: &str) -> Option<Key> {
    let found = keys().enumerate().find(|(_, (key, _))| *key == name);
    found.map(|(rank, (name, usage))| Key { rank, name, usage })
}

/// Whether the table has keys below this one.
pub(super) fn is_section(name: &str) -> bool {
    let is_below = |key: &str| {
        key.strip_prefix(name)
            .is_some_and(|rest| rest.starts_with('.'))
    };
    keys().any(|(key, _)| is_below(key))
}

/// The full name of the key or section that `key` probably stands for. `prefix` is the section with a dot, or empty.
pub(super) fn meant(prefix: &str, key: &str) -> Option<String> {
    let below = keys().filter_map(|(name, _)| name.strip_prefix(prefix));
    let names = below.filter_map(|name| name.split('.').next());
    nearest(key, names).map(|name| format!("{prefix}{name}"))
}

/// Keys that are protective wherever they stand, for example outside their block.
const PROTECTIVE_NAMES: [&str; 10] = [
    "encrypt",
    "serf_lan_allowed_cidrs",
    "default_policy",
    "enable_key_list_policy",
    "initial_management",
    "block_endpoints",
    "allow_write_http_from",
    "verify_incoming",
    "verify_outgoing",
    "verify_server_hostname",
];

/// Whether a key that is not in the table may have been meant to protect something: it is a misspelt or misplaced protective setting, it
/// contains one, or it belongs to access control or TLS.
pub(super) fn is_protective(prefix: &str, key: &str, value: &Value) -> bool {
    if is_comment(key) || is_off(value) {
        return false;
    }
    // A known key that is written with dots instead of blocks.
    if find(&format!("{prefix}{key}")).is_some_and(|known| protects(known, value)) {
        return true;
    }
    let contains = |prefix: &str| {
        let mut entries = blocks(value).into_iter().flatten().flatten();
        entries.any(|(key, value)| is_protective(prefix, key, value))
    };
    let last = key.rsplit('.').next().unwrap_or(key);
    if nearest(last, PROTECTIVE_NAMES).is_some() {
        return true;
    }
    match meant(prefix, key) {
        Some(section) if is_section(&section) && blocks(value).is_some() => {
            contains(&format!("{section}."))
        }
        Some(name) => find(&name).map_or(is_about_access(&name), |key| protects(key, value)),
        None if is_about_access(&format!("{prefix}{key}")) => true,
        // A block that is nested by mistake, as after a missing brace.
        None if ["acl", "tls"].contains(&key) => contains(&format!("{key}.")),
        None => contains(&format!("{prefix}{key}.")),
    }
}

fn is_about_access(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let first = name.split(['.', '_', '-']).next().unwrap_or_default();
    ["acl", "acls", "tls", "verify"].contains(&first) || name.starts_with("unix_sockets")
}

/// Whether the server would be more open without this setting.
fn protects(key: Key, value: &Value) -> bool {
    let text = super::values::text(value).unwrap_or_default();
    match key.name {
        // Scripts are off by default.
        "enable_script_checks" | "enable_local_script_checks" => false,
        "ports.http" => text == "-1",
        "addresses.http" => !["0.0.0.0", "::", "[::]"].contains(&text.as_str()),
        "http_config.block_endpoints"
        | "acl_token"
        | "acl_master_token"
        | "acl.tokens.default"
        | "acl.tokens.dns"
        | "acl.tokens.master"
        | "acl.tokens.initial_management" => true,
        name if name.ends_with("cert_file") || name.ends_with("key_file") => true,
        _ => match key.usage {
            Use::Refused(refused) => text == refused,
            usage => usage == Use::Guard,
        },
    }
}

fn is_off(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::String(text) => text.is_empty() || text == "false",
        Value::Array(items) => items.is_empty(),
        Value::Object(entries) => entries.is_empty(),
        Value::Bool(true) | Value::Number(_) => false,
    }
}
