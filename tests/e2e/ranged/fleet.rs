//! A cluster as its operator sees it: members by number, the commands of `flotilla`, and where the ranges lie.

use std::process::Command;
use std::time::Duration;

use flotilla_client::{Client, Options};
use flotilla_ranges::pb;
use flotilla_tests::cluster::Cluster;
use pb::ranged_client::RangedClient;

use super::splits::until;
use super::{asked, execute, found, get, put};
use crate::binary;
use crate::cluster::members::grow;

pub(super) const QUICK: [&str; 4] = ["--heartbeat-interval", "50", "--election-timeout", "500"];

pub(super) struct Fleet {
    pub(super) cluster: Cluster,
    pub(super) ids: Vec<u64>,
}

/// The exit code of a command, and all that it printed.
pub(crate) struct Ended(pub(crate) i32, pub(crate) String);

impl Ended {
    #[track_caller]
    pub(crate) fn with(self, code: i32, text: &str) -> String {
        assert!(
            self.0 == code && self.1.contains(text),
            "{}: {}",
            self.0,
            self.1
        );
        self.1
    }
}

/// Runs `flotilla` with the words of a line, and one more that may have blanks.
pub(crate) fn flotilla(line: &str, last: impl AsRef<std::ffi::OsStr>) -> Ended {
    let mut command = Command::new(binary());
    let output = command.args(line.split(' ')).arg(last).output().unwrap();
    let told = String::from_utf8([output.stdout, output.stderr].concat());
    Ended(output.status.code().unwrap(), told.unwrap())
}

impl Fleet {
    pub(super) fn start(members: usize) -> Self {
        let cluster = Cluster::start(binary(), members, &QUICK);
        let ids = (0..members).map(|member| cluster.id(member)).collect();
        Self { cluster, ids }
    }

    /// Adds a voter.
    pub(super) fn grow(&mut self) {
        let member = self.cluster.add_setup(binary(), &QUICK);
        self.ids.push(grow(&mut self.cluster, 0, member).id);
    }

    pub(super) fn member(&self, id: u64) -> usize {
        self.ids.iter().position(|one| *one == id).unwrap()
    }

    /// The members that hold a range, and the others.
    pub(super) fn holders(&self, range: &pb::Range) -> (Vec<usize>, Vec<usize>) {
        (0..self.ids.len()).partition(|member| range.replicas.contains(&self.ids[*member]))
    }

    /// Runs `flotilla ranges` at a member.
    pub(super) fn ranges(&self, at: usize, line: &str) -> Ended {
        flotilla(
            &format!("ranges {line} --endpoint"),
            &self.cluster.urls()[at],
        )
    }

    /// The line of `flotilla ranges` that moves a range of the bank.
    pub(super) fn move_line(&self, range: &pb::Range, from: usize, to: usize) -> String {
        let (from, to) = (self.ids[from], self.ids[to]);
        format!("move bank {} {from:x} {to:x}", range.number)
    }

    /// The ranges of all keyspaces, as a member lists them.
    pub(super) fn list(&self, at: usize) -> Vec<pb::Range> {
        let client = self.cluster.client(at);
        let list = || {
            client.run(async |channel| {
                RangedClient::new(channel)
                    .list(pb::ListRequest::default())
                    .await
            })
        };
        let listed = until(&self.cluster, "a list", list).into_inner();
        listed
            .keyspaces
            .into_iter()
            .flat_map(|keyspace| keyspace.ranges)
            .collect()
    }

    /// Waits until all ranges have a leader among their replicas, none moves, and they lie as wanted.
    pub(super) fn settled(
        &self,
        at: usize,
        what: &str,
        is_so: impl Fn(&[pb::Range]) -> bool,
    ) -> Vec<pb::Range> {
        let rests = |range: &pb::Range| {
            range.replicas.contains(&range.leader) && (range.moving_from, range.moving_to) == (0, 0)
        };
        let mut ranges = Vec::new();
        self.cluster.wait(what, || {
            let listed = self.list(at);
            if listed != ranges {
                eprintln!("waiting for {what}: {}", self.ranges(at, "list").1);
            }
            ranges = listed;
            ranges.iter().all(rests) && is_so(&ranges)
        });
        ranges
    }

    /// Waits until each range has three replicas, and the members' shares differ by one at most. Only then does the balancer stop.
    pub(super) fn even(&self, at: usize) -> Vec<pb::Range> {
        self.settled(at, "even shares", |ranges| {
            let share = |id| {
                ranges
                    .iter()
                    .filter(|range| range.replicas.contains(id))
                    .count()
            };
            let fewest = self.ids.iter().map(share).min().unwrap();
            ranges.iter().all(|range| range.replicas.len() == 3)
                && self.ids.iter().all(|id| share(id) <= fewest + 1)
        })
    }

    /// Writes a key of the bank through a member.
    pub(super) fn put(&self, at: usize, key: &str, value: &str) {
        let client = self.cluster.client(at);
        until(&self.cluster, "a put", || {
            execute(&client, asked([put(key, value)]))
        });
    }

    /// Writes a key of the bank with one call of `flotilla-client`, whose first endpoint is the member `first`. Then reads it back through the
    /// next member.
    pub(super) fn put_through_client(
        &self,
        first: usize,
        timeout: Duration,
        key: &str,
        value: &str,
    ) {
        let mut urls = self.cluster.urls();
        urls.rotate_left(first);
        let options = Options {
            timeout,
            ..Options::default()
        };
        let next = (first + 1) % urls.len();
        // The other client only lends its runtime and its deadline.
        let written = self.cluster.client(next).run(async |_| {
            let client = Client::new(&urls, options).unwrap();
            Ok(client.execute(asked([put(key, value)])).await)
        });
        written.unwrap().unwrap();
        assert_eq!(self.get(next, key), value);
    }

    /// Reads a key of the bank through a member; empty if it is absent.
    pub(super) fn get(&self, at: usize, key: &str) -> String {
        let client = self.cluster.client(at);
        let answer = until(&self.cluster, "a get", || {
            execute(&client, asked([get(key)]))
        });
        let pair = found(&answer).remove(0).pairs.pop().unwrap_or_default();
        String::from_utf8(pair.value.into()).unwrap()
    }

    /// The ranges of which the directory of a member has a log or a snapshot. `None` while its files change too fast to tell.
    pub(super) fn on_disk(&self, member: usize) -> Option<Vec<u64>> {
        let mut ranges = Vec::new();
        for (command, field) in [("log", "groups"), ("snapshot", "snapshots")] {
            let Ended(_, told) = flotilla(
                &format!("{command} ls --json"),
                self.cluster.data_dir(member),
            );
            let listed: serde_json::Value = serde_json::from_str(told.lines().next()?).ok()?;
            let groups = listed[field].as_array().unwrap().iter();
            ranges.extend(groups.map(|one| one["group"].as_u64().unwrap()));
        }
        ranges.retain(|group| *group >= 1 << 32);
        ranges.sort_unstable();
        ranges.dedup();
        Some(ranges)
    }

    /// Waits until a member has the files of those among all these ranges that it holds, and of no others.
    pub(super) fn wait_for_files(&self, member: usize, ranges: &[pb::Range]) {
        let held = ranges
            .iter()
            .filter(|range| range.replicas.contains(&self.ids[member]));
        let mut held: Vec<_> = held.map(|range| range.number).collect();
        held.sort_unstable();
        let what = format!("files of just {held:?} at member {member}");
        self.cluster
            .wait(&what, || self.on_disk(member).as_ref() == Some(&held));
    }
}
