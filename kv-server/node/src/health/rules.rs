//! The rules by which a member judges itself and its cluster: one table. `docs/ALERTS.md` and the rules for Prometheus are written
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
        title: "A member does not answer",
        grades: &[warning(
            "a member sends no report, or messages do not reach it",
            SO,
            Hold::Seconds(30),
        )],
        what: "{subject} has not answered for {for}",
        effect: "{spare}",
        advice: "on {subject}, see whether the server runs, and what it logged last",
        command: "systemctl status flotilla",
        scope: Scope::All,
        is_told_early: true,
        measure: measure::silent,
    },
    Rule {
        name: "majority-lost",
        title: "The majority is lost",
        grades: &[critical(
            "fewer than a majority of the voters answer",
            SO,
            Hold::Seconds(3),
        )],
        what: "{detail}, fewer than a majority",
        effect: "nothing can be written, and reads that must be fresh fail",
        advice: "start the members that do not answer; only if their disks are lost, make a new cluster of what is left",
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
        effect: "nothing can be written to it, and reads that must be fresh fail",
        advice: "see whether a majority of the members answers, and whether they reach each other",
        command: "flotilla status",
        scope: Scope::All,
        is_told_early: true,
        measure: measure::leaderless,
    },
    Rule {
        name: "leader-changes",
        title: "The leader changes often",
        grades: &[warning("4 changes in 15 minutes", 3.5, Hold::minutes(5))],
        what: "the leader of the keyspace {subject} changed {detail} times in 15 minutes",
        effect: "after each change writes wait for a second or two",
        advice: "look for a slow disk, a busy processor or a bad connection; the log says why each leader was lost",
        command: "flotilla status --events",
        scope: Scope::All,
        measure: measure::leader_changes,
        ..BASE
    },
    Rule {
        name: "calls-failed",
        title: "Calls fail",
        grades: &[
            warning(
                "more than 1 % of a method's calls fail",
                1.0,
                Hold::minutes(10),
            ),
            critical(
                "more than 5 % of a method's calls fail",
                5.0,
                Hold::minutes(5),
            ),
        ],
        what: "{detail} of the calls {subject} fail",
        effect: "clients get errors; many try again by themselves",
        advice: "see with which codes they fail: grpc_server_handled_total in the metrics",
        measure: measure::failed_calls,
        ..BASE
    },
    Rule {
        name: "calls-slow",
        title: "Calls are slow",
        grades: &[critical(
            "1 of 100 calls of a method takes more than 150 ms",
            1.0,
            Hold::minutes(10),
        )],
        what: "{detail} of the calls {subject} take more than 150 ms",
        effect: "clients wait",
        advice: "see whether the disk is slow, or clients ask for very many keys at a time",
        command: "flotilla status",
        measure: measure::slow_calls,
        ..BASE
    },
    Rule {
        name: "members-far",
        title: "Members are far from each other",
        grades: &[warning(
            "1 of 100 round trips takes more than 150 ms",
            1.0,
            Hold::minutes(10),
        )],
        what: "between {subject}, {detail} of the messages take more than 150 ms there and back",
        effect: "writes take as long where their majority needs one of the two",
        advice: "look at the network between them; where the way is long, raise --heartbeat-interval and --election-timeout",
        measure: measure::far,
        ..BASE
    },
    Rule {
        name: "proposals-failed",
        title: "Writes get no outcome",
        grades: &[warning(
            "more than 5 a second over 15 minutes",
            5.0,
            Hold::minutes(15),
        )],
        what: "{detail} writes a second get no outcome at {subject}",
        effect: "their clients do not know whether they happened",
        advice: "see whether the leader changes, or a majority is slow",
        command: "flotilla status --events",
        measure: measure::failed_proposals,
        ..BASE
    },
    Rule {
        name: "sync-slow",
        title: "The disk of the log is slow",
        grades: &[
            warning(
                "1 of 100 syncs of the log takes more than 0.5 s",
                0.5,
                Hold::minutes(10),
            ),
            critical(
                "1 of 100 syncs of the log takes more than 1 s",
                1.0,
                Hold::minutes(10),
            ),
        ],
        what: "1 of 100 syncs of the log of {subject} takes {detail}",
        effect: "writes wait for it where their majority needs this member",
        advice: "on {subject}, see what else uses the disk, or give the log a faster one",
        command: "iostat -x 5 2",
        measure: measure::slow_syncs,
        ..BASE
    },
    Rule {
        name: "flush-slow",
        title: "The disk of the data is slow",
        grades: &[warning(
            "1 of 100 flushes of the engine takes more than 0.25 s",
            0.25,
            Hold::minutes(10),
        )],
        what: "1 of 100 flushes of the engine of {subject} takes {detail}",
        effect: "none yet; writes wait as well once memory is full",
        advice: "on {subject}, see what else uses the disk",
        command: "iostat -x 5 2",
        measure: measure::slow_flushes,
        ..BASE
    },
    Rule {
        name: "quota-near",
        title: "The quota is nearly full",
        grades: &[critical(
            "a keyspace takes more than 95 % of its quota",
            95.0,
            Hold::minutes(10),
        )],
        what: "the keyspace {subject} takes {detail} of its quota",
        effect: "once it is full, nothing that grows is taken",
        advice: "delete keys and compact, or raise --quota-backend-bytes",
        scope: Scope::All,
        measure: measure::quota,
        ..BASE
    },
    Rule {
        name: "quota-soon",
        title: "The quota will be full soon",
        grades: &[warning(
            "as in the last 4 hours, a quota is full within 4 hours",
            SO,
            Hold::minutes(10),
        )],
        what: "the keyspace {subject} grows so fast that its quota is full within 4 hours",
        effect: "once it is full, nothing that grows is taken",
        advice: "find out who writes so much; delete keys and compact, or raise --quota-backend-bytes",
        scope: Scope::All,
        measure: measure::quota_soon,
        ..BASE
    },
    Rule {
        name: "space-unused",
        title: "Much space is unused",
        grades: &[warning(
            "less than half is in use, and that is above 100 MB",
            SO,
            Hold::minutes(10),
        )],
        what: "only {detail} of the space of the keyspace {subject} is in use",
        effect: "the disk has less room than it could have",
        advice: "it is given back over time; to have it at once, defragment",
        command: "etcdctl defrag",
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
        advice: "for NOSPACE delete keys and compact, or make room on the disk; a member that is CORRUPT is replaced by itself where others \
                 have its data",
        command: "etcdctl alarm list",
        scope: Scope::All,
        measure: measure::alarms,
        ..BASE
    },
    Rule {
        name: "member-behind",
        title: "A member is behind",
        grades: &[warning(
            "a follower lacks 5,000 entries and does not catch up",
            SO,
            Hold::minutes(1),
        )],
        what: "{subject} lacks {detail} entries, and does not catch up",
        effect: "until it has them it cannot take the place of a member that fails",
        advice: "look at the disk of {subject}, and at the network to it",
        scope: Scope::All,
        measure: measure::behind,
        ..BASE
    },
    Rule {
        name: "snapshot-fails",
        title: "Snapshots do not get through",
        grades: &[critical(
            "three snapshots in a row do not get to a member, or the log goes on faster than it takes them",
            SO,
            Hold::AT_ONCE,
        )],
        what: "{subject} cannot catch up by snapshots: {detail}",
        effect: "it stays behind, and cannot take the place of a member that fails",
        advice: "see why in the log of {subject}, and look at its disk and the network to it",
        measure: measure::snapshots,
        ..BASE
    },
    Rule {
        name: "certificate-ends",
        title: "A certificate ends",
        grades: &[
            warning("a certificate ends in 21 days", -21.0, Hold::AT_ONCE),
            critical("a certificate ends in 3 days", -3.0, Hold::AT_ONCE),
        ],
        what: "the certificate of {subject} {detail}",
        effect: "clients and members refuse it from then on",
        advice: "write the new one over its file; it is read again by itself",
        measure: measure::certificates,
        ..BASE
    },
    Rule {
        name: "backup-old",
        title: "There is no recent backup",
        grades: &[warning(
            "no backup was completed for --backup-expected-every",
            SO,
            Hold::AT_ONCE,
        )],
        what: "no backup was completed for {detail}",
        effect: "if most disks are lost together, all later writes are lost",
        advice: "see why the job that makes them fails, or make one now",
        command: "flotilla snapshot save backup.db",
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
        effect: "its client hears late of changes, and has to begin anew when their history is compacted",
        advice: "the client reads too slowly: let it watch fewer keys, or do its work beside the watch",
        measure: measure::watchers,
        ..BASE
    },
    Rule {
        name: "disk-near-full",
        title: "The disk is nearly full",
        grades: &[critical(
            "less than 10 %, or 1 GiB, is free",
            SO,
            Hold::minutes(1),
        )],
        what: "the disk of {subject} has only {detail} left",
        effect: "once it is full, writes are refused; nothing that was acknowledged is lost",
        advice: "on {subject}, see what takes the space, and make room",
        command: "df -h",
        measure: measure::disk,
        ..BASE
    },
    Rule {
        name: "repairing",
        title: "A member is being repaired",
        grades: &[warning(
            "a log or a state is being taken from the other members",
            SO,
            Hold::AT_ONCE,
        )],
        what: "{subject} takes lost data from the other members",
        effect: "it does not count as a voter before it has caught up",
        advice: "wait for it; if it happens again, replace the disk of {subject}",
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
        effect: "features of the newer version wait until all members have it",
        advice: "finish the upgrade, one member after the other",
        scope: Scope::All,
        measure: measure::versions,
        ..BASE
    },
];

/// The rule of a name.
#[must_use]
pub fn rule(name: &str) -> Option<&'static Rule> {
    RULES.iter().find(|rule| rule.name == name)
}
