//! The configuration file of an etcd, as its sample has it: every key that stands there, with values that differ from the defaults
//! where that shows.

use std::fs;
use std::process::Command;

use flotilla_tests::cluster::Client;
use flotilla_tests::process::{PATIENCE, free_port};

use super::{Etcd, script};

/// `DATA`, `CLIENT` and `PEER` are a test's own.
const OF_ETCD: &str = "\
# The member.
name: 'infra0'
data-dir: DATA
wal-dir:
snapshot-count: 5e3
heartbeat-interval: 50
election-timeout: 500
quota-backend-bytes: 0
listen-peer-urls: http://localhost:PEER
listen-client-urls: http://localhost:CLIENT
max-snapshots: 5
max-wals: 5
cors:
grpc-keepalive-min-time: 3000000000

# Its cluster.
initial-advertise-peer-urls: http://localhost:PEER
advertise-client-urls: http://localhost:CLIENT
discovery:
discovery-fallback: 'proxy'
discovery-proxy:
discovery-srv:
initial-cluster:
initial-cluster-token: 'etcd-cluster'
initial-cluster-state: 'new'
strict-reconfig-check: false
force-new-cluster: false

enable-pprof: true
proxy: 'off'
proxy-failure-wait: 5000
proxy-refresh-interval: 30000
proxy-dial-timeout: 1000
proxy-write-timeout: 5000
proxy-read-timeout: 0

client-transport-security:
  cert-file:
  key-file:
  client-cert-auth: false
  trusted-ca-file:
  auto-tls: false
peer-transport-security:
  cert-file:
  key-file:
  client-cert-auth: false
  trusted-ca-file:
  auto-tls: false
self-signed-cert-validity: 1
cipher-suites: [
  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
  TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384
]
tls-min-version: 'TLS1.2'
tls-max-version: 'TLS1.3'

debug: false
enable-v2: true
log-level: debug
logger: zap
log-outputs: [stderr]
auto-compaction-mode: periodic
auto-compaction-retention: \"1\"
";

#[test]
fn configuration_file_of_etcd_starts_a_server_also_as_windows_saves_it() {
    let dir = tempfile::tempdir().unwrap();
    for (at, with_marks) in [false, true].into_iter().enumerate() {
        let (client, peer) = (free_port(), free_port());
        let data = dir.path().join(format!("{at}.etcd"));
        let text = OF_ETCD
            .replace("DATA", data.to_str().unwrap())
            .replace("CLIENT", &client.to_string())
            .replace("PEER", &peer.to_string());
        let text = if with_marks {
            format!("\u{feff}{}", text.replace('\n', "\r\n"))
        } else {
            text
        };
        let path = dir.path().join(format!("{at}.conf.yml"));
        fs::write(&path, text).unwrap();
        let mut command = Command::new(script(&dir));
        command.env("ETCD_CONFIG_FILE", &path);
        let mut etcd = Etcd::spawn(command);
        let log = etcd.ready();
        assert!(log.contains("option=\"enable-pprof\""), "{log}");
        assert!(log.contains("option=\"enable-v2\""), "{log}");
        let url = format!("http://127.0.0.1:{client}");
        let members = Client::new(&url, PATIENCE).members().unwrap();
        assert_eq!(members[0].name, "infra0");
        assert!(data.is_dir());
    }
}
