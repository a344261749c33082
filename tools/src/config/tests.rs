//! What becomes of flags, variables and their mistakes.

use std::ffi::OsString;

use super::*;
use crate::listen::Place;

fn settings(args: &[&str]) -> Result<Settings, String> {
    let args = std::iter::once("server").chain(args.iter().copied());
    let flags = server_command().try_get_matches_from(args).unwrap();
    gather(&flags, |_| None)
}

fn config(args: &[&str]) -> Result<ServerConfig, String> {
    ServerConfig::new(&settings(args)?)
}

#[test]
fn pings_and_streams_have_limits_as_in_grpc() {
    let of = |args: &[&str]| config(args).unwrap().connections;
    let seconds = Duration::from_secs;
    let usual = of(&[]);
    assert_eq!(usual.streams_max, 1_000_000);
    assert_eq!(usual.ping_min_time, seconds(5));
    assert_eq!(
        (usual.ping_interval, usual.ping_timeout),
        (seconds(7_200), seconds(20))
    );
    let given = of(&[
        "--max-concurrent-streams=250",
        "--grpc-keepalive-min-time=1s",
        "--grpc-keepalive-interval=1m",
        "--grpc-keepalive-timeout=3s",
    ]);
    assert_eq!(given.streams_max, 250);
    assert_eq!(given.ping_min_time, seconds(1));
    assert_eq!(
        (given.ping_interval, given.ping_timeout),
        (seconds(60), seconds(3))
    );
    let zeroes = of(&[
        "--max-concurrent-streams=0",
        "--grpc-keepalive-min-time=0",
        "--grpc-keepalive-interval=0s",
        "--grpc-keepalive-timeout=3s",
    ]);
    assert_eq!(zeroes.streams_max, usual.streams_max);
    assert_eq!(zeroes.ping_min_time, seconds(300));
    assert_eq!(
        (zeroes.ping_interval, zeroes.ping_timeout),
        (seconds(7_200), seconds(20))
    );
    assert_eq!(
        of(&["--grpc-keepalive-interval=10ms"]).ping_interval,
        seconds(1)
    );
    for wrong in ["--grpc-keepalive-min-time=5", "--max-concurrent-streams=-1"] {
        assert!(config(&[wrong]).is_err(), "{wrong}");
    }
}

#[test]
fn new_no_flag_gives_the_documented_defaults() {
    let config = config(&[]).unwrap();
    assert_eq!(config.data_dir, PathBuf::from("flotilla.data"));
    let plain = |address: &str| ListenAddress {
        place: Place::Port(address.parse().unwrap()),
        is_protected: false,
    };
    assert_eq!(config.listen_client, [plain("127.0.0.1:2379")]);
    assert_eq!(config.advertise_client_urls, ["http://127.0.0.1:2379"]);
    assert_eq!(
        (config.txn_ops_max, config.request_bytes_max),
        (128, 1_572_864)
    );
}

#[test]
fn new_etcd_flags_of_one_member_are_accepted() {
    let url = "http://127.0.0.1:12380";
    let cluster = format!("m1={url}");
    let args = [
        "--name",
        "m1",
        "--initial-advertise-peer-urls",
        url,
        "--listen-peer-urls",
        url,
    ];
    let more = [
        "--initial-cluster",
        &cluster,
        "--initial-cluster-state",
        "new",
    ];
    let config = config(&[&args[..], &more[..]].concat()).unwrap();
    assert_eq!(config.peer_urls, [url]);
}

#[test]
fn new_feature_that_does_not_exist_is_refused_by_name() {
    for (args, what) in [
        (vec!["--initial-cluster", "a=http://x:1,b"], "empty URL"),
        (
            vec!["--initial-cluster-state", "joining"],
            "new or existing",
        ),
    ] {
        let error = config(&args).unwrap_err();
        assert!(error.contains(what), "{args:?}: {error}");
    }
}

