//! How a member is, as it tells the others once a second: at most 1 KiB, mostly less than 100 bytes. It goes with the beats that go
//! there anyway, wakes no group and is not durable. Fields are added, never renumbered: members of two versions talk to each other.

use flotilla_keyspace::mvcc::Retention;
use flotilla_keyspace::upkeep::AutoCompaction;
use prost::Message;

use super::sentences::count;
use crate::config::Config;

/// The longest report; the node compares it with the transport's bound.
pub const BYTES_MAX: usize = 1 << 10;
/// Characters of a text in a report.
const TEXT_MAX: usize = 96;

/// What a member tells of itself.
#[derive(Clone, PartialEq, Message)]
pub struct Report {
    /// Its version.
    #[prost(string, tag = "1")]
    pub version: String,
    /// It leads the default keyspace.
    #[prost(bool, tag = "2")]
    pub leads: bool,
    /// How long 99 of 100 syncs of its log take, in microseconds; 0 when nothing was synced lately.
    #[prost(uint64, tag = "3")]
    pub sync_p99_us: u64,
    /// Bytes that its disk has left, in MiB.
    #[prost(uint64, optional, tag = "4")]
    pub disk_free_mib: Option<u64>,
    /// Memory of its process, in MiB.
    #[prost(uint64, tag = "5")]
    pub memory_mib: u64,
    /// Seconds since its start.
    #[prost(uint64, tag = "6")]
    pub up_seconds: u64,
    /// Ranges that it reads in a second.
    #[prost(uint64, tag = "7")]
    pub reads_per_second: u64,
    /// How long half of the writes of its clients take, in microseconds; 0 without any.
    #[prost(uint64, tag = "8")]
    pub put_p50_us: u64,
    /// The same for 99 of 100.
    #[prost(uint64, tag = "9")]
    pub put_p99_us: u64,
    /// Members that lack entries of the groups that it leads.
    #[prost(message, repeated, tag = "10")]
    pub behind: Vec<Behind>,
    // Number 11 is reserved: `f57ce735` sends it.
    /// Alerts that only it can know of.
    #[prost(message, repeated, tag = "12")]
    pub alerts: Vec<ToldAlert>,
    /// Voters that are catching up: see `standby.rs`.
    #[prost(fixed64, repeated, tag = "24")]
    pub lagging: Vec<u64>,
    /// The latest backups of some keyspaces.
    #[prost(message, repeated, tag = "20")]
    pub backups: Vec<BackupTime>,
    /// Its settings.
    #[prost(message, optional, tag = "25")]
    pub settings: Option<Settings>,
}

/// The settings that should be equal on all members. Of the limits on history, at most one is not 0.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct Settings {
    #[prost(uint64, tag = "1")]
    heartbeat_ms: u64,
    #[prost(uint64, tag = "2")]
    election_ms: u64,
    #[prost(uint64, tag = "3")]
    keep_ms: u64,
    #[prost(int64, tag = "4")]
    keep_revisions: i64,
    #[prost(uint64, tag = "5")]
    keep_bytes: u64,
}

impl Settings {
    pub(super) fn of(
        config: &Config,
        retention: Option<Retention>,
        (heartbeat_ms, election_ms): (u64, u64),
    ) -> Self {
        let mut settings = Self {
            heartbeat_ms,
            election_ms,
            ..Self::default()
        };
        match (retention, config.upkeep.auto_compaction) {
            // Earlier releases report their default as no limit, and an upgrade is no difference in the settings.
            (Some(kept), AutoCompaction::Bounded(bound))
                if kept == crate::files::history::within(bound) => {}
            (Some(Retention::All), _)
            | (None, AutoCompaction::Off | AutoCompaction::Bounded(_)) => {}
            (Some(Retention::Revisions(count)), _) | (None, AutoCompaction::Revision(count)) => {
                settings.keep_revisions = count;
            }
            (Some(Retention::Bytes(bytes)), _) => settings.keep_bytes = bytes,
            (None, AutoCompaction::Periodic(time)) => {
                settings.keep_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
            }
        }
        settings
    }

