//! The settings of `SET` and `SHOW`. A value that would change behaviour in a way that is not implemented is refused, never ignored.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};

use flotilla_sql_types::{Error, Result, TimeZone, code, reference, search};

use super::account::Shareable;
use super::cancel::Cancel;
use super::context::{Access, Context, Isolation};
use crate::schema::Catalog;

/// The most settings of its own, with a dot in their names, that a session can have. Only its memory limits their values.
const CUSTOM_MAX: usize = 1000;
/// The longest value of a built-in setting.
const VALUE_BYTES_MAX: usize = 64 << 10;
/// The memory of a setting beside its texts.
const ENTRY_BYTES: usize = 96;

#[derive(Clone, Copy)]
enum Kind {
    Fixed,
    Text,
    /// A setting of the session's own.
    Custom,
    Flag,
    Milliseconds,
    /// The name of its base unit, and the bytes of that unit.
    Memory(&'static str, u64),
    Cost,
    Integer(i64, i64),
    Choice(&'static [&'static str]),
    /// Only the default is implemented. The list has its spellings, in lower case and without punctuation.
    Only(&'static [&'static str]),
    Zone,
    Path,
    /// By its position in [`TCP`].
    Tcp(usize),
    Fraction,
    SearchConfig,
}
use Kind::{Choice, Cost, Fixed, Flag, Integer, Memory, Milliseconds, Only, Path, Tcp, Text, Zone};

/// The default, the unit and Linux's limit of a socket's idle time, interval and count of probes, and user timeout.
const TCP: [(u32, &str, u64); 4] = [
    (10, "s", 32_767),
    (3, "s", 32_767),
    (6, "", 127),
    (0, "ms", i32::MAX as u64),
];

const LEVELS: &[&str] = &[
    "read committed",
    "repeatable read",
    "serializable",
    "read uncommitted",
];
const ON: &[&str] = &["on", "true", "yes", "1"];
const OFF: &[&str] = &["off", "false", "no", "0"];
const MESSAGES: &[&str] = &[
    "debug5", "debug4", "debug3", "debug2", "debug1", "debug", "log", "info", "notice", "warning",
    "error",
];
const SYNC: &[&str] = &[
    "on",
    "off",
    "local",
    "remote_write",
    "remote_apply",
    "true",
    "false",
];

