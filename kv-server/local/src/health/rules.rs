//! The rules by which a member judges itself and its cluster: one table. `docs/reference/alerts.md` and the rules for Prometheus are written
//! from it. `measures` has the conditions, `judge` the times.
//!
//! Thresholds and times of the first 13 are those of etcd's own alerts, where they have them. In sentences `{subject}` stands for the
//! member, keyspace or method, `{detail}` for the value, `{for}` for the time that it has been so, and `{spare}` for what the loss of
//! one more member would mean.

use std::time::Duration;

use super::measures::{self as measure, Look, Measured};

/// How soon somebody should look.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Severity {
    /// In working hours.
    Warning,
    /// Now.
    Critical,
}

impl Severity {
    /// The word for it, as metrics and JSON have it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// How long a condition holds before it is an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// So many seconds; 0 for at once.
    Seconds(u64),
    /// So many election timeouts.
    Elections(u32),
}

impl Hold {
    const AT_ONCE: Self = Self::Seconds(0);

    const fn minutes(minutes: u64) -> Self {
        Self::Seconds(60 * minutes)
    }

    pub(super) fn time(self, election: Duration) -> Duration {
        match self {
            Self::Seconds(seconds) => Duration::from_secs(seconds),
            Self::Elections(count) => election * count,
        }
    }
}

/// A threshold, and what passing it means.
#[derive(Clone, Copy, Debug)]
pub struct Grade {
    /// How soon somebody should look.
    pub severity: Severity,
    /// The condition in words.
    pub condition: &'static str,
    /// It holds where more than this is measured.
    pub(super) above: f64,
    /// For how long.
    pub hold: Hold,
}

/// Who can know whether a condition holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// Each member: all of them judge by themselves.
    All,
    /// The member that it is about, which tells the others.
    Own,
}

