//! The flags of `flotilla bench`, and what of them cannot be.

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::{Args, Command, FromArgMatches, ValueEnum, value_parser};

use super::target::{CONSUL, RANGED};
use flotilla_cli_common::failure::Failure;
use flotilla_cli_common::tls::TlsArgs;
use flotilla_cli_common::user::UserArgs;

/// Below a number of keys that a key has to tell apart: what a watched value begins with.
pub(super) const STAMP_BYTES: usize = 8;

/// What is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Put,
    Get,
    Range,
    Txn,
    Mixed,
    Watch,
    Lease,
}

impl Kind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::Range => "range",
            Self::Txn => "txn",
            Self::Mixed => "mixed",
            Self::Watch => "watch",
            Self::Lease => "lease",
        }
    }

    /// Whether it finds something only in a key space that was written before.
    pub(super) fn reads(self) -> bool {
        matches!(self, Self::Get | Self::Range | Self::Txn | Self::Mixed)
    }
}

/// Which key is next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Distribution {
    /// All keys are equally likely.
    Uniform,
    /// A few hot keys, scattered over the key space, get most requests.
    Zipf,
    /// Keys are used in order.
    Sequential,
}

/// Flags of all workloads.
#[derive(Args, Clone, Debug)]
pub(super) struct LoadArgs {
    #[arg(skip = Kind::Put)]
    pub(super) kind: Kind,
    /// Comma-separated server URLs; connections are spread across them. Use consul+URL for Consul's API (put, get, mixed and watch), or
    /// ranged+URL/NAME for a ranged keyspace (put, get, mixed, range and txn) [default: $FLOTILLA_ENDPOINTS, or 127.0.0.1:2379]
    #[arg(long, visible_alias = "endpoint", value_name = "URLS")]
    pub(super) endpoints: Vec<String>,
    // The list that is used: that of the flag, the environment or the default.
    #[arg(skip)]
    pub(super) endpoint: String,
    /// A second server to compare with; rounds alternate, and ratios are the second divided by the first
    #[arg(long, value_name = "URLS")]
    pub(super) compare: Option<String>,
    /// Local process ids of the first server, to report its CPU and memory use
    #[arg(long, value_name = "PID", value_delimiter = ',')]
    pub(super) pids: Vec<u32>,
    /// Local process ids of the second server
    #[arg(long, value_name = "PID", value_delimiter = ',', requires = "compare")]
    pub(super) compare_pids: Vec<u32>,
    #[command(flatten)]
    pub(super) tls: TlsArgs,
    #[command(flatten)]
    pub(super) user: UserArgs,
    /// Compare the server with and without this many pending blocking queries (Consul's API only)
    #[arg(long, value_name = "QUERIES", conflicts_with = "compare", default_value_t = 0, value_parser = value_parser!(u32).range(0..=100_000))]
    pub(super) parked: u32,
    /// Rounds per endpoint [default: 1, or 5 when comparing]
    #[arg(long, value_parser = value_parser!(u32).range(1..=1_000))]
    pub(super) rounds: Option<u32>,
    /// Requests in flight in a closed loop
    #[arg(long, default_value_t = 64, value_parser = value_parser!(u32).range(1..=100_000))]
    pub(super) clients: u32,
    /// Number of TCP connections; Consul's API uses at least one per client
    #[arg(long, default_value_t = 8, value_parser = value_parser!(u32).range(1..=10_000))]
    pub(super) conns: u32,
    /// Number of sending threads [default: one per core, at most one per connection]
    #[arg(long, value_parser = value_parser!(u32).range(1..=1_024))]
    pub(super) threads: Option<u32>,
    /// Stop a round after this many requests instead of after --duration
    #[arg(long, conflicts_with = "duration", value_parser = value_parser!(u64).range(1..))]
    pub(super) total: Option<u64>,
    /// Length of a round, such as 500ms, 10s or 2m
    #[arg(long, default_value = "10s", value_parser = parse_duration)]
    pub(super) duration: Duration,
    /// Unmeasured time at the start of each round [default: 1s, or none with --total]
    #[arg(long, value_parser = parse_duration)]
    pub(super) warm_up: Option<Duration>,
    /// Run an open loop at this many requests per second; latency counts from each request's scheduled time
    #[arg(long, value_parser = value_parser!(u64).range(1..=10_000_000))]
    pub(super) rate: Option<u64>,
    /// Maximum requests in flight in an open loop; requests beyond it are not sent, and count as `overflow`
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(1..=1_000_000))]
    pub(super) max_inflight: u32,
    /// Count a request as an error if it gets no response within this time
    #[arg(long, default_value = "10s", value_parser = parse_duration)]
    pub(super) timeout: Duration,
    /// Number of different keys
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u64).range(1..))]
    pub(super) key_space: u64,
    /// Key prefix
    #[arg(long, default_value = "bench/")]
    pub(super) prefix: String,
    /// Length of a key in bytes, with the prefix
    #[arg(long, default_value_t = 16)]
    pub(super) key_size: usize,
    /// Length of a value in bytes; values are random
    #[arg(long, default_value_t = 256)]
    pub(super) val_size: usize,
    /// How keys are chosen
    #[arg(long, value_enum, default_value = "uniform")]
    pub(super) distribution: Distribution,
    /// Skew of `--distribution zipf`
    #[arg(long, default_value_t = 0.99)]
    pub(super) zipf_exponent: f64,
    /// Send each write of `put` and `mixed` as a transaction of this many puts, evenly spaced over the key space
    #[arg(long, value_name = "KEYS", value_parser = value_parser!(u64).range(1..=10_000))]
    pub(super) puts: Option<u64>,
    /// Use serializable reads, which may be stale
    #[arg(long)]
    pub(super) serializable: bool,
    /// Keys per range request; 0 reads all keys, starting at the first
    #[arg(long, default_value_t = 100, value_parser = value_parser!(i64).range(0..))]
    pub(super) limit: i64,
    /// Read ranges with RangeStream (etcd 3.7 or later)
    #[arg(long)]
    pub(super) stream: bool,
    /// Percentage of gets in `mixed`, or of keepalives in `lease`
    #[arg(long, default_value_t = 80, value_parser = value_parser!(u8).range(0..=100))]
    pub(super) read_percent: u8,
    /// Number of watchers of the prefix in `watch`, each with its own stream
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=100_000))]
    pub(super) watchers: u32,
    /// TCP connections for the watchers, in addition to --conns
    #[arg(long, default_value_t = 8, value_parser = value_parser!(u32).range(1..=10_000))]
    pub(super) watch_conns: u32,
    /// Compact to the latest revision at this interval
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(super) compact_every: Option<Duration>,
    /// Do not populate the keys before a read workload
    #[arg(long)]
    pub(super) no_fill: bool,
    /// Number of keys whose last acknowledged write is verified at the end (16 bytes of memory each); 0 disables the check
    #[arg(long, default_value_t = 1 << 20, value_parser = value_parser!(u64).range(0..=1 << 26))]
    pub(super) check_keys: u64,
    /// Random seed for keys and values
    #[arg(long, default_value_t = 1)]
    pub(super) seed: u64,
    /// Print progress to standard error every second, even if it is not a terminal
    #[arg(long)]
    pub(super) progress: bool,
    /// Write the report as JSON; `-` prints it to standard output instead of the text report
    #[arg(long, value_name = "FILE")]
    pub(super) json: Option<PathBuf>,
    /// Write per-second histograms as an HDR histogram log (V2), in nanoseconds
    #[arg(long, value_name = "FILE")]
    pub(super) hdr: Option<PathBuf>,
    /// Write a self-contained HTML report with plots
    #[arg(long, value_name = "FILE")]
    pub(super) html: Option<PathBuf>,
    /// Find the highest open-loop rate that meets --slo; each step is one round
    #[arg(long, requires = "slo", conflicts_with_all = ["rate", "total", "rounds", "html", "hdr"])]
    pub(super) find_max: bool,
    /// Comma-separated latency objectives for --find-max, such as p99=10ms; all must be met
    #[arg(long, value_delimiter = ',')]
    pub(super) slo: Vec<Slo>,
    /// Maximum number of --find-max steps per server
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(2..=100))]
    pub(super) steps: u32,
}