/// Name, default and kind. Most of the planner's and those of PostgreSQL's memory have no effect; nor has `synchronous_commit`, since every commit
/// is durable.
#[rustfmt::skip]
const KNOWN: &[(&str, &str, Kind)] = &[
    ("application_name", "", Text),
    ("archive_mode", "off", Fixed),
    ("array_nulls", "on", Only(ON)),
    ("backslash_quote", "safe_encoding", Only(&["safeencoding", "on"])),
    ("bytea_output", "hex", Choice(&["escape", "hex"])),
    ("check_function_bodies", "on", Flag),
    ("client_encoding", "UTF8", Only(&["utf8", "unicode", "sqlascii"])),
    ("client_min_messages", "notice", Choice(MESSAGES)),
    ("data_checksums", "on", Fixed),
    ("DateStyle", "ISO, MDY", Only(&["iso", "isomdy", "mdy", "mdyiso", "isous"])),
    ("deadlock_timeout", "1s", Milliseconds),
    ("default_table_access_method", "heap", Only(&["heap"])),
    ("default_tablespace", "", Only(&["", "pgdefault"])),
    ("default_text_search_config", "pg_catalog.english", Kind::SearchConfig),
    ("default_toast_compression", "pglz", Choice(&["pglz", "lz4"])),
    ("default_transaction_deferrable", "off", Flag),
    ("default_transaction_isolation", "read committed", Choice(LEVELS)),
    ("default_transaction_read_only", "off", Flag),
    ("default_with_oids", "off", Only(OFF)),
    ("effective_cache_size", "4GB", Memory("8kB", 8192)),
    ("enable_bitmapscan", "on", Flag),
    ("enable_hashagg", "on", Flag),
    ("enable_hashjoin", "on", Flag),
    ("enable_indexonlyscan", "on", Flag),
    ("enable_indexscan", "on", Flag),
    ("enable_mergejoin", "on", Flag),
    ("enable_nestloop", "on", Flag),
    ("enable_seqscan", "on", Flag),
    ("enable_sort", "on", Flag),
    ("escape_string_warning", "on", Flag),
    ("extra_float_digits", "1", Integer(-15, 3)),
    ("flotilla.copy_in_parts", "off", Flag),
    ("flotilla.disabled_rewrites", "", Text),
    ("flotilla.trace", "off", Flag),
    ("idle_in_transaction_session_timeout", "0", Milliseconds),
    ("idle_session_timeout", "0", Milliseconds),
    ("in_hot_standby", "off", Fixed),
    ("integer_datetimes", "on", Fixed),
    ("IntervalStyle", "postgres", Choice(&["postgres", "iso_8601"])),
    ("is_superuser", "on", Fixed),
    ("jit", "off", Flag),
    ("lc_collate", "C.UTF-8", Fixed),
    ("lc_ctype", "C.UTF-8", Fixed),
    ("lc_messages", "C.UTF-8", Only(&["c", "cutf8", "enusutf8"])),
    ("lc_monetary", "C.UTF-8", Only(&["c", "cutf8"])),
    ("lc_numeric", "C.UTF-8", Only(&["c", "cutf8"])),
    ("lc_time", "C.UTF-8", Only(&["c", "cutf8"])),
    ("lock_timeout", "0", Milliseconds),
    ("maintenance_work_mem", "64MB", Memory("kB", 1024)),
    ("max_connections", "", Fixed),
    ("max_function_args", "100", Fixed),
    ("max_identifier_length", "63", Fixed),
    ("max_index_keys", "32", Fixed),
    ("max_parallel_workers_per_gather", "0", Integer(0, 1024)),
    ("max_prepared_transactions", "0", Fixed),
    ("max_replication_slots", "0", Fixed),
    ("max_wal_senders", "0", Fixed),
    ("password_encryption", "scram-sha-256", Only(&["scramsha256"])),
    ("pg_trgm.similarity_threshold", "0.3", Kind::Fraction),
    ("pg_trgm.strict_word_similarity_threshold", "0.5", Kind::Fraction),
    ("pg_trgm.word_similarity_threshold", "0.6", Kind::Fraction),
    ("plan_cache_mode", "auto", Choice(&["auto", "force_generic_plan", "force_custom_plan"])),
    ("plpgsql.check_asserts", "on", Flag),
    ("plpgsql.extra_errors", "none", Only(&["none"])),
    ("plpgsql.extra_warnings", "none", Only(&["none"])),
    ("plpgsql.print_strict_params", "off", Flag),
    ("plpgsql.variable_conflict", "error", Only(&["error"])),
    ("random_page_cost", "4", Cost),
    ("role", "none", Text),
    ("row_security", "on", Flag),
    ("search_path", "\"$user\", public", Path),
    ("server_encoding", "UTF8", Fixed),
    ("server_version", "15.0 (Flotilla 0.1)", Fixed),
    ("server_version_num", "150000", Fixed),
    ("session_authorization", "", Fixed),
    ("session_replication_role", "origin", Choice(&["origin", "replica", "local"])),
    ("shared_preload_libraries", "", Fixed),
    ("standard_conforming_strings", "on", Only(ON)),
    ("statement_timeout", "0", Milliseconds),
    ("superuser_reserved_connections", "0", Fixed),
    ("synchronize_seqscans", "on", Flag),
    ("synchronous_commit", "on", Choice(SYNC)),
    ("tcp_keepalives_count", "6", Tcp(2)),
    ("tcp_keepalives_idle", "10", Tcp(0)),
    ("tcp_keepalives_interval", "3", Tcp(1)),
    ("tcp_user_timeout", "0", Tcp(3)),
    ("TimeZone", "UTC", Zone),
    ("track_activities", "on", Only(ON)),
    ("track_commit_timestamp", "off", Fixed),
    ("track_counts", "off", Only(OFF)),
    ("track_io_timing", "off", Only(OFF)),
    ("transaction_deferrable", "off", Flag),
    ("transaction_isolation", "read committed", Choice(LEVELS)),
    ("transaction_read_only", "off", Flag),
    ("transaction_timeout", "0", Only(&["0", "0ms", "0s", "0min", "0h", "0d"])),
    ("transform_null_equals", "off", Only(OFF)),
    ("wal_level", "minimal", Fixed),
    ("work_mem", "4MB", Memory("kB", 1024)),
    ("xmloption", "content", Choice(&["content", "document"])),
];