#[test]
fn new_flag_of_etcd_that_would_be_missed_is_refused_by_name() {
    for flag in [
        "--wal-dir=/wal",
        "--discovery-srv=example.org",
        "--discovery-srv-name=etcd",
        "--discovery-proxy=http://127.0.0.1:1",
        "--proxy=on",
        "--experimental-enable-v2v3=/v2",
        "--enable-v2",
        "--discovery-endpoints=http://127.0.0.1:1",
        "--force-new-cluster=T",
        "--cors=example.org",
        "--socket-reuse-port",
        "--enable-log-rotation=true",
        "--experimental-enable-distributed-tracing=true",
        "--experimental-memory-mlock",
        "--log-outputs=/var/log/etcd.log",
        "--log-outputs=stderr,etcd.log",
        "--listen-client-http-urls=127.0.0.1:1",
    ] {
        let error = config(&[flag]).unwrap_err();
        let (name, _) = flag.split_once('=').unwrap_or((flag, ""));
        let name = options::find(name.trim_start_matches('-')).unwrap().name;
        assert!(error.starts_with(&format!("--{name} ")), "{flag}: {error}");
    }
    for (flag, instead) in [
        (
            "--discovery=https://127.0.0.1/token",
            "--initial-cluster a=",
        ),
        (
            "--force-new-cluster",
            "`flotilla recover DATA_DIR --force-new-cluster`",
        ),
    ] {
        let error = config(&[flag]).unwrap_err();
        assert!(error.contains(instead), "{flag}: {error}");
    }
}

#[test]
fn new_list_that_ends_in_a_comma_is_read_as_without_it() {
    let [a, b] = ["http://127.0.0.1:2379", "http://127.0.0.1:2380"];
    for (name, value) in [
        ("listen-client-urls", a.to_owned()),
        ("advertise-client-urls", a.to_owned()),
        ("listen-peer-urls", b.to_owned()),
        ("initial-advertise-peer-urls", b.to_owned()),
        ("initial-cluster", format!("default={b}")),
        ("listen-metrics-urls", "http://127.0.0.1:1".to_owned()),
        ("keyspace", "a=http://127.0.0.1:1".to_owned()),
        ("feature-gates", "InitialCorruptCheck=1".to_owned()),
        ("cipher-suites", "TLS13_AES_128_GCM_SHA256".to_owned()),
    ] {
        let read = |value: &str| config(&[&format!("--{name}={value}")]);
        let expected = read(&value);
        assert!(expected.is_ok(), "{name}: {expected:?}");
        assert_eq!(read(&format!("{value},")), expected, "{name}");
        assert_eq!(read(&format!(" ,{value} , ")), expected, "{name}");
    }
    assert!(config(&["--listen-client-urls=,"]).is_err());
}

#[test]
fn new_flag_of_etcd_without_meaning_is_accepted_and_told() {
    let told = |args: &[&str]| {
        let args = std::iter::once("server").chain(args.iter().copied());
        let flags = server_command().try_get_matches_from(args).unwrap();
        let settings = gather(&flags, |_| None)?;
        ServerConfig::new(&settings)?;
        let told = without_effect(&settings);
        Ok::<_, String>(told.iter().map(|(name, _)| *name).collect::<Vec<_>>())
    };
    assert_eq!(told(&[]), Ok(vec![]));
    let defaults = [
        "--max-wals=5",
        "--metrics=basic",
        "--experimental-enable-lease-checkpoint=false",
    ];
    assert_eq!(told(&defaults), Ok(vec![]));
    for (flag, name) in [
        ("--max-wals=0", "max-wals"),
        ("--backend-batch-interval=10ms", "backend-batch-interval"),
        (
            "--backend-bbolt-freelist-type=array",
            "backend-bbolt-freelist-type",
        ),
        (
            "--experimental-compaction-batch-limit=7",
            "compaction-batch-limit",
        ),
        ("--v2-deprecation=gone", "v2-deprecation"),
        ("--enable-pprof=1", "enable-pprof"),
        ("--raft-read-timeout=10s", "raft-read-timeout"),
        ("--discovery-cacert=ca.pem", "discovery-cacert"),
        ("--unsafe-no-fsync", "unsafe-no-fsync"),
        ("--metrics=extensive", "metrics"),
        (
            "--experimental-enable-lease-checkpoint=true",
            "experimental-enable-lease-checkpoint",
        ),
    ] {
        assert_eq!(told(&[flag]), Ok(vec![name]), "{flag}");
    }
    for (flag, expected) in [
        ("--max-wals=many", "a non-negative integer"),
        ("--max-snapshots=-1", "a non-negative integer"),
        ("--warning-apply-duration=100", "a duration such as 100ms"),
        ("--v2-deprecation=soon", "not-yet or write-only"),
        ("--unsafe-no-fsync=maybe", "true or false"),
    ] {
        let error = told(&[flag]).unwrap_err();
        assert!(error.contains(expected), "{flag}: {error}");
    }
}