impl LoadArgs {
    /// What no flag changes.
    pub(super) fn defaults(kind: Kind) -> Self {
        let command = Self::augment_args(Command::new("bench"));
        let matches = command.get_matches_from(["bench"]);
        let args = Self::from_arg_matches(&matches).expect("every flag has a default");
        Self { kind, ..args }
    }

    pub(super) fn rounds(&self) -> u32 {
        let compares = self.compare.is_some() || self.parked > 0;
        self.rounds.unwrap_or(if compares { 5 } else { 1 })
    }

    pub(super) fn warm_up(&self) -> Duration {
        let usual = if self.total.is_some() {
            Duration::ZERO
        } else {
            Duration::from_secs(1)
        };
        self.warm_up.unwrap_or(usual)
    }

    /// What has to be told before anything is sent.
    pub(super) fn check(&self) -> Result<(), Failure> {
        let digits = (self.key_space - 1).to_string().len();
        if self.key_size < self.prefix.len() + digits {
            return Err(Failure::Usage(format!(
                "--key-size {} is too short for {:?} and {} different keys, which need {} bytes",
                self.key_size,
                self.prefix,
                self.key_space,
                self.prefix.len() + digits
            )));
        }
        if self.prefix.is_empty() {
            return Err(Failure::Usage(
                "--prefix must not be empty: ranges and watches would include unrelated keys"
                    .into(),
            ));
        }
        if !self.slo.is_empty() && !self.find_max {
            return Err(Failure::Usage(
                "--slo needs --find-max, which finds the highest rate that meets it".into(),
            ));
        }
        if self.duration.is_zero() || self.timeout.is_zero() {
            return Err(Failure::Usage(
                "--duration and --timeout must not be zero".into(),
            ));
        }
        if self.compact_every.is_some_and(|every| every.is_zero()) {
            return Err(Failure::Usage("--compact-every must not be zero".into()));
        }
        if self.kind == Kind::Watch && self.val_size < STAMP_BYTES {
            return Err(Failure::Usage(format!(
                "--val-size must be at least {STAMP_BYTES} for watch, whose values contain a timestamp"
            )));
        }
        if !(self.zipf_exponent.is_finite() && self.zipf_exponent >= 0.0) {
            return Err(Failure::Usage("--zipf-exponent must be at least 0".into()));
        }
        let is_put = matches!(self.kind, Kind::Put | Kind::Mixed);
        if self
            .puts
            .is_some_and(|puts| !is_put || puts > self.key_space)
        {
            return Err(Failure::Usage(
                "--puts is for put and mixed, and must not exceed --key-space".into(),
            ));
        }
        let endpoints = || self.compare.iter().chain([&self.endpoint]);
        if endpoints().any(|endpoint| endpoint.contains(RANGED)) {
            self.check_for_ranged().map_err(Failure::Usage)?;
        }
        if endpoints().any(|endpoint| endpoint.contains(CONSUL)) {
            return self.check_for_consul().map_err(Failure::Usage);
        }
        match self.parked {
            0 => Ok(()),
            _ => Err(Failure::Usage(format!(
                "--parked needs an --endpoint that begins with {CONSUL}"
            ))),
        }
    }