/// Further settings, grouped by their default and kind. They tune what PostgreSQL does and Flotilla does not, and change no result.
/// The server logs no statements, so a value that asks for that is refused: an audit may rely on it.
#[rustfmt::skip]
const GROUPS: &[(&str, &str, Kind)] = &[
    ("enable_async_append enable_gathermerge enable_incremental_sort enable_material enable_memoize enable_parallel_append enable_parallel_hash \
      enable_partition_pruning enable_tidscan geqo jit_expressions jit_tuple_deforming parallel_leader_participation debug_pretty_print", "on", Flag),
    ("enable_partitionwise_aggregate enable_partitionwise_join", "off", Flag),
    ("debug_print_parse debug_print_plan debug_print_rewritten log_duration log_executor_stats log_lock_waits log_parser_stats \
      log_planner_stats log_statement_stats trace_notify trace_sort", "off", Only(OFF)),
    ("seq_page_cost", "1", Cost), ("cpu_tuple_cost", "0.01", Cost), ("cpu_index_tuple_cost", "0.005", Cost), ("cpu_operator_cost", "0.0025", Cost),
    ("parallel_setup_cost", "1000", Cost), ("parallel_tuple_cost cursor_tuple_fraction", "0.1", Cost), ("geqo_selection_bias hash_mem_multiplier", "2", Cost),
    ("geqo_seed", "0", Cost), ("recursive_worktable_factor", "10", Cost), ("jit_above_cost jit_inline_above_cost jit_optimize_above_cost", "-1", Cost),
    ("from_collapse_limit join_collapse_limit", "8", Integer(1, i32::MAX as i64)), ("geqo_threshold", "12", Integer(2, i32::MAX as i64)),
    ("default_statistics_target", "100", Integer(1, 10_000)), ("vacuum_cost_limit", "200", Integer(1, 10_000)),
    ("commit_delay commit_siblings effective_io_concurrency maintenance_io_concurrency max_parallel_maintenance_workers max_parallel_workers \
      backend_flush_after geqo_effort geqo_generations geqo_pool_size log_parameter_max_length_on_error vacuum_cost_page_dirty vacuum_cost_page_hit \
      vacuum_cost_page_miss vacuum_failsafe_age vacuum_freeze_min_age vacuum_freeze_table_age vacuum_multixact_failsafe_age \
      vacuum_multixact_freeze_min_age vacuum_multixact_freeze_table_age", "0", Integer(0, 2_000_000_000)),
    ("client_connection_check_interval vacuum_cost_delay wal_sender_timeout", "0", Milliseconds),
    ("log_min_duration_sample log_min_duration_statement", "-1", Milliseconds),
    ("min_parallel_index_scan_size min_parallel_table_scan_size temp_buffers", "8MB", Memory("8kB", 8192)),
    ("gin_pending_list_limit logical_decoding_work_mem", "4MB", Memory("kB", 1024)),
    ("log_min_messages", "warning", Choice(LOG_LEVELS)), ("log_min_error_statement", "panic", Only(&["log", "fatal", "panic"])),
    ("log_statement", "none", Only(&["none"])),
    ("log_error_verbosity", "default", Choice(&["terse", "default", "verbose"])),
    ("constraint_exclusion", "partition", Choice(&["partition", "on", "off"])),
    ("force_parallel_mode", "off", Choice(&["on", "off", "regress"])),
    ("stats_fetch_consistency", "none", Choice(&["none", "cache", "snapshot"])),
    ("track_functions", "none", Only(&["none"])), ("xmlbinary", "base64", Choice(&["base64", "hex"])),
    ("allow_system_table_mods exit_on_error lo_compat_privileges quote_all_identifiers compute_query_id", "off", Only(OFF)),
    ("gin_fuzzy_search_limit", "0", Only(&["0"])), ("local_preload_libraries", "", Only(&[""])), ("temp_tablespaces", "", Only(&["", "pgdefault"])),
    ("timezone_abbreviations", "Default", Only(&["default"])),
    ("autovacuum fsync", "on", Fixed), ("block_size", "8192", Fixed), ("log_timezone", "UTC", Fixed), ("port", "0", Fixed),
    ("debug_assertions hot_standby logging_collector ssl wal_log_hints", "off", Fixed),
    ("archive_command cluster_name primary_conninfo session_preload_libraries synchronous_standby_names", "", Fixed),
    ("max_logical_replication_workers max_worker_processes", "0", Fixed),
];
const LOG_LEVELS: &[&str] = &[
    "debug5", "debug4", "debug3", "debug2", "debug1", "info", "notice", "warning", "error", "log",
    "fatal", "panic",
];

/// The settings whose changes the server reports to the client.
pub(crate) const REPORTED: &[&str] = &[
    "application_name",
    "client_encoding",
    "DateStyle",
    "default_transaction_read_only",
    "in_hot_standby",
    "integer_datetimes",
    "IntervalStyle",
    "is_superuser",
    "server_encoding",
    "server_version",
    "session_authorization",
    "standard_conforming_strings",
    "TimeZone",
];

