//! Lets a test drive a [`World`] step by step, with faults of its own choice instead of a seed's list.

use super::fault::{Fault, Scheduled};
use super::{Plan, World};
use crate::node::Node;
use crate::oracle::{Oracle, Shared};
use crate::settings::Settings;

impl World {
    /// Members with empty disks, about to start. The seed decides their settings and what clients send, but injects no fault.
    #[must_use]
    pub fn without_faults(seed: u64, nodes: usize) -> Self {
        Self::new(Plan::new(seed, nodes, 0).only(&[]), false, None)
    }

    /// The settings that the seed has drawn.
    #[must_use]
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// What has been committed and acknowledged.
    #[must_use]
    pub fn oracle(&self) -> &Shared<Oracle> {
        &self.oracle
    }

    /// A member, by its position from 0.
    #[must_use]
    pub fn node(&self, at: usize) -> &Node {
        &self.members[at].node
    }

    /// Lets `ticks` pass. Every member gets a turn first, so that it sees the calls that a test has made to it directly.
    ///
    /// # Panics
    /// As [`World::run_until`].
    pub fn run_for(&mut self, ticks: u64) {
        for member in &mut self.members {
            member.due = member.due.min(self.now);
        }
        self.run_until(self.now + ticks);
    }

    /// Starts a fault now.
    pub fn inject(&mut self, fault: Fault) {
        let (number, at) = (self.plan.faults.len(), self.now);
        self.plan.faults.push(Scheduled { number, at, fault });
        self.begin(number);
    }

    /// Cuts a member's power now. It restarts after `down` ticks.
    pub fn power_off(&mut self, at: usize, down: u64) {
        self.crash(at, true, 8, down);
    }

    /// Like [`Fault::Crash`], but also for a member that is down, whose next start may then be cut short.
    pub fn crash_after(&mut self, at: usize, ops: u64, power: bool, keep: u64, down: u64) {
        let member = &mut self.members[at];
        member.next_crash = (power, keep, down);
        member.node.fs.fail_after(ops);
    }
}
