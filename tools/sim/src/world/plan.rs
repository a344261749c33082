//! What a run is made of, and how its members are set up: all of it from the seed.

use raft_log::NodeId;
use raft_log::vfs::sim::Rng;

use super::fault::{self, Fault, SECOND, Scheduled};
use crate::bugs;
use crate::settings::{Settings, SnapshotSettings};

/// How long a leader's lease is, of an election timeout: less than what the fastest clock makes of it for the slowest.
const READ_LEASE_PERCENT: u64 = 85;

/// What a run is made of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// Everything random comes from it.
    pub seed: u64,
    /// The keyspace is of Consul's kind, and so are its clients.
    pub consul: bool,
    /// Members run the real storage engine instead of the one in memory.
    pub lsm: bool,
    /// Members.
    pub nodes: usize,
    /// Ticks with clients and faults.
    pub ticks: u64,
    /// What goes wrong.
    pub faults: Vec<Scheduled>,
    /// Faults of the seed were left out.
    pub shortened: bool,
    /// Faults, by their numbers, that do not happen although they are there: see [`super::what_if`].
    pub spared: Vec<usize>,
    /// A bug that is put into the product, by its name: see [`crate::bugs`].
    pub bug: Option<String>,
}

impl Plan {
    /// The run of a seed.
    #[must_use]
    pub fn new(seed: u64, nodes: usize, seconds: u64) -> Self {
        let mut plan = Self {
            seed,
            consul: false,
            lsm: false,
            nodes,
            ticks: seconds * SECOND,
            faults: Vec::new(),
            shortened: false,
            spared: Vec::new(),
            bug: None,
        };
        let mut rng = Rng::new(seed ^ 0x000f_a017);
        plan.faults = fault::draw(&mut rng, nodes, plan.ticks);
        plan
    }

    /// The same with a bug in the product.
    #[must_use]
    pub fn with_bug(self, name: impl Into<String>) -> Self {
        let name = name.into();
        Self {
            consul: self.consul || bugs::is_of_consul(&name),
            bug: Some(name),
            ..self
        }
    }

    /// The same with a keyspace of Consul's kind.
    #[must_use]
    pub fn of_consul(self) -> Self {
        Self {
            consul: true,
            ..self
        }
    }

    /// The same with the real storage engine.
    #[must_use]
    pub fn with_lsm(self) -> Self {
        Self { lsm: true, ..self }
    }

    /// The same with those faults only, by their numbers in the seed's list.
    #[must_use]
    pub fn only(mut self, numbers: &[usize]) -> Self {
        self.shortened = true;
        self.faults
            .retain(|scheduled| numbers.contains(&scheduled.number));
        self
    }

    /// The options of `flotilla sim` that run this.
    #[must_use]
    pub fn options(&self) -> String {
        let Self {
            seed, nodes, ticks, ..
        } = self;
        let mut options = format!("--seed {seed} --nodes {nodes} --seconds {}", ticks / SECOND);
        if self.consul {
            options += " --consul";
        }
        if self.lsm {
            options += " --lsm";
        }
        if self.shortened {
            let drawn = self.faults.iter();
            let drawn = drawn.filter(|scheduled| !matches!(scheduled.fault, Fault::WhatIf(_)));
            let numbers: Vec<String> = drawn
                .map(|scheduled| scheduled.number.to_string())
                .collect();
            options += &format!(" --faults {}", numbers.join(","));
        }
        let changes: Vec<String> = self.changes().iter().map(ToString::to_string).collect();
        if !changes.is_empty() {
            options += &format!(" --what-if {}", changes.join(","));
        }
        if let Some(bug) = &self.bug {
            options += &format!(" --bug {bug}");
        }
        options
    }
}

/// How all members of a run are set up.
///
/// In three of four seeds members forward commands, reads and lease calls to the leader; each start has a boot id, and the oracle knows
/// which second copies of a command have no effect. In one of four seeds leaders read by lease; clocks do not jump there, because such a
/// lease trusts them. Logs are compacted up to what the engine has made durable, less `catch_up_entries`.
pub(super) fn settings(rng: &mut Rng, voters: Vec<NodeId>, seed: u64) -> Settings {
    // Of a number of its own, so that all else is drawn as without.
    let leases = Rng::new(seed ^ 0x1ea5_e000).chance(1, 4);
    let count_worth_keys = [1, 100, 20_000][Rng::new(seed ^ 0xc0_0417).below(3) as usize];
    let log_bytes = Rng::new(seed ^ 0x10_9000).below(3);
    let mut pick = |from: &[u64]| from[rng.below(from.len() as u64) as usize];
    let heartbeat_ticks = pick(&[5, 10, 10]);
    let election_ticks = 10 * heartbeat_ticks;
    Settings {
        consul: false,
        voters,
        // The last one compacts nothing.
        catch_up_entries: pick(&[1, 10, 60, u64::MAX]),
        log_bytes: [None, Some(10 << 10), Some(100 << 10)][log_bytes as usize],
        snapshot_entries: pick(&[8, 32, 256, 4_096]),
        log_cache_bytes: pick(&[4_096, 1 << 20, 32 << 20]) as usize,
        window_bytes: pick(&[0, 4_096, 8 << 20]) as usize,
        compaction_step: {
            // The recorded seeds depend on this draw.
            pick(&[0; 3]);
            pick(&[1, 16, 256]) as usize
        },
        count_worth_keys,
        election_ticks,
        heartbeat_ticks,
        read_lease_ticks: if leases {
            election_ticks * READ_LEASE_PERCENT / 100
        } else {
            0
        },
        expires: true,
        message_bytes: pick(&[1, 2_000, 1 << 20]) as usize,
        inflight_messages: pick(&[1, 4, 512]) as usize,
        watch_revisions: pick(&[0, 8, 65_536]) as usize,
        forwards: pick(&[0, 1, 1, 1]) == 1,
        snapshots: Some(SnapshotSettings {
            chunk_bytes: pick(&[500, 2_000, 16_000]) as u32,
            sync_bytes: pick(&[4 << 10, 16 << 20]),
            step_bytes: pick(&[500, 4_000, 1 << 20]) as usize,
            hold_ticks: pick(&[50, 300, 6_000]),
            silent_ticks: pick(&[300, 1_000]),
        }),
        seed,
    }
}