/// One rule.
#[derive(Clone, Copy, Debug)]
pub struct Rule {
    /// A name for programs.
    pub name: &'static str,
    /// A name for people.
    pub title: &'static str,
    /// The mildest first.
    pub grades: &'static [Grade],
    /// The fact.
    pub what: &'static str,
    /// Its meaning for clients.
    pub effect: &'static str,
    /// What to do.
    pub advice: &'static str,
    /// A command that shows more, where there is one.
    pub command: &'static str,
    pub(super) scope: Scope,
    /// Somebody should know before its time is over: until then it is a reason and no alert.
    pub(super) is_told_early: bool,
    pub(super) measure: fn(&Look<'_>) -> Vec<Measured>,
}

const fn warning(condition: &'static str, above: f64, hold: Hold) -> Grade {
    Grade {
        severity: Severity::Warning,
        condition,
        above,
        hold,
    }
}

const fn critical(condition: &'static str, above: f64, hold: Hold) -> Grade {
    Grade {
        severity: Severity::Critical,
        ..warning(condition, above, hold)
    }
}

/// What most rules have in common.
const BASE: Rule = Rule {
    name: "",
    title: "",
    grades: &[],
    what: "",
    effect: "",
    advice: "",
    command: "",
    scope: Scope::Own,
    is_told_early: false,
    measure: |_| Vec::new(),
};

/// Conditions that hold or not measure 1 or 0.
const SO: f64 = 0.5;

/// All of them.
pub const RULES: &[Rule] = &[
    Rule {
        name: "member-silent",
        title: "A member is unreachable",
        grades: &[warning(
            "a member sends no health report, or messages do not reach it",
            SO,
            Hold::Seconds(30),
        )],
        what: "{subject} has not answered for {for}",
        effect: "{spare}",
        advice: "on {subject}, check that the server is running, and read its latest log lines",
        command: "systemctl status flotilla",
        scope: Scope::All,
        is_told_early: true,
        measure: measure::silent,
    },
    Rule {
        name: "majority-lost",
        title: "The majority is lost",
        grades: &[critical(
            "fewer than a majority of the voters are reachable",
            SO,
            Hold::Seconds(3),
        )],
        what: "{detail}, fewer than a majority",
        effect: "nothing can be written, and linearizable reads fail",
        advice: "start the unreachable members; only if their disks are lost, recover a new cluster from the remaining data",
        command: "flotilla recover --help",
        scope: Scope::All,
        is_told_early: true,
        measure: measure::minority,
    },
    Rule {
        name: "no-leader",
        title: "A keyspace has no leader",
        grades: &[critical(
            "a keyspace or a range has no leader",
            SO,
            Hold::Elections(3),
        )],
        what: "{detail} has had no leader for {for}",
        effect: "nothing can be written to it, and linearizable reads fail",
        advice: "check that a majority of the members is running, and that they can reach each other",
        command: "flotilla status",
        scope: Scope::All,
        is_told_early: true,
        measure: measure::leaderless,
    },
    Rule {
        name: "leader-changes",
        title: "The leader changes often",
        grades: &[warning(
            "4 leader changes in 15 minutes",
            3.5,
            Hold::minutes(5),
        )],
        what: "the leader of the keyspace {subject} changed {detail} times in 15 minutes",
        effect: "writes stall for a second or two at each change",
        advice: "check for a slow disk, a busy CPU or a bad network connection; the server log says why each leader was lost",
        command: "flotilla status --events",
        scope: Scope::All,
        measure: measure::leader_changes,
        ..BASE
    },
    Rule {
        name: "calls-failed",
        title: "Requests are failing",
        grades: &[
            warning(
                "more than 1 % of the requests to a method fail",
                1.0,
                Hold::minutes(10),
            ),
            critical(
                "more than 5 % of the requests to a method fail",
                5.0,
                Hold::minutes(5),
            ),
        ],
        what: "{detail} of the requests to {subject} fail",
        effect: "clients receive errors; many clients retry automatically",
        advice: "check the status codes in the metric grpc_server_handled_total",
        measure: measure::failed_calls,
        ..BASE
    },
    Rule {
        name: "calls-slow",
        title: "Requests are slow",
        grades: &[critical(
            "the p99 latency of a method is above 150 ms",
            1.0,
            Hold::minutes(10),
        )],
        what: "{detail} of the requests to {subject} take more than 150 ms",
        effect: "clients wait longer for responses",
        advice: "check whether the disk is slow, or whether clients request very many keys at once",
        command: "flotilla status",
        measure: measure::slow_calls,
        ..BASE
    },
    Rule {
        name: "members-far",
        title: "Network latency between members is high",
        grades: &[warning(
            "the p99 round-trip time is above 150 ms",
            1.0,
            Hold::minutes(10),
        )],
        what: "{detail} of the round trips between {subject} take more than 150 ms",
        effect: "a write is just as slow if its majority depends on this link",
        advice: "check the network between them; if they are far apart, raise --heartbeat-interval and --election-timeout",
        measure: measure::far,
        ..BASE
    },
    Rule {
        name: "proposals-failed",
        title: "Write proposals are failing",
        grades: &[warning(
            "more than 5 proposals per second fail, averaged over 15 minutes",
            5.0,
            Hold::minutes(15),
        )],
        what: "{detail} writes per second end with an unknown outcome at {subject}",
        effect: "clients cannot tell whether these writes were applied",
        advice: "check for leader changes, and whether a majority of the members is slow",
        command: "flotilla status --events",
        measure: measure::failed_proposals,
        ..BASE
    },
    Rule {
        name: "sync-slow",
        title: "The log disk is slow",
        grades: &[
            warning(
                "the p99 of log syncs is above 0.5 s",
                0.5,
                Hold::minutes(10),
            ),
            critical("the p99 of log syncs is above 1 s", 1.0, Hold::minutes(10)),
        ],
        what: "the p99 of log syncs on {subject} is {detail}",
        effect: "a write is slow if its majority depends on this member",
        advice: "on {subject}, check what else uses the disk, or move the log to a faster disk",
        command: "iostat -x 5 2",
        measure: measure::slow_syncs,
        ..BASE
    },
    Rule {
        name: "flush-slow",
        title: "The data disk is slow",
        grades: &[warning(
            "the p99 of engine flushes is above 0.25 s",
            0.25,
            Hold::minutes(10),
        )],
        what: "the p99 of engine flushes on {subject} is {detail}",
        effect: "no effect yet; writes stall once the engine's memory is full",
        advice: "on {subject}, check what else uses the disk",
        command: "iostat -x 5 2",
        measure: measure::slow_flushes,
        ..BASE
    },
    Rule {
        name: "quota-near",
        title: "The quota is nearly full",
        grades: &[critical(
            "a keyspace uses more than 95 % of its quota",
            95.0,
            Hold::minutes(10),
        )],
        what: "the keyspace {subject} uses {detail} of its quota",
        effect: "once the quota is full, writes that add data are refused",
        advice: "delete keys and compact, or raise --quota-backend-bytes",
        scope: Scope::All,
        measure: measure::quota,
        ..BASE
    },
    Rule {
        name: "quota-soon",
        title: "The quota will be full soon",
        grades: &[warning(
            "at the growth rate of the last 4 hours, a quota will be full within 4 hours",
            SO,
            Hold::minutes(10),
        )],
        what: "the keyspace {subject} will reach its quota within 4 hours at its current growth rate",
        effect: "once the quota is full, writes that add data are refused",
        advice: "find the client that writes so much; delete keys and compact, or raise --quota-backend-bytes",
        scope: Scope::All,
        measure: measure::quota_soon,
        ..BASE
    },
    Rule {
        name: "space-unused",
        title: "Much allocated space is unused",
        grades: &[warning(
            "a keyspace uses less than half of its allocated space, and more than 100 MB",
            SO,
            Hold::minutes(10),
        )],
        what: "the keyspace {subject} uses only {detail} of its allocated space",
        effect: "the disk has less free space than it could have",
        advice: "the server reclaims the space over time; to reclaim it now, call `Db::shrink` in the library, or defragment a server",
        command: "flotilla defrag",
        scope: Scope::All,
        measure: measure::unused,
        ..BASE
    },
    Rule {
        name: "alarm",
        title: "An alarm is raised",
        grades: &[critical("NOSPACE or CORRUPT is raised", SO, Hold::AT_ONCE)],
        what: "the alarm {subject} is raised",
        effect: "{detail}",
        advice: "for NOSPACE, free disk space, or delete keys and then run `flotilla compact` or `Db::compact`; within \
                 seconds a member clears the alarm that it has raised. A CORRUPT member is repaired automatically if other members have its data. For CORRUPT of the \
                 cluster, choose the correct data as docs/manual/recover.md describes. Then run `flotilla alarm disarm`, against the default \
                 keyspace if the alarm is a Consul datacenter's. To see the alarms of a server",
        command: "flotilla alarm list",
        scope: Scope::All,
        measure: measure::alarms,
        ..BASE
    },
    Rule {
        name: "link-broken",
        title: "A link between members is broken",
        grades: &[warning(
            "the link between two running members has been down, or has kept stalling, for 3 s",
            SO,
            Hold::AT_ONCE,
        )],
        what: "the link between {subject} is {detail}",
        effect: "other members relay its messages where they can, which adds latency; {spare}",
        advice: "check the firewall, the routes and the packet loss between {subject}, in both directions",
        scope: Scope::All,
        measure: measure::bad_links,
        ..BASE
    },
    Rule {
        name: "member-behind",
        title: "A member is behind",
        grades: &[warning(
            "a follower is 5,000 entries behind and is not catching up",
            SO,
            Hold::minutes(1),
        )],
        what: "{subject} is {detail} entries behind and is not catching up",
        effect: "until it catches up, it cannot stand in for a member that fails",
        advice: "check the disk of {subject} and its network connection",
        scope: Scope::All,
        measure: measure::behind,
        ..BASE
    },
    Rule {
        name: "replicas-missing",
        title: "Replicas are missing",
        grades: &[warning(
            "a keyspace or a range has fewer voting replicas than it should",
            SO,
            Hold::minutes(5),
        )],
        what: "{detail}",
        effect: "{spare}",
        advice: "stop no member until the replicas have been copied; if they make no progress, check the disk and the log of the newest \
                 member, and remove a drained member or undo its drain",
        command: "flotilla ranges list",
        scope: Scope::All,
        is_told_early: true,
        measure: measure::missing_replicas,
    },
    Rule {
        name: "restore-incomplete",
        title: "A restored cluster lacks keyspaces",
        grades: &[critical(
            "the cluster was restored from a backup, and `flotilla backup restore --finish` has not completed",
            SO,
            Hold::AT_ONCE,
        )],
        what: "the ranged keyspaces and SQL databases of the backup have not been restored",
        effect: "they are missing, and no others can be created",
        advice: "finish the restore. If the backup is lost, remove the file UNFINISHED from each data directory, and restart the members",
        command: "flotilla backup restore ARCHIVE --finish",
        scope: Scope::All,
        measure: measure::cluster_restore,
        ..BASE
    },
    Rule {
        name: "restore-unfinished",
        title: "A restore is in progress",
        grades: &[warning(
            "a ranged keyspace is being restored, or its restore was interrupted",
            SO,
            Hold::AT_ONCE,
        )],
        what: "the keyspace {subject} is being restored",
        effect: "this keyspace refuses all requests",
        advice: "wait for the restore; if it was interrupted, run it again or drop the keyspace",
        command: "flotilla ranges list",
        scope: Scope::All,
        measure: measure::restores,
        ..BASE
    },
    Rule {
        name: "quota-full",
        title: "A ranged keyspace is full",
        grades: &[critical(
            "a ranged keyspace or a SQL database has reached its quota",
            SO,
            Hold::AT_ONCE,
        )],
        what: "the keyspace {subject} has reached its quota",
        effect: "it refuses writes that add data; reads and deletions continue",
        advice: "delete a tenth of its data, or raise the quota with `flotilla ranges set --quota-mib`. To see its size",
        command: "flotilla ranges list --sizes",
        scope: Scope::All,
        measure: measure::full_keyspaces,
        ..BASE
    },
    Rule {
        name: "replica-corrupt",
        title: "The replicas of a range differ",
        grades: &[critical(
            "a corruption check has found different data in the replicas of a range",
            SO,
            Hold::AT_ONCE,
        )],
        what: "the replicas of {subject} differ",
        effect: "{detail}",
        advice: "check the memory and the disk of the corrupt member. If no majority is equal, choose the correct replica as \
                 docs/reference/ranges.md describes. To see the replicas",
        command: "flotilla ranges list",
        scope: Scope::All,
        measure: measure::mismatches,
        ..BASE
    },
    Rule {
        name: "table-damaged",
        title: "A table of the storage engine is damaged",
        grades: &[critical(
            "a read has found damage in a table that is still in use",
            SO,
            Hold::AT_ONCE,
        )],
        what: "a table is damaged: {detail}",
        effect: "requests that need its damaged rows may fail",
        advice: "check the disk, and restart the member, which repairs the engine if it can. If the alert returns, replace the member, \
                 restore a backup, or run `flotilla log salvage`. To check the stopped member",
        command: "flotilla engine verify",
        measure: measure::damage,
        ..BASE
    },
    Rule {
        name: "zone-vital",
        title: "The cluster depends on one zone",
        grades: &[warning(
            "the cluster or a range has no majority without one of several zones",
            SO,
            Hold::minutes(5),
        )],
        what: "losing the zone {subject} stops {detail}",
        effect: "no effect until that zone fails",
        advice: "spread the members over at least three zones, each with fewer than half of the voters; the replicas of ranges then move \
                 by themselves. To see the zones",
        command: "flotilla ranges list",
        scope: Scope::All,
        is_told_early: true,
        measure: measure::vital_zones,
    },
    Rule {
        name: "snapshot-fails",
        title: "Snapshot transfers are failing",
        grades: &[critical(
            "three snapshots in a row fail to reach a member, or the log advances faster than the member installs them",
            SO,
            Hold::AT_ONCE,
        )],
        what: "{subject} cannot catch up from snapshots: {detail}",
        effect: "the member stays behind, and cannot stand in for a member that fails",
        advice: "look for the cause in the server log of {subject}, and check its disk and its network connection",
        measure: measure::snapshots,
        ..BASE
    },
    Rule {
        name: "certificate-ends",
        title: "A certificate is expiring",
        grades: &[
            warning(
                "a certificate or a trusted CA expires within 21 days",
                -21.0,
                Hold::AT_ONCE,
            ),
            critical(
                "a certificate or a trusted CA expires within 3 days",
                -3.0,
                Hold::AT_ONCE,
            ),
        ],
        what: "the certificate of {subject} {detail}",
        effect: "clients and members refuse an expired certificate",
        advice: "overwrite the file with a new certificate, and remove a replaced CA from its file; the server reloads it automatically",
        measure: measure::certificates,
        ..BASE
    },
    Rule {
        name: "backup-old",
        title: "There is no recent backup",
        grades: &[warning(
            "a keyspace's last backup is older than --backup-expected-every",
            SO,
            Hold::AT_ONCE,
        )],
        what: "there has been no backup of {detail}",
        effect: "if a majority of the disks is lost at once, all writes since the last backup are lost",
        advice: "check why the backup job fails, or back up all keyspaces now",
        command: "flotilla backup save ARCHIVE",
        scope: Scope::All,
        measure: measure::backup,
        ..BASE
    },
    Rule {
        name: "watcher-behind",
        title: "A watcher is behind",
        grades: &[warning(
            "a watch is 10,000 revisions behind",
            9_999.0,
            Hold::minutes(1),
        )],
        what: "a watcher at {subject} is {detail} revisions behind",
        effect: "the client receives changes late, and must start over if their history is compacted",
        advice: "the client reads too slowly: have it watch fewer keys, or process events outside its watch loop",
        measure: measure::watchers,
        ..BASE
    },
    Rule {
        name: "disk-near-full",
        title: "The disk is nearly full",
        grades: &[critical(
            "less than 10 % or less than 1 GiB is free",
            SO,
            Hold::minutes(1),
        )],
        what: "the disk of {subject} has only {detail} left",
        effect: "once the disk is full, writes are refused; no acknowledged write is lost",
        advice: "on {subject}, find what uses the disk, and free some space",
        command: "df -h",
        measure: measure::disk,
        ..BASE
    },
    Rule {
        name: "repairing",
        title: "A member is being repaired",
        grades: &[warning(
            "a member is restoring its log or its state from the other members",
            SO,
            Hold::AT_ONCE,
        )],
        what: "{subject} is restoring lost data from the other members",
        effect: "the member does not vote until it has caught up",
        advice: "wait for the repair to finish; if it happens again, replace the disk of {subject}",
        measure: measure::repairs,
        ..BASE
    },
    Rule {
        name: "versions-differ",
        title: "Members run different versions",
        grades: &[warning(
            "members run different versions",
            SO,
            Hold::minutes(4 * 60),
        )],
        what: "members run different versions: {detail}",
        effect: "features of the newer version are unavailable until all members run it",
        advice: "finish the upgrade, one member at a time",
        scope: Scope::All,
        measure: measure::versions,
        ..BASE
    },
    Rule {
        name: "address-differs",
        title: "A member has moved",
        grades: &[warning(
            "a member advertises other peer URLs than the cluster lists",
            SO,
            Hold::Seconds(10),
        )],
        what: "{subject} runs at {detail}",
        effect: "the others cannot connect to it; it takes part only while it can connect to them",
        advice: "start {subject} at its listed URL, or tell the cluster the new one",
        command: "flotilla member update NAME --peer-urls URL",
        measure: measure::moved,
        ..BASE
    },
    Rule {
        name: "settings-differ",
        title: "Members have different settings",
        grades: &[warning(
            "members differ in their heartbeat interval, election timeout or retention of history",
            SO,
            Hold::minutes(1),
        )],
        what: "the {subject} is {detail}",
        effect: "the leader's retention applies to all members, and unequal timeouts cause needless elections",
        advice: "restart the members one at a time with the same --heartbeat-interval, --election-timeout and --auto-compaction-retention",
        scope: Scope::All,
        measure: measure::settings,
        ..BASE
    },
];

/// The rule of a name.
#[must_use]
pub fn rule(name: &str) -> Option<&'static Rule> {
    RULES.iter().find(|rule| rule.name == name)
}
