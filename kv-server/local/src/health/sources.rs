//! The part of a sample that either driver knows.

use std::time::Duration;

use flotilla_machine::GroupStatus;
use raft_log::NodeId;

use super::report::Settings;
use super::sample::{KeyspaceSample, Sample};
use crate::directory::DataDir;
use crate::keyspace::Keyspace;

/// The driver whose health is evaluated.
pub trait Source: Send + Sync {
    /// All that it knows at this moment. The monitor adds the backups and the figures of front ends.
    fn sample(&self) -> Sample;

    /// Sends a report to the other members.
    fn tell(&self, report: Vec<u8>);
}

impl DataDir {
    /// A sample without members and keyspaces, of a member with these intervals in milliseconds.
    #[must_use]
    pub fn sample(&self, heartbeat_ms: u64, election_ms: u64) -> Sample {
        Sample {
            me: self.member,
            election: Duration::from_millis(election_ms),
            settings: Settings::of(&self.config, self.retention, (heartbeat_ms, election_ms)),
            damage: self.engine.damage(),
            syncs: self.counters.syncs.read(),
            flushes: self.counters.flushes.read(),
            puts: self.counters.puts.read(),
            disk: self.directory.space(),
            ..Sample::default()
        }
    }
}

impl Keyspace {
    /// Describes it under a name.
    #[must_use]
    pub fn sample(&self, name: &str, status: GroupStatus) -> KeyspaceSample {
        let (size, tally) = (self.quota.size(), self.store.tally());
        let alarms = self.quota.alarms(status.node).into_iter().map(|alarm| {
            let of = (alarm.member_id != 0).then_some(NodeId(alarm.member_id));
            (alarm.alarm(), of)
        });
        KeyspaceSample {
            name: name.to_owned(),
            leader: status.leader,
            term: status.term.0,
            voters: status.voters,
            leader_changes: status.leader_changes,
            alarms: alarms.collect(),
            bytes: size.bytes,
            bytes_in_use: size.in_use,
            quota_bytes: self.quota.limit,
            repairs: status.guarded || status.wants_state_above.is_some(),
            compacted: self.store.compact_revision(),
            reads: tally.ranges,
            writes: tally.puts + tally.deletes,
        }
    }
}
