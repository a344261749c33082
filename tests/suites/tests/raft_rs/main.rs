//! Tests of the adapter for raft-rs, which exports no suite of its own.

mod cluster;
#[path = "../common/mod.rs"]
mod common;
mod storage;

use flotilla_suites::raft_rs::LogStorage;
use raft_log::GroupId;
use raft_log::vfs::sim::SimFs;

fn open(fs: &SimFs) -> LogStorage {
    LogStorage::open(common::open_log(fs).unwrap(), GroupId(1), GroupId(2)).unwrap()
}
