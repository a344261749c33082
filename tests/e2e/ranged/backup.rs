//! Backups of ranged keyspaces while a client writes, and keyspaces made from them.

use std::process::Command;
use std::{fs, thread};

use flotilla_ranges::pb;
use flotilla_tests::cluster::Cluster;

use super::fleet::flotilla;
use super::{KEYSPACE, asked, create, execute, found, get, number, put};
use crate::binary;

#[test]
fn backup_beside_a_writer_restores_one_moment_and_a_damaged_one_nothing() {
    for ranges in [1, 4] {
        let (cluster, dir) = (
            Cluster::start(binary(), 1, &[]),
            tempfile::tempdir().unwrap(),
        );
        let (client, url, file) = (
            cluster.client(0),
            &cluster.urls()[0],
            dir.path().join("backup"),
        );
        let run = |command: &str, name: &str| {
            let arguments = ["ranges", command, "--endpoint", url, name];
            let output = Command::new(binary())
                .args(arguments)
                .arg(&file)
                .output()
                .unwrap();
            (
                output.status.code().unwrap(),
                String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
            )
        };
        let settings = pb::CreateRequest {
            name: KEYSPACE.to_owned(),
            hashed: ranges > 1,
            ranges,
            replicas: 5,
            ..pb::CreateRequest::default()
        };
        create(&client, settings).unwrap();
        // Pages end at keys of the greatest length, between the counters.
        let (counters, long) = (["a", "b", "c", "d", "e", "f"], "v".repeat(900_000));
        for key in counters {
            execute(
                &client,
                asked([put(key, 0), put(&key.repeat(4_096), &long)]),
            )
            .unwrap();
        }
        let (code, told) = thread::scope(|scope| {
            let saving = scope.spawn(|| run("backup", "bank"));
            for count in (1..).take_while(|_| !saving.is_finished()) {
                execute(&client, asked(counters.map(|key| put(key, count)))).unwrap();
            }
            saving.join().unwrap()
        });
        assert_eq!(code, 0, "{told}");
        let at = told.split(' ').nth(5).unwrap().parse().unwrap();
        let (code, told) = run("restore", "copy");
        assert!(
            code == 0 && told.starts_with("restored 12 keys to copy\n"),
            "{told}"
        );
        flotilla("ranges list copy --json --endpoint", url).with(0, r#""replicas":5"#);
        let read = |name: &str, at| {
            let request = pb::ExecuteRequest {
                keyspace: name.to_owned(),
                at,
                ..asked(counters.map(get))
            };
            let answer = execute(&client, request).ok()?;
            Some(found(&answer).iter().map(number).collect::<Vec<_>>())
        };
        assert_eq!(read("copy", 0).unwrap(), read("bank", at).unwrap());

        assert!(
            run("restore", "copy")
                .1
                .contains("restore under another name")
        );
        flotilla("ranges create empty --history 900 --endpoint", url).with(0, "empty");
        let (code, told) = run("restore", "empty");
        assert!(code == 1 && told.contains("different settings"), "{told}");
        let whole = fs::read(&file).unwrap();
        assert_eq!(run("backup", "missing").0, 1);
        assert!(fs::read(&file).unwrap() == whole);
        fs::write(&file, &whole[..whole.len() - 8]).unwrap();
        assert_eq!((run("restore", "cut").0, read("cut", 0)), (3, None));
    }
}