    /// Refuses workloads and flags that a ranged keyspace does not have.
    fn check_for_ranged(&self) -> Result<(), String> {
        let missing = match self.kind {
            Kind::Watch | Kind::Lease => self.kind.name(),
            _ if self.serializable => "--serializable",
            _ if self.stream => "--stream",
            _ if self.compact_every.is_some() => "--compact-every",
            _ => return Ok(()),
        };
        Err(format!(
            "{missing} is for etcd's API; a ranged keyspace does not support it"
        ))
    }

    /// What Consul's API does not have.
    fn check_for_consul(&self) -> Result<(), String> {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "/-_.~".contains(c);
        match self.kind {
            Kind::Put | Kind::Get | Kind::Mixed => {}
            Kind::Watch if self.rate.is_some() || self.find_max => {
                return Err(
                    "--rate: a watch through Consul's API is always a closed loop".to_owned(),
                );
            }
            Kind::Watch if self.key_space < self.clients.into() => {
                return Err(format!(
                    "--key-space must be at least --clients {}: each client writes a key of its own",
                    self.clients
                ));
            }
            Kind::Watch => {}
            Kind::Range | Kind::Txn | Kind::Lease => {
                let kind = self.kind.name();
                return Err(format!(
                    "{kind} is for etcd's API; Consul's API supports put, get, mixed and watch"
                ));
            }
        }
        if self.compact_every.is_some() {
            return Err("--compact-every is for etcd's API: Consul's keeps no history".to_owned());
        }
        if self.puts.is_some() {
            return Err("--puts is for etcd's API and ranged keyspaces".to_owned());
        }
        if !self.prefix.chars().all(is_plain) {
            return Err(
                "--prefix: with Consul's API it may contain only letters, digits and /-_.~"
                    .to_owned(),
            );
        }
        Ok(())
    }
}