/// A flag of etcd without a row works as in etcd.
#[test]
fn page_says_of_each_flag_what_becomes_of_it() {
    let page = include_str!("../../../docs/reference/etcd.md");
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `--"));
    let mut named = Vec::new();
    for row in rows.filter(|row| !row.starts_with("config-file`")) {
        let (name, rest) = row.split_once("` | ").unwrap();
        let (state, _) = rest.split_once(" |").unwrap();
        let opt = options::find(name).expect(name);
        let expected = match opt.support {
            Support::Full => "works",
            Support::Idle(..) => "no effect",
            Support::Only(..) => "refused",
        };
        assert_eq!(state, expected, "{name}");
        assert!(!named.contains(&opt.name), "{name} has two rows");
        named.push(opt.name);
    }
    for ours in ["accept-suspect-tail", "keyspace", "ui", "consul"] {
        assert!(!named.contains(&ours), "etcd has no --{ours}");
    }
    for opt in options() {
        let works = matches!(opt.support, Support::Full);
        assert!(works || named.contains(&opt.name), "{}", opt.name);
    }
}

#[test]
fn page_is_for_loopback_addresses_unless_it_is_told_otherwise() {
    let read = |args: &[&str]| config(args).map(|config| config.show_page);
    assert_eq!(read(&[]), Ok(ShowPage::OnLoopback));
    assert_eq!(read(&["--ui=on"]), Ok(ShowPage::Always));
    assert_eq!(read(&["--ui=off"]), Ok(ShowPage::Never));
    let error = read(&["--ui=yes"]).unwrap_err();
    assert!(error.contains("auto, on or off"), "{error}");
}

#[test]
fn page_gets_every_setting_with_its_origin_and_no_password() {
    let settings = settings(&["--name=a", "--discovery-password=hidden"]).unwrap();
    let told = for_page(&settings);
    let find = |name| told.iter().find(|one| one.name == name).unwrap();
    assert_eq!(told.len(), options().count());
    assert_eq!(
        (find("name").value.as_str(), find("name").origin.as_str()),
        ("a", "flag")
    );
    assert_eq!(find("ui").origin, "default");
    assert!(told.iter().all(|one| !one.value.contains("hidden")));
}

#[test]
fn new_metrics_urls_are_addresses_and_https_needs_a_certificate() {
    let read = |args: &[&str]| config(args).map(|config| config.listen_metrics);
    assert_eq!(read(&["--listen-metrics-urls="]), Ok(vec![]));
    let found = read(&["--listen-metrics-urls=http://127.0.0.1:2381,http://[::1]:1"]);
    assert_eq!(found.unwrap().len(), 2);
    let https = "--listen-metrics-urls=https://127.0.0.1:2381";
    let error = read(&[https]).unwrap_err();
    assert!(error.starts_with("--listen-metrics-urls "), "{error}");
    assert!(read(&[https, "--auto-tls"]).unwrap()[0].is_protected);
}

#[test]
fn sql_urls_need_a_certificate_for_https_and_no_sql_overrides_them() {
    let urls = "--listen-sql-urls=https://127.0.0.1:5432";
    let error = config(&[urls]).unwrap_err();
    assert!(error.starts_with("--listen-sql-urls "), "{error}");
    assert!(config(&[urls, "--auto-tls"]).unwrap().listen_sql[0].is_protected);
    let off = config(&[urls, "--auto-tls", "--no-sql"]).unwrap();
    assert!(!off.serves_sql && off.listen_sql.is_empty());
    assert!(config(&["--max-sql-sessions=0"]).is_err());
}