/// The settings on which plans depend.
#[derive(Clone, PartialEq)]
pub(crate) struct PlannerSettings {
    pub(crate) disabled_rewrites: Option<Arc<str>>,
    pub(crate) avoids_scans: bool,
    pub(crate) avoids_inverted: bool,
    pub(crate) avoids_hashing: bool,
    pub(crate) avoids_loops: bool,
    /// Indexes that do not match the transaction's snapshot.
    pub(crate) avoided_storages: Vec<u32>,
}

impl PlannerSettings {
    pub(crate) const DEFAULT: Self = Self {
        disabled_rewrites: None,
        avoids_scans: false,
        avoids_inverted: false,
        avoids_hashing: false,
        avoids_loops: false,
        avoided_storages: Vec::new(),
    };
}

/// The values that differ from their defaults, and the parsed form of those that have an effect. A timeout of 0 is none.
#[derive(Clone)]
pub(crate) struct Settings {
    values: Shareable<BTreeMap<String, String>>,
    pub(super) default_isolation: Isolation,
    pub(super) is_default_read_only: bool,
    pub(super) is_default_deferrable: bool,
    pub(super) is_default_uncommitted: bool,
    pub(super) statement_timeout_ms: u32,
    pub(super) lock_timeout_ms: u32,
    pub(super) is_tracing: bool,
    pub(crate) idle_in_transaction_timeout_ms: u32,
    pub(crate) idle_session_timeout_ms: u32,
    pub(crate) tcp: [u32; 4],
    pub(crate) copy_in_parts: bool,
    pub(crate) planner: PlannerSettings,
    pub(crate) shows_notices: bool,
    pub(crate) shows_warnings: bool,
    pub(super) search_path: Arc<[String]>,
    time_zone: TimeZone,
    extra_float_digits: i32,
    has_iso_intervals: bool,
    escapes_bytes: bool,
    needs_all_rows: bool,
    search: search::Settings,
    pub(crate) is_replica: bool,
    /// The roles of `SET SESSION AUTHORIZATION` and of `SET ROLE`; 0 for none.
    pub(super) roles: [u32; 2],
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            values: Shareable::default(),
            default_isolation: Isolation::ReadCommitted,
            is_default_read_only: false,
            is_default_deferrable: false,
            is_default_uncommitted: false,
            statement_timeout_ms: 0,
            lock_timeout_ms: 0,
            is_tracing: false,
            idle_in_transaction_timeout_ms: 0,
            idle_session_timeout_ms: 0,
            tcp: TCP.map(|setting| setting.0),
            copy_in_parts: false,
            planner: PlannerSettings::DEFAULT,
            shows_notices: true,
            shows_warnings: true,
            search_path: ["$user".to_owned(), "public".to_owned()].into(),
            time_zone: TimeZone::utc(),
            extra_float_digits: 1,
            has_iso_intervals: false,
            escapes_bytes: false,
            needs_all_rows: false,
            search: search::Settings::DEFAULT,
            is_replica: false,
            roles: [0; 2],
        }
    }
}

impl Settings {
    pub(super) fn application_name(&self) -> &str {
        self.values
            .get("application_name")
            .map_or("", String::as_str)
    }

