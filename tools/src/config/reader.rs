//! Single values out of the settings, each checked. Used by [`super::ServerConfig::new`].

use std::time::Duration;

use flotilla_cli_common::endpoints::with_scheme;
use flotilla_etcd::server::{ConnectionOptions, ShowPage};
use flotilla_etcd::urls::is_url;
use flotilla_http::duration;
use flotilla_keyspace::mvcc::{KEYSPACES_MAX, check_keyspace_name};
use flotilla_keyspace::upkeep::AutoCompaction;
use flotilla_node::{InitialCluster, InitialState};
use multiraft::sockets::file_of;
use tracing::Level;

use super::error::BadOption;
use super::forms::as_bool;
use super::layers::{Setting, Settings};
use super::options::{Support, options};
use super::tls::is_https;
use super::{KeyspaceConfig, LogFormat, LogOutput};
use crate::listen::{ListenAddress, Place};

/// The bound of each keyspace's history if nothing else sets one. It is the size of etcd's default quota.
const HISTORY_BYTES_MAX: u64 = 2 << 30;

/// What gRPC has where `--grpc-keepalive-min-time` is 0.
const GRPC_PING_MIN_TIME: Duration = Duration::from_secs(300);
/// gRPC sends no pings more often.
const PING_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// What `--watch-progress-notify-interval 0` stands for, and the shortest one, as in etcd.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(600);
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The gate of the check before a member serves.
const INITIAL_CHECK: &str = "InitialCorruptCheck";

/// The feature gates of etcd 3.6 and 3.7 that can be named, and what they are where that cannot be chosen.
const GATES: &[(&str, Option<bool>)] = &[
    (INITIAL_CHECK, None),
    // The states are compared as --corrupt-check-time says.
    ("CompactHashCheck", None),
    // What is left of a lease is always recorded; who asks for less gets more.
    ("LeaseCheckpoint", None),
    ("LeaseCheckpointPersist", None),
    ("SetMemberLocalAddr", Some(false)),
    // How etcd reads within a transaction, and what it does while it gives space back: neither shows here.
    ("TxnModeWriteWithSharedBuffer", None),
    ("StopGRPCServiceOnDefrag", None),
    // Of etcd 3.7: a lease is renewed by its leader at once, and no kind of command waits for another.
    ("FastLeaseKeepAlive", None),
    ("PriorityRequest", None),
    // `AllAlpha` opens all gates of that stage, which is not supported.
    ("AllAlpha", Some(false)),
    ("AllBeta", None),
];

/// The items of a list, which may end in a comma.
pub(super) fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
}

/// Reads single values, with errors that say where a value came from.
pub(super) struct Reader<'a> {
    pub(super) settings: &'a Settings,
}