#[test]
fn the_cache_size_is_in_bytes() {
    assert_eq!(config(&[]).unwrap().cache_bytes, 144 << 20);
    let large = config(&["--cache-bytes=1073741824"]).unwrap();
    assert_eq!(large.cache_bytes, 1 << 30);
    let error = config(&["--cache-bytes=512"]).unwrap_err();
    assert!(error.contains("a number from 4194304"), "{error}");
}

#[test]
fn new_members_with_https_urls_are_trusted_by_the_system_unless_a_file_says_otherwise() {
    let url = "https://127.0.0.1:12380";
    let cluster = format!("default={url}");
    let with = |more: &[&str]| {
        let urls = ["--listen-peer-urls", url, "--initial-advertise-peer-urls"];
        let pair = ["--peer-cert-file=c", "--peer-key-file=k"];
        let all = [
            &urls[..],
            &[url, "--initial-cluster", &cluster],
            &pair,
            more,
        ]
        .concat();
        config(&all).unwrap().tls.calls.unwrap()
    };
    let without = with(&[]);
    assert_eq!((without.ca, without.system_authorities), (None, true));
    assert_eq!(without.identity.unwrap().cert, PathBuf::from("c"));
    let file = with(&["--peer-trusted-ca-file=a"]);
    assert_eq!(file.ca, Some(PathBuf::from("a")));
    assert_eq!(config(&[]).unwrap().tls.calls, None);
}

#[test]
fn new_log_goes_where_etcd_says_with_its_levels_and_formats() {
    let read = |args: &[&str]| {
        config(args).map(|config| (config.log_output, config.log_level, config.log_format))
    };
    let stderr = LogOutput::Stderr;
    assert_eq!(read(&[]), Ok((stderr, Level::INFO, LogFormat::Text)));
    assert_eq!(
        read(&[
            "--log-outputs=stdout",
            "--log-level=fatal",
            "--log-format=json"
        ]),
        Ok((LogOutput::Stdout, Level::ERROR, LogFormat::Json))
    );
    assert_eq!(
        read(&[
            "--log-outputs=stderr",
            "--log-level=panic",
            "--log-format=console"
        ]),
        Ok((stderr, Level::ERROR, LogFormat::Text))
    );
}

#[test]
fn new_value_out_of_bounds_is_refused_with_its_origin() {
    let error = config(&["--max-txn-ops", "0"]).unwrap_err();
    assert_eq!(
        error,
        "--max-txn-ops (flag): expected a number from 1 to 1048576, found \"0\""
    );
    assert!(config(&["--max-request-bytes", "16777216"]).is_ok());
    assert!(config(&["--max-request-bytes", "1000"]).is_ok());
    assert!(config(&["--max-request-bytes", "16777217"]).is_err());
    assert!(config(&["--election-timeout", "200"]).is_err());
    assert!(config(&["--listen-client-urls", "http://example.org:2379"]).is_err());
    assert!(config(&["--name", ""]).is_err());
}

#[test]
fn new_auto_compaction_is_read_as_etcd_reads_it() {
    let read = |mode: &str, retention: &str| {
        let args = [
            "--auto-compaction-mode",
            mode,
            "--auto-compaction-retention",
            retention,
        ];
        config(&args).map(|config| config.auto_compaction)
    };
    let seconds = |seconds| Ok(AutoCompaction::Periodic(Duration::from_secs(seconds)));
    assert_eq!(
        config(&[]).unwrap().auto_compaction,
        AutoCompaction::Bounded(2 << 30)
    );
    assert_eq!(read("periodic", "0"), Ok(AutoCompaction::Off));
    assert_eq!(read("periodic", "0s"), Ok(AutoCompaction::Off));
    assert_eq!(read("revision", "0"), Ok(AutoCompaction::Off));
    assert_eq!(read("periodic", "72"), seconds(72 * 3_600));
    assert_eq!(read("periodic", "30m"), seconds(1_800));
    assert_eq!(read("periodic", "1h30m"), seconds(5_400));
    assert_eq!(
        read("revision", "1000"),
        Ok(AutoCompaction::Revision(1_000))
    );
    for (mode, retention, expected) in [
        ("sometimes", "1", "periodic or revision"),
        ("periodic", "soon", "a duration such as 1h30m"),
        ("periodic", "-1", "a duration such as 1h30m"),
        ("revision", "1h", "a number of revisions"),
        ("revision", "-1", "a number of revisions"),
    ] {
        let error = read(mode, retention).unwrap_err();
        assert!(error.contains(expected), "{mode} {retention}: {error}");
    }
}

