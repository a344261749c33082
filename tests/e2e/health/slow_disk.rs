//! Rules about a disk that is slow. `file_calls.c` slows it down, for a process of its own.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use flotilla_effort::skip;
use flotilla_etcd::pb::etcdserverpb::DefragmentRequest;
use flotilla_etcd::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use flotilla_tests::file_calls::{Library, SLOW_SYNCS};
use flotilla_tests::process::Setup;

use super::{Watched, client, put_many, start};
use crate::binary;
use crate::memory;

/// More than one each second between two looks.
const CALLS: usize = 320;

/// Runs itself again, in a process that has the library.
#[test]
fn slow_disk_is_told_of_until_it_is_quick() {
    if let Some(pause) = env::var_os(SLOW_SYNCS) {
        return is_told_of(&PathBuf::from(pause));
    }
    let dir = tempfile::tempdir().unwrap();
    let library = match Library::compile(dir.path()) {
        Ok(library) => library,
        Err(why) => return skip(why),
    };
    // The library stays on the disk: programs may not be allowed to run from memory.
    let home = memory::tempdir().unwrap();
    let name = "health::slow_disk::slow_disk_is_told_of_until_it_is_quick";
    let again = Command::new(env::current_exe().unwrap())
        .args(["--exact", name, "--nocapture"])
        .envs(library.env(&home.path().join("data")))
        .env(SLOW_SYNCS, home.path().join("pause"))
        .output()
        .unwrap();
    let told = String::from_utf8_lossy(&again.stdout);
    let is_run = told.contains("1 passed");
    assert!(is_run, "{told}\n{}", String::from_utf8_lossy(&again.stderr));
}

/// `pause` has the milliseconds that each sync takes longer.
fn is_told_of(pause: &Path) {
    let setup = Setup::new(binary(), &pause.with_file_name("data"));
    let mut watched = Watched::new(start(&setup, 0, |_| Ok(())));
    let client = client(&setup);
    let put = |count| {
        let written = client.run(async |channel| Ok(put_many(&channel, count, 10).await));
        assert_eq!(written.unwrap(), count);
    };
    // A pause of a busy machine delays one of these, where it delays all that are sent at once.
    let put_one_by_one = || (0..CALLS).for_each(|_| put(1));
    let flush = || {
        let request = DefragmentRequest {};
        let call = async |channel| MaintenanceClient::new(channel).defragment(request).await;
        client.run(call).unwrap();
    };
    let syncs_take = |ms: &str| fs::write(pause, ms).unwrap();

    syncs_take("200");
    watched.begins("calls-slow", |watched| {
        put(CALLS);
        flush();
        watched.sample()
    });
    watched.begins("flush-slow", Watched::sample);
    syncs_take("0");
    let quick = |watched: &Watched| {
        put_one_by_one();
        flush();
        watched.sample()
    };
    watched.ends("calls-slow", quick);
    watched.ends("flush-slow", quick);

    let one_sync = |watched: &Watched| {
        put(1);
        watched.sample()
    };
    syncs_take("1100");
    watched.begins("sync-slow", one_sync);
    syncs_take("0");
    watched.ends("sync-slow", one_sync);
    watched.server.stop().unwrap();
}
