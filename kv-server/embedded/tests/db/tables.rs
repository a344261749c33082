//! Typed tables.

use std::ops::Bound::{Excluded, Unbounded};

use flotilla::{Db, ErrorKind, Json, Map, Result};

fn keys<K, V>(rows: impl Iterator<Item = Result<(K, V)>>) -> Vec<K> {
    rows.map(|row| row.unwrap().0).collect()
}

#[test]
fn range_has_only_rows_of_its_table_in_key_order() {
    // Earlier releases accepted tables inside others.
    let db = Db::temporary().unwrap().raw();
    let jobs = db.table::<i64, bool>("jobs");
    db.transact(|txn| {
        for name in ["job", "jobs/failed", "jobs/0", "jobs0"] {
            txn.table(&db.table::<i64, String>(name))
                .put(&7, &name.to_owned())?;
        }
        [10, -3, 9, 0]
            .iter()
            .try_for_each(|id| txn.table(&jobs).put(id, &true))
    })
    .unwrap();
    assert_eq!(keys(jobs.range(..)), [-3, 0, 9, 10]);
    assert_eq!(
        keys(db.begin().unwrap().table(&jobs).iter()),
        [-3, 0, 9, 10]
    );
    assert_eq!(jobs.iter().filter(Result::is_err).count(), 2);
    assert_eq!(keys(jobs.range(..9).rev()), [0, -3]);
    assert_eq!(keys(jobs.range(0..=9)), [0, 9]);
    assert_eq!(keys(jobs.range((Excluded(0), Unbounded))), [9, 10]);
    assert!(keys(jobs.range((Excluded(9), Excluded(0)))).is_empty());
    assert_eq!(keys(db.table::<i64, String>("jobs/failed").iter()), [7]);
    assert_eq!(jobs.key(&9), "jobs/00000000000000000009");

    db.put("jobs/stray", "true").unwrap();
    let error = jobs.range(..).next_back().unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid);
}

#[test]
fn table_inside_another_one_refuses_puts_whether_or_not_it_has_rows() {
    let db = Db::in_memory().unwrap();
    let failed = db.table::<u64, u8>("jobs/failed");
    assert_eq!(super::kind(failed.put(&1, &1)), ErrorKind::Invalid);
    let put = || db.transact(|txn| txn.table(&failed).put(&2, &2));
    assert_eq!(super::kind(put()), ErrorKind::Invalid);
    assert_eq!(
        super::kind(db.table(".m").put(&1_u64, &1)),
        ErrorKind::Invalid
    );
    assert_eq!(db.count(..).unwrap(), 0);
    let raw = db.raw().table::<u64, u8>("jobs/failed");
    raw.put(&1, &1).unwrap();
    assert_eq!(super::kind(put()), ErrorKind::Invalid);
    assert_eq!(super::kind(failed.put(&3, &3)), ErrorKind::Invalid);
    assert_eq!(keys(failed.iter()), [1]);
    assert!(failed.delete(&1).unwrap());
    db.transact(|txn| txn.table(&raw).put(&2, &2)).unwrap();
    assert_eq!(keys(failed.iter()), [2]);
}

#[test]
fn table_in_a_transaction_sees_its_writes_and_conflicts_with_a_new_row() {
    let db = Db::temporary().unwrap();
    let paths = db.table::<String, u8>("paths");
    let key = str::to_owned;
    paths.put(&key("a/1"), &1).unwrap();
    let mut txn = db.begin().unwrap();
    let mut rows = txn.table(&paths);
    rows.put(&key("b/2"), &2).unwrap();
    assert_eq!(keys(rows.iter()), ["a/1", "b/2"]);
    rows.delete(&key("a/1")).unwrap();
    assert_eq!(rows.get(&key("a/1")).unwrap(), None);
    assert_eq!(rows.get(&key("b/2")).unwrap(), Some(2));
    paths.put(&key("c"), &3).unwrap();
    assert_eq!(txn.commit().unwrap_err().kind(), ErrorKind::Conflict);

    let mut txn = db.keyspace("other").unwrap().begin().unwrap();
    let mut rows = txn.table(&paths);
    let errors = [
        rows.put(&key("d"), &4).unwrap_err(),
        rows.iter().next().unwrap().unwrap_err(),
    ];
    assert_eq!(errors.map(|error| error.kind()), [ErrorKind::Invalid; 2]);
}

#[test]
fn program_in_the_manual_is_the_example() {
    let example = include_str!("../../examples/queue.rs");
    let program = &example[example.find("use flotilla").unwrap()..];
    assert!(include_str!("../../../../docs/reference/library.md").contains(program));
}

#[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
struct Job {
    task: String,
}

fn copy_to_map(db: &Db) -> flotilla::Result<()> {
    const JOBS: Map<'_, u64, Json<Job>> = Map::new("jobs");
    let table = db.table::<u64, Job>("jobs");
    db.update(|txn| {
        for row in table.iter() {
            let (id, job) = row?;
            txn.map(JOBS)?.put(id, &job)?;
            txn.delete(table.key(&id));
        }
        Ok(())
    })
}

#[test]
fn function_in_the_changelog_moves_a_table_into_a_map_or_changes_nothing() {
    let source = include_str!("tables.rs");
    let function = source[source.find("fn copy_to_map").unwrap()..]
        .split("\n\n")
        .next();
    assert!(include_str!("../../../../CHANGELOG.md").contains(function.unwrap()));

    let db = Db::temporary().unwrap();
    let (table, map) = (
        db.table::<u64, Job>("jobs"),
        Map::<u64, Json<Job>>::new("jobs"),
    );
    // Together they exceed the buffer of a transaction.
    let job = |id: u64| Job {
        task: id.to_string().repeat(20_000),
    };
    let row = |id| (table.key(&id), table.value(&job(id)).unwrap());
    db.load((0..120).map(row)).unwrap();
    db.put("jobs/other", "1").unwrap();
    assert_eq!(super::kind(copy_to_map(&db)), ErrorKind::Invalid);
    assert_eq!((db.count(..).unwrap(), db.maps().unwrap().len()), (121, 0));

    db.delete("jobs/other").unwrap();
    copy_to_map(&db).unwrap();
    let rows = db.map(map).unwrap().iter().map(Result::unwrap);
    assert!(rows.eq((0..120).map(|id| (id, job(id)))));
    assert_eq!(db.count(..).unwrap(), 0);
}