    /// Stores a value in its normal form.
    fn store(&mut self, name: &str, value: &str, cancel: &Cancel) -> Result<()> {
        let milliseconds = || milliseconds(value).unwrap_or(0);
        match name {
            "default_transaction_isolation" => {
                self.default_isolation = isolation(value);
                self.is_default_uncommitted = value == "read uncommitted";
            }
            "default_transaction_read_only" => self.is_default_read_only = value == "on",
            "default_transaction_deferrable" => self.is_default_deferrable = value == "on",
            "statement_timeout" => self.statement_timeout_ms = milliseconds(),
            "lock_timeout" => self.lock_timeout_ms = milliseconds(),
            "idle_in_transaction_session_timeout" => {
                self.idle_in_transaction_timeout_ms = milliseconds();
            }
            "idle_session_timeout" => self.idle_session_timeout_ms = milliseconds(),
            _ if name.starts_with("tcp_") => {
                if let Some((.., Tcp(at))) = known(name) {
                    self.tcp[at] = value.parse().unwrap_or(0);
                }
            }
            "row_security" => self.needs_all_rows = value == "off",
            "bytea_output" => self.escapes_bytes = value == "escape",
            "session_replication_role" => self.is_replica = value == "replica",
            "flotilla.disabled_rewrites" => {
                self.planner.disabled_rewrites = (!value.is_empty()).then(|| value.into())
            }
            "default_text_search_config" => self.search.config = Catalog::search_config(value)?,
            "pg_trgm.similarity_threshold" => {
                self.search.thresholds[0] = value.parse().unwrap_or(0.0)
            }
            "pg_trgm.word_similarity_threshold" => {
                self.search.thresholds[1] = value.parse().unwrap_or(0.0)
            }
            "pg_trgm.strict_word_similarity_threshold" => {
                self.search.thresholds[2] = value.parse().unwrap_or(0.0)
            }
            "enable_bitmapscan" => self.planner.avoids_inverted = value == "off",
            "enable_seqscan" => self.planner.avoids_scans = value == "off",
            "enable_hashjoin" => self.planner.avoids_hashing = value == "off",
            "enable_nestloop" => self.planner.avoids_loops = value == "off",
            "flotilla.trace" => self.is_tracing = value == "on",
            "flotilla.copy_in_parts" => self.copy_in_parts = value == "on",
            "client_min_messages" => {
                self.shows_warnings = value != "error";
                self.shows_notices = self.shows_warnings && value != "warning";
            }
            "search_path" => self.search_path = schemas(value).unwrap_or_default().into(),
            "IntervalStyle" => self.has_iso_intervals = value == "iso_8601",
            "TimeZone" => self.time_zone = TimeZone::parse(value)?,
            "extra_float_digits" => self.extra_float_digits = value.parse().unwrap_or(1),
            _ => {}
        }
        if self.values.len() >= CUSTOM_MAX && !self.values.contains_key(name) {
            let text = format!("a session can change at most {CUSTOM_MAX} settings");
            return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, text));
        }
        let others = self.values.iter().filter(|(other, _)| *other != name);
        let texts: usize = others.map(|(name, value)| name.len() + value.len()).sum();
        let entries = self.values.len() + 1 + self.search_path.len();
        let charge = cancel.charge(texts + name.len() + value.len() + entries * ENTRY_BYTES)?;
        (self.values.change(charge)).insert(name.to_owned(), value.to_owned());
        Ok(())
    }
}

/// The names in a value of `search_path`.
pub(crate) fn schemas(text: &str) -> Option<Vec<String>> {
    let (mut names, mut rest) = (Vec::new(), text.trim());
    while !rest.is_empty() {
        let mut name = String::new();
        if !rest.starts_with('"') {
            let end = rest
                .find(|c: char| c == ',' || c.is_whitespace())
                .unwrap_or(rest.len());
            (name, rest) = (rest[..end].to_ascii_lowercase(), &rest[end..]);
        }
        while let Some(quoted) = rest.strip_prefix('"') {
            let part;
            (part, rest) = quoted.split_once('"')?;
            name.extend([part, if rest.starts_with('"') { "\"" } else { "" }]);
        }
        names.push(name);
        if !rest.is_empty() {
            rest = rest.trim_start().strip_prefix(',')?.trim_start();
        }
    }
    Some(names)
}

fn isolation(level: &str) -> Isolation {
    match level {
        "serializable" => Isolation::Serializable,
        "repeatable read" => Isolation::RepeatableRead,
        _ => Isolation::ReadCommitted,
    }
}

const UNITS: [(&str, u32); 5] = [
    ("d", 86_400_000),
    ("h", 3_600_000),
    ("min", 60_000),
    ("s", 1000),
    ("ms", 1),
];

/// A number with one of some units, in multiples of the smallest.
fn quantity(text: &str, default_unit: &str, factor: fn(&str) -> Option<f64>) -> Option<u64> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let factor = factor(if unit.is_empty() {
        default_unit
    } else {
        unit.trim_end()
    })?;
    let value = (number.trim().parse::<f64>().ok()? * factor).round();
    (value >= 0.0).then_some(value as u64)
}

pub(crate) fn duration_ms(text: &str, default_unit: &str) -> Option<u64> {
    quantity(text, default_unit, |unit| match unit {
        "us" => Some(0.001),
        _ => Some(f64::from(UNITS.iter().find(|(name, _)| *name == unit)?.1)),
    })
}

fn milliseconds(text: &str) -> Option<u32> {
    i32::try_from(duration_ms(text, "ms")?)
        .ok()
        .map(i32::cast_unsigned)
}

const MEMORY_UNITS: [&str; 5] = ["B", "kB", "MB", "GB", "TB"];

/// An amount of memory in a base unit, which is also that of a bare number.
fn memory(text: &str, unit_bytes: u64) -> Option<u64> {
    let amount = quantity(text, "B", |unit| {
        Some(1024_f64.powi(MEMORY_UNITS.iter().position(|name| *name == unit)? as i32))
    })?;
    let divisor = if text.contains('B') { unit_bytes } else { 1 };
    Some(amount.saturating_add(divisor / 2) / divisor).filter(|count| (1..1 << 31).contains(count))
}