#[test]
fn new_quota_is_a_number_of_bytes() {
    let read = |value: &str| config(&["--quota-backend-bytes", value]).map(|c| c.quota_bytes);
    assert_eq!(config(&[]).unwrap().quota_bytes, 0);
    assert_eq!(read("8589934592"), Ok(8_589_934_592));
    assert_eq!(read("-1"), Ok(0));
    assert!(read("8GiB").unwrap_err().contains("a number of bytes"));
}

#[test]
fn new_names_of_etcd_3_5_set_the_option_of_today() {
    let flags = [
        "--experimental-corrupt-check-time=1m",
        "--experimental-watch-progress-notify-interval=5s",
        "--experimental-max-learners=3",
    ];
    let found = config(&flags).unwrap();
    assert_eq!(found.check_interval, Some(Duration::from_secs(60)));
    assert_eq!(found.progress_interval, Duration::from_secs(5));
    assert_eq!(found.learners_max, 3);

    let flags = server_command().try_get_matches_from(["server"]).unwrap();
    let env =
        |name: &str| (name == "FLOTILLA_EXPERIMENTAL_MAX_LEARNERS").then(|| OsString::from("2"));
    let settings = gather(&flags, env).unwrap();
    assert_eq!(ServerConfig::new(&settings).unwrap().learners_max, 2);
    let name = OsString::from("FLOTILLA_EXPERIMENTAL_MAX_LEARNERS");
    assert_eq!(unknown_variables([name].into_iter()), [""; 0]);
    let progress = |value| {
        let flags = ["--watch-progress-notify-interval", value];
        config(&flags).unwrap().progress_interval
    };
    assert_eq!(progress("0"), Duration::from_secs(600));
    assert_eq!(progress("99ms"), Duration::from_millis(100));
}

#[test]
fn new_feature_gates_are_read_and_one_that_cannot_be_is_refused() {
    let read = |value: &str| {
        config(&[&format!("--feature-gates={value}")]).map(|config| config.initial_check)
    };
    assert_eq!(read(""), Ok(false));
    assert_eq!(
        read("LeaseCheckpoint=true,InitialCorruptCheck=true"),
        Ok(true)
    );
    assert_eq!(read("InitialCorruptCheck=false"), Ok(false));
    assert_eq!(read("LeaseCheckpoint=false"), Ok(false));
    assert_eq!(read("FastLeaseKeepAlive=true,AllAlpha=F"), Ok(false));
    assert_eq!(
        config(&["--experimental-initial-corrupt-check"]).map(|c| c.initial_check),
        Ok(true)
    );
    for (value, expected) in [
        (
            "SetMemberLocalAddr=true",
            "SetMemberLocalAddr=false, which cannot be changed",
        ),
        (
            "InitialCorruptCheck",
            "InitialCorruptCheck=true or InitialCorruptCheck=false",
        ),
        (
            "Telepathy=true",
            "one of the feature gates InitialCorruptCheck",
        ),
    ] {
        let error = read(value).unwrap_err();
        assert!(error.contains(expected), "{value}: {error}");
    }
}

#[test]
fn show_output_read_back_is_the_same_configuration() {
    let flags = server_command()
        .try_get_matches_from(["server", "--name", "a \"b\""])
        .unwrap();
    let settings = gather(&flags, |_| None).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("shown.toml");
    std::fs::write(&path, show(&settings, true, false)).unwrap();
    assert_eq!(
        config(&["--config-file", path.to_str().unwrap()]),
        ServerConfig::new(&settings)
    );
}