/// One objective: a quantile of the latency, and what it may be at most.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Slo {
    /// 1 for the maximum.
    pub(super) quantile: f64,
    pub(super) most: Duration,
    pub(super) text: String,
}

impl FromStr for Slo {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let expected =
            || format!("expected something like p99=10ms, p99.9=500us or max=1s, found {text:?}");
        let (name, most) = text.split_once('=').ok_or_else(expected)?;
        let percent = match name {
            "max" => 100.0,
            _ => {
                let number = name.strip_prefix('p').ok_or_else(expected)?;
                number.parse::<f64>().map_err(|_| expected())?
            }
        };
        let most = match most.strip_suffix("us") {
            Some(number) => Duration::from_micros(number.parse().map_err(|_| expected())?),
            None => parse_duration(most)?,
        };
        if !(0.0..=100.0).contains(&percent) || most.is_zero() {
            return Err(expected());
        }
        Ok(Self {
            quantile: percent / 100.0,
            most,
            text: text.to_owned(),
        })
    }
}

/// Parses a duration such as `500ms`, `10s` or `1h30m`.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    flotilla_http::duration::parse(text)
        .ok_or_else(|| format!("expected a duration such as 500ms, 10s or 1h30m, found {text:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_duration_known_units_reads_them() {
        assert_eq!(parse_duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse_duration("10s"), Ok(Duration::from_secs(10)));
        assert_eq!(parse_duration("2m"), Ok(Duration::from_secs(120)));
    }

    #[test]
    fn parse_duration_without_unit_or_number_is_refused() {
        for text in ["10", "s", "", "-1s", "10 s", "99999999999999999999s"] {
            assert!(parse_duration(text).is_err(), "{text:?} was accepted");
        }
    }

    #[test]
    fn slo_known_forms_are_read_and_others_refused() {
        let slo: Slo = "p99.9=500us".parse().unwrap();
        assert!((slo.quantile - 0.999).abs() < 1e-12);
        assert_eq!(slo.most, Duration::from_micros(500));
        let slo: Slo = "max=1s".parse().unwrap();
        assert_eq!((slo.quantile, slo.most), (1.0, Duration::from_secs(1)));
        for text in [
            "p99", "99=10ms", "p101=1s", "p99=0s", "p=1s", "pNaN=1s", "p99=10",
        ] {
            assert!(text.parse::<Slo>().is_err(), "{text:?} was accepted");
        }
    }

    #[test]
    fn defaults_of_every_workload_are_accepted() {
        for kind in [Kind::Put, Kind::Range, Kind::Watch, Kind::Lease] {
            LoadArgs::defaults(kind).check().unwrap();
        }
    }
}