/// Converts a value that `SHOW` prints to the columns `setting` and `unit` of `pg_settings`.
pub(super) fn in_base_unit(name: &str, value: String) -> (String, Option<&'static str>) {
    let (count, unit) = match known(name) {
        Some((.., Milliseconds)) => (duration_ms(&value, "ms"), "ms"),
        Some((.., Memory(unit, bytes))) => (memory(&value, bytes), unit),
        Some((.., Tcp(at))) if !TCP[at].1.is_empty() => (None, TCP[at].1),
        _ => return (value, None),
    };
    (count.map_or(value, |count| count.to_string()), Some(unit))
}

/// The columns `vartype` and `context` of `pg_settings`.
pub(super) fn classify(name: &str, value: &str) -> (&'static str, &'static str) {
    let kind = known(name).map_or(Text, |known| known.2);
    let ty = match kind {
        Choice(_) => "enum",
        Cost | Kind::Fraction => "real",
        Milliseconds | Memory(..) | Integer(..) | Tcp(_) => "integer",
        Flag | Fixed | Only(_) if matches!(value, "on" | "off") => "bool",
        Fixed if value.parse::<u64>().is_ok() => "integer",
        _ => "string",
    };
    let context = match kind {
        Fixed => "internal",
        _ if name == "session_replication_role" => "superuser",
        _ => "user",
    };
    (ty, context)
}

pub(crate) fn invalid_value(name: &str, value: &str) -> Error {
    Error::new(
        code::INVALID_PARAMETER_VALUE,
        format!("invalid value for parameter \"{name}\": \"{value}\""),
    )
}

fn on_off(is_on: bool) -> String {
    if is_on { "on" } else { "off" }.to_owned()
}

/// Validates a value, and returns it as `SHOW` prints it.
fn normalize(name: &str, default: &str, kind: Kind, value: &str) -> Result<String> {
    let lower = value.to_ascii_lowercase();
    let normal = match kind {
        Fixed => {
            let text = format!("parameter \"{name}\" cannot be changed");
            return Err(Error::new(code::CANT_CHANGE_RUNTIME_PARAM, text));
        }
        Text | Path if value.len() > VALUE_BYTES_MAX => {
            let text = format!("parameter \"{name}\" can have at most {VALUE_BYTES_MAX} bytes");
            return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, text));
        }
        Milliseconds | Cost if default == "-1" && value == default => Some(lower),
        Milliseconds if name.starts_with("log_min_duration") => {
            let error = Error::unsupported(format!("{name} = '{value}'"));
            return Err(error.hint("The web page lists the slowest statements."));
        }
        Memory(..) if name.starts_with("min_") && value == "0" => Some(lower),
        Text | Kind::Custom => Some(value.to_owned()),
        Flag if ON.contains(&&*lower) || lower == "t" => Some(on_off(true)),
        Flag if OFF.contains(&&*lower) || lower == "f" => Some(on_off(false)),
        Flag => {
            let text = format!("parameter \"{name}\" requires a Boolean value");
            return Err(Error::new(code::INVALID_PARAMETER_VALUE, text));
        }
        Milliseconds => milliseconds(value).map(|ms| {
            match UNITS.iter().find(|(_, factor)| ms > 0 && ms % factor == 0) {
                Some((unit, factor)) => format!("{}{unit}", ms / factor),
                None => "0".to_owned(),
            }
        }),
        Memory(_, unit_bytes) => memory(value, unit_bytes).map(|count| {
            let bytes = count * unit_bytes;
            let power = bytes.trailing_zeros() as usize / 10;
            format!("{}{}", bytes >> (10 * power), MEMORY_UNITS[power])
        }),
        // As in PostgreSQL, 0 selects the default, and `SHOW` prints what the socket has.
        Tcp(at) => match TCP[at].1 {
            "" => value.trim().parse().ok(),
            "s" => duration_ms(value, "s").map(|ms| ms.saturating_add(500) / 1000),
            unit => duration_ms(value, unit),
        }
        .map(|number| {
            if number == 0 {
                default.to_owned()
            } else {
                number.min(TCP[at].2).to_string()
            }
        }),
        Cost => value
            .trim()
            .parse::<f64>()
            .ok()
            .filter(|cost| *cost >= 0.0)
            .map(|cost| cost.to_string()),
        Integer(min, max) => {
            let number = value.trim().parse::<i64>().ok();
            number
                .filter(|n| (min..=max).contains(n))
                .map(|n| n.to_string())
        }
        Choice(_)
            if name == "IntervalStyle"
                && ["sql_standard", "postgres_verbose"].contains(&&*lower) =>
        {
            return Err(Error::unsupported(format!("{name} = '{value}'")));
        }
        Choice(choices) => choices.contains(&&*lower).then_some(lower),
        Only(spellings) => {
            let bare: String = lower.chars().filter(char::is_ascii_alphanumeric).collect();
            if !spellings.contains(&&*bare) {
                let error = Error::unsupported(format!("{name} = '{value}'"));
                return Err(error.hint(format!("The only supported value is '{default}'.")));
            }
            Some(default.to_owned())
        }
        Kind::Fraction => value
            .trim()
            .parse::<f64>()
            .ok()
            .filter(|it| (0.0..=1.0).contains(it))
            .map(|it| it.to_string()),
        Kind::SearchConfig => match Catalog::search_config(value) {
            Err(error) if error.code == code::FEATURE_NOT_SUPPORTED => return Err(error),
            config => config.ok().map(|it| format!("pg_catalog.{}", it.name())),
        },
        Zone => Some(TimeZone::parse(value)?.name().to_owned()),
        Path => schemas(value).map(|_| value.to_owned()),
    };
    normal.ok_or_else(|| invalid_value(name, value))
}

