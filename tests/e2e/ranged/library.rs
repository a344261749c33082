//! Ranged keyspaces of a directory that a program has open.

use std::thread;

use flotilla::{Db, ErrorKind, Ranged, Spread, prefix};
use flotilla_tests::cluster::Client;
use flotilla_tests::process::{PATIENCE, Setup};

use super::{KEYSPACE, asked, create_bank, decimal, execute, found, get, put};
use crate::binary;

fn increment(bank: &Ranged) {
    let done = bank.transact(|txn| {
        for key in ["a", "z"] {
            let next = decimal(txn.get(key)?.as_deref()) + 1;
            txn.put(key, next.to_string());
        }
        Ok(())
    });
    done.unwrap();
}

#[test]
fn threads_and_a_server_share_the_keys_of_a_directory() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let db = Db::open(&data).unwrap();
    let bank = db
        .ranged(KEYSPACE, Spread::Ordered(vec!["m".into()]))
        .unwrap();
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| (0..4).for_each(|_| increment(&bank)));
        }
    });
    db.close().unwrap();
    assert_eq!(bank.begin().unwrap_err().kind(), ErrorKind::Closed);

    let server = Setup::new(binary(), &data).start();
    let client = Client::new(server.url(), PATIENCE);
    let read = execute(&client, asked([get("z"), put("b", 7)])).unwrap();
    assert_eq!(found(&read)[0].pairs[0].value, "16");
    assert_eq!(read.affected.len(), 2);
    server.kill_9();

    for expected in ["17", "18"] {
        // The last handle frees the directory, and a keyspace keeps its spread.
        let bank = Db::open(&data)
            .unwrap()
            .ranged(KEYSPACE, Spread::Hashed(1))
            .unwrap();
        increment(&bank);
        let pairs = bank.begin().unwrap().range(.."z").unwrap();
        assert_eq!(
            pairs,
            [("a".into(), expected.into()), ("b".into(), "7".into())]
        );
    }
}

#[test]
fn default_database_that_is_served_serves_ranged_keyspaces_and_no_other_does() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    let servers =
        [db.clone(), db.keyspace("other").unwrap()].map(|db| db.serve("127.0.0.1:0").unwrap());
    let [client, other] =
        [0, 1].map(|at| Client::new(&format!("http://{}", servers[at].address()), PATIENCE));
    create_bank(&client, 2);
    execute(&client, asked([put("a", 7)])).unwrap();
    increment(&db.ranged(KEYSPACE, Spread::Hashed(2)).unwrap());
    let read = execute(&client, asked([get("a")])).unwrap();
    assert_eq!(found(&read)[0].pairs[0].value, "8");
    // The users of another database have no say over these keys.
    let refused = execute(&other, asked([get("a")])).unwrap_err();
    assert_eq!(refused.code(), tonic::Code::Unimplemented);
}

#[test]
fn transaction_reads_pages_and_conflicts_with_a_new_key() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    assert_eq!(
        db.ranged("", Spread::Hashed(1)).unwrap_err().kind(),
        ErrorKind::Invalid
    );
    let bank = db.ranged(KEYSPACE, Spread::Hashed(2)).unwrap();
    let write = |key: &[u8], bytes: usize| {
        let mut txn = bank.begin().unwrap();
        txn.put(key, vec![0; bytes]);
        txn.commit().map_err(|error| error.kind())
    };
    for letter in b'a'..=b'c' {
        write(&[letter; 4_096], 1 << 20).unwrap();
    }
    assert_eq!(write(&[1; 4_097], 0), Err(ErrorKind::TooLarge));
    assert_eq!(write(b"k", 3 << 19), Err(ErrorKind::TooLarge));
    assert_eq!(write(b"", 0), Err(ErrorKind::Invalid));

    let mut txn = bank.begin().unwrap();
    let before = txn.put("own", "1").savepoint();
    assert_eq!(txn.delete("own").range(..).unwrap().len(), 3);
    txn.roll_back_to(before).unwrap();
    write(b"new", 0).unwrap();
    assert_eq!(txn.range(..).unwrap().len(), 4);
    assert_eq!(
        txn.range(prefix("a")).unwrap_err().kind(),
        ErrorKind::Invalid
    );
    assert_eq!(txn.commit().unwrap_err().kind(), ErrorKind::Conflict);
    assert_eq!(bank.begin().unwrap().get("own").unwrap(), None);
}