    /// The name and the exact value of each setting, for people.
    pub fn named(self) -> [(&'static str, String); 3] {
        let retention = match (self.keep_ms, self.keep_revisions, self.keep_bytes) {
            (0, 0, 0) => "unlimited".to_owned(),
            (0, 0, size) => format!("{} bytes", count(size)),
            (0, revisions, _) => format!("{revisions} revisions"),
            (ms, ..) if ms % 3_600_000 == 0 => format!("{} h", ms / 3_600_000),
            (ms, ..) => format!("{} s", ms as f64 / 1e3),
        };
        [
            ("heartbeat interval", format!("{} ms", self.heartbeat_ms)),
            ("election timeout", format!("{} ms", self.election_ms)),
            ("retention of history", retention),
        ]
    }
}

/// The latest backup of a keyspace that the sender knows of.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct BackupTime {
    /// A hash of the keyspace's name and kind.
    #[prost(fixed64, tag = "1")]
    pub keyspace: u64,
    /// Seconds since 1970; 0 for never.
    #[prost(uint64, tag = "2")]
    pub at: u64,
}

/// A member that lacks entries.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct Behind {
    /// Its id.
    #[prost(fixed64, tag = "1")]
    pub member: u64,
    /// How many; 0 if the leader does not know.
    #[prost(uint64, tag = "2")]
    pub entries: u64,
}

/// An alert that is active at the sender.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct ToldAlert {
    /// The name of its rule.
    #[prost(string, tag = "1")]
    pub rule: String,
    /// It is critical.
    #[prost(bool, tag = "2")]
    pub is_critical: bool,
    /// Since when: seconds since 1970.
    #[prost(uint64, tag = "3")]
    pub since: u64,
    /// What it is about.
    #[prost(string, tag = "4")]
    pub subject: String,
    /// What was measured.
    #[prost(string, tag = "5")]
    pub detail: String,
}

impl Report {
    /// As it is sent. Alerts that find no room are left out, the last ones first; then the members that are behind.
    pub(super) fn encode_within(mut self) -> Vec<u8> {
        cut(&mut self.version);
        for alert in &mut self.alerts {
            cut(&mut alert.subject);
            cut(&mut alert.detail);
        }
        while self.encoded_len() > BYTES_MAX
            && (self.alerts.pop().is_some() || self.behind.pop().is_some())
        {}
        self.encode_to_vec()
    }

    /// What another member sent; none when it cannot be understood.
    pub fn read(bytes: &[u8]) -> Option<Self> {
        let report = (bytes.len() <= BYTES_MAX).then(|| Self::decode(bytes).ok());
        report.flatten()
    }
}

fn cut(text: &mut String) {
    if let Some((end, _)) = text.char_indices().nth(TEXT_MAX) {
        text.truncate(end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alert(subject: &str) -> ToldAlert {
        ToldAlert {
            rule: "sync-slow".to_owned(),
            subject: subject.to_owned(),
            ..ToldAlert::default()
        }
    }

    #[test]
    fn report_of_a_member_that_is_well_is_short() {
        let report = Report {
            version: "10.20.30".to_owned(),
            leads: true,
            sync_p99_us: 1_400,
            disk_free_mib: Some(412 << 10),
            memory_mib: 118,
            up_seconds: 1_700_000,
            reads_per_second: 3_150,
            put_p50_us: 900,
            put_p99_us: 3_100,
            ..Report::default()
        };
        let bytes = report.clone().encode_within();
        assert!(bytes.len() < 50, "{} bytes", bytes.len());
        assert_eq!(Report::read(&bytes), Some(report));
    }

    #[test]
    fn report_with_more_than_there_is_room_for_has_the_first_alerts() {
        let names = (0..50).map(|number| alert(&format!("{number}{}", "é".repeat(500))));
        let report = Report {
            alerts: names.collect(),
            ..Report::default()
        };
        let bytes = report.encode_within();
        assert!((800..=BYTES_MAX).contains(&bytes.len()), "{}", bytes.len());
        let found = Report::read(&bytes).unwrap();
        assert_eq!(found.alerts[0].subject.chars().count(), TEXT_MAX);
        assert!(found.alerts[1].subject.starts_with("1é"));
    }

    #[test]
    fn report_that_is_damaged_or_too_long_is_none() {
        assert_eq!(Report::read(&[0xff; 20]), None);
        let long = Report {
            version: "1".repeat(2 * BYTES_MAX),
            ..Report::default()
        };
        assert_eq!(Report::read(&long.encode_to_vec()), None);
    }
}