fn unknown(name: &str) -> Error {
    if reference::has_setting(name) {
        return Error::unsupported(format_args!("configuration parameter \"{name}\""));
    }
    let text = format!("unrecognized configuration parameter \"{name}\"");
    Error::new(code::UNDEFINED_OBJECT, text)
}

fn known(name: &str) -> Option<(&'static str, &'static str, Kind)> {
    all().find(|(known, ..)| known.eq_ignore_ascii_case(name))
}

fn all() -> impl Iterator<Item = (&'static str, &'static str, Kind)> {
    static GROUPED: LazyLock<Vec<(&str, &str, Kind)>> = LazyLock::new(|| {
        let each = |&(names, default, kind): &(&'static str, _, _)| {
            names
                .split_whitespace()
                .map(move |name| (name, default, kind))
        };
        GROUPS.iter().flat_map(each).collect()
    });
    KNOWN.iter().chain(&*GROUPED).copied()
}

/// The values of `SET` as one text; `None` for `DEFAULT`.
pub(crate) fn joined(name: &str, values: &[String]) -> Result<Option<String>> {
    match (name, values) {
        (_, []) => Ok(None),
        ("search_path", _) => Ok(Some(
            values
                .iter()
                .map(|it| flotilla_sql_syntax::quote_identifier(it))
                .collect::<Vec<_>>()
                .join(", "),
        )),
        ("datestyle", _) | (_, [_]) => Ok(Some(values.join(", "))),
        _ => Err(Error::new(
            code::INVALID_PARAMETER_VALUE,
            format!("SET {name} takes only one argument"),
        )),
    }
}

/// The settings around a routine with `SET` clauses.
pub(crate) struct OuterSettings {
    before: Arc<Settings>,
    lasting: Arc<Settings>,
    inside: Arc<Settings>,
}

/// The name as `SHOW` spells it.
pub(crate) fn spelling(name: &str) -> &str {
    known(name).map_or(name, |(name, ..)| name)
}

/// The names of all built-in settings.
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    all().map(|(name, ..)| name)
}

impl Context {
    /// The value of a setting. The error is 0A000 if only PostgreSQL has it, and otherwise 42704.
    pub(crate) fn show(&self, name: &str) -> Result<String> {
        let values = &self.settings().values;
        let Some((name, default, _)) = known(name) else {
            let value = values.get(&name.to_ascii_lowercase());
            return value.cloned().ok_or_else(|| unknown(name));
        };
        Ok(match name {
            "transaction_isolation" if self.txn.state.is_uncommitted => {
                "read uncommitted".to_owned()
            }
            "transaction_isolation" => LEVELS[self.isolation() as usize].to_owned(),
            "transaction_read_only" => on_off(self.is_read_only()),
            "transaction_deferrable" => on_off(self.txn.state.is_deferrable),
            "lc_collate" => crate::schema::Locale::of(self.catalog()).collate,
            "lc_ctype" => crate::schema::Locale::of(self.catalog()).ctype,
            "session_authorization" => self.name_of(self.session_role())?.to_owned(),
            "role" => self
                .catalog
                .role_name(self.settings().roles[1])
                .unwrap_or(default)
                .to_owned(),
            "max_connections" => self.shared.sessions_max.load(Relaxed).to_string(),
            "port" => self.addresses[1].map_or(0, |it| it.port()).to_string(),
            "ssl" => on_off(self.is_encrypted),
            "is_superuser" => on_off(self.access == Access::Root),
            _ => values.get(name).map_or(default, String::as_str).to_owned(),
        })
    }