#[test]
fn unknown_variables_mixed_environment_lists_only_ours() {
    let names = [
        "PATH",
        "FLOTILLA_NAME",
        "FLOTILLA_NMAE",
        "ETCD_NAME",
        "ETCD_NMAE",
    ];
    let names = names.map(OsString::from);
    assert_eq!(
        unknown_variables(names.into_iter()),
        ["ETCD_NMAE", "FLOTILLA_NMAE"]
    );
}

/// A peer's URL stands in a line of `PEERS`, whose words are separated by blanks.
#[test]
fn new_url_with_a_blank_is_refused() {
    for flag in [
        "--listen-peer-urls=unix:///my dir/peer",
        "--initial-advertise-peer-urls=http://my host:2380",
        "--initial-cluster=default=http://my host:2380",
    ] {
        let error = config(&[flag]).unwrap_err();
        assert!(error.contains("without spaces"), "{flag}: {error}");
    }
}

#[test]
fn new_refused_option_is_named_without_its_value() {
    let error = config(&["--discovery-token=SECRET"]).unwrap_err();
    assert!(error.starts_with("--discovery-token (flag): "), "{error}");
    assert!(!error.contains("SECRET"), "{error}");
}

#[test]
fn default_directory_of_etcd_stops_a_first_start_without_a_data_directory() {
    let dir = tempfile::tempdir().unwrap();
    let create = |path: &str| std::fs::create_dir_all(dir.path().join(path)).unwrap();
    let check = |args: &[&str]| volume::refuse_beside_etcd(&settings(args).unwrap(), dir.path());
    create("empty.etcd");
    create("a.etcd/member");
    assert_eq!(check(&["--name=empty"]), Ok(()));
    assert!(check(&["--name=a"]).unwrap_err().starts_with("a.etcd "));
    create("default.etcd/member");
    create("flotilla.data/log");
    for args in [&[][..], &["--name=b"]] {
        assert!(check(args).unwrap_err().starts_with("default.etcd "));
    }
    assert_eq!(check(&["--data-dir=flotilla.data"]), Ok(()));
    create("flotilla.data/IDENTITY");
    assert_eq!(check(&[]), Ok(()));
}

#[test]
fn tls_setting_that_no_listener_would_obey_is_refused() {
    let (pair, ca) = ("--cert-file=c --key-file=k", "--trusted-ca-file=a");
    let of_peers = "--peer-cert-file=c --peer-key-file=k --peer-trusted-ca-file=a";
    let read = |line: &str| config(&line.split(' ').collect::<Vec<_>>()).map(drop);
    for line in [
        pair,
        ca,
        "--auto-tls",
        &format!("{of_peers} --peer-client-cert-auth"),
        &format!(
            "{pair} {ca} --client-cert-auth --join=https://a:1 --listen-client-urls=http://127.0.0.1:1"
        ),
    ] {
        assert!(
            read(line).is_err_and(|text| text.contains("no listener")),
            "{line}"
        );
    }
    // These only call others.
    assert_eq!(read(&format!("{ca} --join=https://a:1")), Ok(()));
    assert_eq!(read(of_peers), Ok(()));
}

#[test]
fn new_several_bad_values_are_all_reported_without_their_consequences() {
    let args = [
        "--heartbeat-interval=x",
        "--election-timeout=100",
        "--max-txn-ops=-4",
        "--log-format=xml",
    ];
    let error = config(&args).unwrap_err();
    let named = error.lines().map(|line| line.split(' ').next().unwrap());
    let named: Vec<&str> = named.collect();
    assert_eq!(
        named,
        ["--heartbeat-interval", "--max-txn-ops", "--log-format"],
        "{error}"
    );
}

#[test]
fn zone_is_a_short_name_or_none() {
    let zone = |value: &str| config(&[&format!("--zone={value}")]).map(|config| config.zone);
    assert_eq!(
        (zone(""), zone("eu-1a")),
        (Ok(None), Ok(Some("eu-1a".to_owned())))
    );
    assert!(zone("eu 1a").is_err() && zone(&"z".repeat(64)).is_err());
}