impl Reader<'_> {
    pub(super) fn wrong(&self, name: &str, expected: &str) -> BadOption {
        let Setting { value, origin } = self.settings.get(name);
        BadOption::value(
            name,
            origin,
            format!("expected {expected}, found {value:?}"),
        )
    }

    /// As [`Self::wrong`], for a value that does not fit a second option.
    pub(super) fn conflict(&self, name: &str, expected: &str) -> BadOption {
        self.wrong(name, expected).in_conflict()
    }

    pub(super) fn nonempty(&self, name: &str) -> Result<String, BadOption> {
        match self.settings.get(name).value.as_str() {
            "" => Err(self.wrong(name, "a non-empty value")),
            value => Ok(value.to_owned()),
        }
    }

    pub(super) fn number(&self, name: &str, min: u64, max: u64) -> Result<u64, BadOption> {
        let number = self.settings.get(name).value.parse::<u64>().ok();
        number
            .filter(|number| (min..=max).contains(number))
            .ok_or_else(|| self.wrong(name, &format!("a number from {min} to {max}")))
    }

    /// The default shrinks if the process may use little memory.
    pub(super) fn cache_bytes(&self) -> Result<u64, BadOption> {
        const BYTES_MIN: u64 = 4 << 20;
        let bytes = self.number("cache-bytes", BYTES_MIN, 1 << 40)?;
        Ok(
            match (
                &self.settings.get("cache-bytes").origin,
                flotilla_node::memory_limit(),
            ) {
                (super::layers::Origin::Default, Some(limit)) => {
                    (limit / 6).clamp(BYTES_MIN, bytes)
                }
                _ => bytes,
            },
        )
    }

    pub(super) fn size(&self, name: &str, min: u64, max: u64) -> Result<usize, BadOption> {
        let number = self.number(name, min, max)?;
        usize::try_from(number)
            .map_err(|_| self.wrong(name, "a size that this machine can address"))
    }

    /// Texts, separated by commas.
    pub(super) fn list(&self, name: &str) -> Vec<String> {
        let given = items(&self.settings.get(name).value);
        given.map(str::to_owned).collect()
    }

    pub(super) fn cors(&self) -> Result<Vec<String>, BadOption> {
        let origins = self.list("cors");
        let is_origin = |one: &String| {
            let host = ["http://", "https://"]
                .iter()
                .find_map(|scheme| one.strip_prefix(scheme));
            one == "*" || host.is_some_and(|host| !host.trim_end_matches('/').contains('/'))
        };
        match origins.iter().all(is_origin) {
            true => Ok(origins),
            false => Err(self.wrong(
                "cors",
                "origins such as https://example.com, separated by commas, or *",
            )),
        }
    }

    pub(super) fn flag(&self, name: &str) -> Result<bool, BadOption> {
        let flag = self.settings.get(name).value.parse();
        flag.map_err(|_| self.wrong(name, "true or false"))
    }

    /// Options that change nothing have values all the same that they may not have.
    pub(super) fn idle_options(&self) -> Result<(), BadOption> {
        for opt in options() {
            if let Support::Idle(form, _) = opt.support
                && !form.allows(&self.settings.get(opt.name).value)
            {
                return Err(self.wrong(opt.name, &form.expected()));
            }
        }
        Ok(())
    }

    /// etcd's levels above error are one here.
    pub(super) fn level(&self, name: &str) -> Result<Level, BadOption> {
        match self.settings.get(name).value.as_str() {
            "dpanic" | "panic" | "fatal" => Ok(Level::ERROR),
            level => level
                .parse()
                .map_err(|_| self.wrong(name, "trace, debug, info, warn, error, panic or fatal")),
        }
    }

    pub(super) fn log_output(&self) -> Result<LogOutput, BadOption> {
        let option = "log-outputs";
        match self.settings.get(option).value.as_str() {
            // A unit's standard error goes to the journal.
            "default" | "stderr" | "systemd/journal" => Ok(LogOutput::Stderr),
            "stdout" => Ok(LogOutput::Stdout),
            _ => Err(self.wrong(
                option,
                "default, stderr or stdout (to log to a file, redirect the output)",
            )),
        }
    }

    pub(super) fn log_format(&self, name: &str) -> Result<LogFormat, BadOption> {
        match self.settings.get(name).value.as_str() {
            "text" | "console" => Ok(LogFormat::Text),
            "json" => Ok(LogFormat::Json),
            "etcd" => Ok(LogFormat::Etcd),
            _ => Err(self.wrong(name, "text, console, json or etcd")),
        }
    }

    /// URLs, separated by commas, with a host and a port, or with the file of a Unix socket.
    pub(super) fn urls(&self, name: &str) -> Result<Vec<String>, BadOption> {
        let urls = items(&self.settings.get(name).value);
        self.checked_urls(name, urls)
    }

    pub(super) fn checked_urls<'b>(
        &self,
        name: &str,
        given: impl Iterator<Item = &'b str>,
    ) -> Result<Vec<String>, BadOption> {
        let urls: Vec<_> = given.map(str::to_owned).collect();
        if urls.is_empty() || !urls.iter().all(|url| is_url(url)) {
            let expected =
                "URLs such as http://127.0.0.1:2379, separated by commas and without spaces";
            return Err(self.wrong(name, expected));
        }
        Ok(urls)
    }

    /// URLs to listen on: the host is an address, or `localhost`.
    pub(super) fn addresses(&self, name: &str) -> Result<Vec<ListenAddress>, BadOption> {
        self.addresses_of(name, &self.urls(name)?)
    }

    pub(super) fn addresses_of(
        &self,
        name: &str,
        urls: &[String],
    ) -> Result<Vec<ListenAddress>, BadOption> {
        let address = |url: &String| {
            let is_protected = is_https(url);
            if let Some(path) = file_of(url) {
                return Ok(ListenAddress {
                    place: Place::File(path.to_owned()),
                    is_protected,
                });
            }
            let text = url
                .trim_start_matches("http://")
                .trim_start_matches("https://")
                .replace("localhost:", "127.0.0.1:");
            let address = text.parse();
            let address =
                address.map_err(|_| self.wrong(name, "an IP address and a port to listen on"))?;
            Ok(ListenAddress {
                place: Place::Port(address),
                is_protected,
            })
        };
        urls.iter().map(address).collect()
    }

    /// Where health and metrics are served.
    pub(super) fn metrics_urls(&self) -> Result<Vec<String>, BadOption> {
        self.further_urls("listen-metrics-urls")
    }

    /// Where only SQL is served.
    pub(super) fn sql_urls(&self) -> Result<Vec<String>, BadOption> {
        let urls = self.further_urls("listen-sql-urls")?;
        Ok(if self.flag("no-sql")? {
            Vec::new()
        } else {
            urls
        })
    }

    /// Where HTTP is served apart from gRPC.
    pub(super) fn http_urls(&self) -> Result<Vec<String>, BadOption> {
        self.further_urls("listen-client-http-urls")
    }

    /// URLs that need not be given; https with what protects the client address.
    fn further_urls(&self, option: &str) -> Result<Vec<String>, BadOption> {
        if self.settings.get(option).value.is_empty() {
            return Ok(Vec::new());
        }
        let urls = self.urls(option)?;
        let is_set = |option: &str| !self.settings.get(option).value.is_empty();
        let is_protected = is_set("cert-file") || self.flag("auto-tls")?;
        if !is_protected && urls.iter().any(|url| is_https(url)) {
            let expected = "http URLs (https requires --cert-file and --key-file, or --auto-tls)";
            return Err(self.conflict(option, expected));
        }
        Ok(urls)
    }

    /// Keyspaces, as NAME=URL; a name that comes more than once has several URLs.
    pub(super) fn keyspaces(&self) -> Result<Vec<KeyspaceConfig>, BadOption> {
        let option = "keyspace";
        let Setting { value, origin } = self.settings.get(option);
        let mut keyspaces: Vec<KeyspaceConfig> = Vec::new();
        for given in items(value) {
            let (name, url) = given
                .split_once('=')
                .ok_or_else(|| self.wrong(option, "NAME=URL, such as a=http://127.0.0.1:2381"))?;
            check_keyspace_name(name).map_err(|error| BadOption::value(option, origin, error))?;
            let urls = self.checked_urls(option, std::iter::once(url))?;
            let listen = self.addresses_of(option, &urls)?;
            match keyspaces.iter_mut().find(|known| known.name == name) {
                Some(known) => {
                    known.urls.extend(urls);
                    known.listen.extend(listen);
                }
                None => keyspaces.push(KeyspaceConfig {
                    name: name.to_owned(),
                    urls,
                    listen,
                }),
            }
        }
        if keyspaces.len() > KEYSPACES_MAX {
            return Err(self.wrong(option, &format!("at most {KEYSPACES_MAX} keyspaces")));
        }
        Ok(keyspaces)
    }

    /// The members that begin the cluster. Whether they fit to this one counts only while the data directory is new.
    pub(super) fn initial_cluster(
        &self,
        name: &str,
        peer_urls: &[String],
    ) -> Result<InitialCluster, BadOption> {
        let option = "initial-cluster";
        let Setting { value, origin } = self.settings.get(option);
        if value.is_empty() {
            return Ok(InitialCluster::of_one(name, peer_urls));
        }
        let cluster = InitialCluster::parse(value)
            .map_err(|error| BadOption::value(option, origin, error))?;
        self.checked_urls(option, cluster.urls().map(String::as_str))?;
        Ok(cluster)
    }

    /// As etcd reads the two options: a plain number is hours in the periodic mode.
    pub(super) fn auto_compaction(&self) -> Result<AutoCompaction, BadOption> {
        let (mode, option) = ("auto-compaction-mode", "auto-compaction-retention");
        let retention = self.settings.get(option).value.as_str();
        let number = retention.parse::<u32>().ok();
        let kept = match self.settings.get(mode).value.as_str() {
            "periodic" | "revision" if retention.is_empty() => {
                AutoCompaction::Bounded(HISTORY_BYTES_MAX)
            }
            "periodic" => {
                let period = number
                    .map(|hours| Duration::from_secs(3_600) * hours)
                    .or_else(|| duration::parse(retention))
                    .ok_or_else(|| self.wrong(option, "hours, or a duration such as 1h30m"))?;
                AutoCompaction::Periodic(period)
            }
            "revision" => {
                let kept = retention.parse::<i64>().ok().filter(|kept| *kept >= 0);
                let kept = kept.ok_or_else(|| self.wrong(option, "a number of revisions"))?;
                AutoCompaction::Revision(kept)
            }
            _ => return Err(self.wrong(mode, "periodic or revision")),
        };
        let off = [
            AutoCompaction::Periodic(Duration::ZERO),
            AutoCompaction::Revision(0),
        ];
        Ok(if off.contains(&kept) {
            AutoCompaction::Off
        } else {
            kept
        })
    }

    /// As in etcd a negative one is none.
    pub(super) fn quota(&self) -> Result<u64, BadOption> {
        let option = "quota-backend-bytes";
        let bytes = self.settings.get(option).value.parse::<i64>();
        let bytes = bytes.map_err(|_| self.wrong(option, "a number of bytes, 0 for no quota"))?;
        Ok(u64::try_from(bytes).unwrap_or(0))
    }

    pub(super) fn zone(&self) -> Result<Option<String>, BadOption> {
        let zone = &self.settings.get("zone").value;
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        if zone.len() > 63 || !zone.chars().all(is_allowed) {
            return Err(self.wrong("zone", "at most 63 letters, digits, \"-\", \"_\" and \".\""));
        }
        Ok(Some(zone.clone()).filter(|zone| !zone.is_empty()))
    }

    pub(super) fn check_interval(&self) -> Result<Option<Duration>, BadOption> {
        let option = "corrupt-check-time";
        let interval = duration::parse(&self.settings.get(option).value)
            .ok_or_else(|| self.wrong(option, "a duration such as 10m"))?;
        Ok(Some(interval).filter(|interval| !interval.is_zero()))
    }

    /// Under either of its names in etcd, 3.5's and 3.6's.
    pub(super) fn initial_check(&self) -> Result<bool, BadOption> {
        let gate = self.gate(INITIAL_CHECK)?;
        Ok(self.flag("experimental-initial-corrupt-check")? || gate)
    }

    /// Whether one of etcd's feature gates is opened. One that asks for what there is not is refused.
    fn gate(&self, wanted: &str) -> Result<bool, BadOption> {
        let option = "feature-gates";
        let mut is_open = false;
        let given = self.settings.get(option).value.as_str();
        for gate in items(given) {
            let (name, open) = gate.split_once('=').unwrap_or((gate, ""));
            let known = GATES.iter().find(|(known, _)| *known == name.trim());
            let open = as_bool(open.trim().to_owned()).parse::<bool>().ok();
            match (known, open) {
                (Some((name, accepted)), Some(open))
                    if accepted.is_none_or(|only| only == open) =>
                {
                    is_open |= *name == wanted && open;
                }
                (Some((name, Some(only))), Some(_)) => {
                    return Err(
                        self.wrong(option, &format!("{name}={only}, which cannot be changed"))
                    );
                }
                (Some((name, _)), None) => {
                    return Err(self.wrong(option, &format!("{name}=true or {name}=false")));
                }
                _ => {
                    let names: Vec<_> = GATES.iter().map(|(name, _)| *name).collect();
                    return Err(self.wrong(
                        option,
                        &format!("one of the feature gates {}", names.join(", ")),
                    ));
                }
            }
        }
        Ok(is_open)
    }

    /// A zero stands for what gRPC has by itself, as in etcd: an interval and a timeout count together only.
    pub(super) fn connections(&self) -> Result<ConnectionOptions, BadOption> {
        let usual = ConnectionOptions::default();
        let streams_max = self.number("max-concurrent-streams", 0, u64::from(u32::MAX))?;
        let min_time = self.duration("grpc-keepalive-min-time")?;
        let interval = self.duration("grpc-keepalive-interval")?;
        let timeout = self.duration("grpc-keepalive-timeout")?;
        let (ping_interval, ping_timeout) = if interval.is_zero() || timeout.is_zero() {
            (usual.ping_interval, usual.ping_timeout)
        } else {
            (interval.max(PING_INTERVAL_MIN), timeout)
        };
        Ok(ConnectionOptions {
            streams_max: match streams_max {
                0 => usual.streams_max,
                n => usual.streams_max.min(u32::try_from(n).unwrap_or(u32::MAX)),
            },
            ping_min_time: if min_time.is_zero() {
                GRPC_PING_MIN_TIME
            } else {
                min_time
            },
            ping_interval,
            ping_timeout,
        })
    }

    pub(super) fn duration(&self, option: &str) -> Result<Duration, BadOption> {
        duration::parse(&self.settings.get(option).value)
            .ok_or_else(|| self.wrong(option, "a duration such as 10s"))
    }

    pub(super) fn progress_interval(&self) -> Result<Duration, BadOption> {
        let option = "watch-progress-notify-interval";
        let interval = self.duration(option)?;
        Ok(if interval.is_zero() {
            PROGRESS_INTERVAL
        } else {
            interval.max(PROGRESS_INTERVAL_MIN)
        })
    }

    pub(super) fn show_page(&self) -> Result<ShowPage, BadOption> {
        let option = "ui";
        match self.settings.get(option).value.as_str() {
            "auto" => Ok(ShowPage::OnLoopback),
            "on" => Ok(ShowPage::Always),
            "off" => Ok(ShowPage::Never),
            _ => Err(self.wrong(option, "auto, on or off")),
        }
    }

    /// The URLs of `--join`, each with a scheme.
    pub(super) fn join(&self) -> Result<Vec<String>, BadOption> {
        let given = items(&self.settings.get("join").value);
        let urls: Vec<String> = given.map(with_scheme).collect();
        match urls.iter().all(|url| is_url(url)) {
            true => Ok(urls),
            false => Err(self.wrong("join", "URLs with a port, such as 10.0.0.1:2379")),
        }
    }

    pub(super) fn initial_state(&self) -> Result<InitialState, BadOption> {
        let option = "initial-cluster-state";
        match self.settings.get(option).value.as_str() {
            "new" => Ok(InitialState::New),
            "existing" => Ok(InitialState::Existing),
            _ => Err(self.wrong(option, "new or existing")),
        }
    }
}