    /// Changes a setting; `None` resets it. A local change ends with the transaction.
    pub(crate) fn set(&mut self, name: &str, value: Option<&str>, is_local: bool) -> Result<()> {
        let lower = name.to_ascii_lowercase();
        let (name, default, kind) = match known(name) {
            Some(entry) => entry,
            None if lower.contains('.') && !lower.starts_with("flotilla.") => {
                (&*lower, "", Kind::Custom)
            }
            None => return Err(unknown(name)),
        };
        if matches!(name, "session_authorization" | "role") {
            return self.set_role(name, value, is_local);
        }
        let initial = self.initial_settings.values.get(name);
        let value = value.or(initial.map(String::as_str)).unwrap_or(default);
        let value = normalize(name, default, kind, value)?;
        match name {
            "transaction_isolation" => {
                self.txn.state.is_uncommitted = value == "read uncommitted";
                return self.set_isolation(isolation(&value));
            }

            "session_replication_role"
                if value != default && self.check_access(Access::Root).is_err() =>
            {
                return Err(Error::new(
                    code::INSUFFICIENT_PRIVILEGE,
                    format!("permission denied to set parameter \"{name}\""),
                ));
            }
            "transaction_read_only" => return self.set_read_only(value == "on"),
            "transaction_deferrable" => return self.set_deferrable(value == "on"),
            _ => {}
        }
        let state = &mut self.txn.state;
        Arc::make_mut(&mut state.settings).store(name, &value, &self.cancel)?;
        if !is_local {
            Arc::make_mut(&mut state.lasting_settings).store(name, &value, &self.cancel)?;
        } else if known(name).is_none() && !state.lasting_settings.values.contains_key(name) {
            // A custom setting exists from its first use on.
            Arc::make_mut(&mut state.lasting_settings).store(name, "", &self.cancel)?;
        }
        self.apply_settings();
        Ok(())
    }

    /// Applies the `SET` clauses of a routine.
    pub(crate) fn override_settings(
        &mut self,
        clauses: &[(String, String)],
    ) -> Result<OuterSettings> {
        let (before, lasting) = (
            self.settings().clone(),
            self.txn.state.lasting_settings.clone(),
        );
        for (name, value) in clauses {
            if name.starts_with("transaction_") {
                return Err(Error::unsupported(format_args!(
                    "setting {name} for a routine"
                )));
            }
            self.set(name, Some(value), true)?;
        }
        Ok(OuterSettings {
            before,
            lasting,
            inside: self.settings().clone(),
        })
    }

    /// Undoes those clauses. A plain `SET` within the routine stays in effect.
    pub(crate) fn restore_settings(
        &mut self,
        outer: OuterSettings,
        clauses: &[(String, String)],
    ) -> Result<()> {
        let state = &mut self.txn.state;
        if Arc::ptr_eq(&state.settings, &outer.inside) {
            state.settings = outer.before;
        } else {
            for (name, _) in clauses.iter().filter(|it| {
                state.lasting_settings.values.get(&it.0) == outer.lasting.values.get(&it.0)
            }) {
                if matches!(&**name, "role" | "session_authorization") {
                    Arc::make_mut(&mut state.settings).roles = outer.before.roles;
                }
                let default = known(name).map_or("", |it| it.1);
                Arc::make_mut(&mut state.settings).store(
                    name,
                    outer
                        .before
                        .values
                        .get(name)
                        .map_or(default, String::as_str),
                    &self.cancel,
                )?;
            }
        }
        self.apply_settings();
        Ok(())
    }

    /// `RESET ALL`, which keeps the roles.
    pub(crate) fn reset_settings(&mut self) {
        for settings in [
            &mut self.txn.state.settings,
            &mut self.txn.state.lasting_settings,
        ] {
            let roles = std::mem::replace(settings, self.initial_settings.clone()).roles;
            if settings.roles != roles {
                Arc::make_mut(settings).roles = roles;
            }
        }
        self.apply_settings();
    }

    /// Makes the current settings those that `RESET` restores.
    pub(crate) fn keep_settings(&mut self) {
        self.initial_settings = self.settings().clone();
        self.start = self.txn.state.clone();
    }

    pub(super) fn apply_settings(&mut self) {
        let settings = &self.txn.state.settings;
        if self.types.time_zone.name() != settings.time_zone.name() {
            self.types.time_zone = settings.time_zone.clone();
        }
        self.types.extra_float_digits = settings.extra_float_digits;
        self.types.has_iso_intervals = settings.has_iso_intervals;
        *self.cancel.search() = settings.search;
        (self.cancel.needs_all_rows).store(settings.needs_all_rows, Relaxed);
        self.cancel
            .escapes_bytes
            .store(settings.escapes_bytes, Relaxed);
        self.refresh_catalog();
    }
}
