//! Transactions in async code.

use flotilla::{Db, Error, ErrorKind};
use futures_lite::future::{block_on, yield_now};

/// More tasks than a blocking transaction has attempts, and all of them read before any of them commits.
#[tokio::test]
async fn conflicting_tasks_on_one_thread_all_commit() {
    let db = Db::temporary().unwrap();
    let add = |db: Db| async move {
        db.transact_async(async |txn| {
            let count = txn.get("count")?.map_or(0, |count| count[0]);
            yield_now().await;
            txn.put("count", [count + 1]);
            Ok(())
        })
        .await
    };
    let tasks: Vec<_> = (0..20).map(|_| tokio::spawn(add(db.clone()))).collect();
    for task in tasks {
        task.await.unwrap().unwrap();
    }
    assert_eq!(db.get("count").unwrap().unwrap()[..], [20]);
}

#[test]
fn conflict_error_or_close_writes_nothing() {
    let db = Db::temporary().unwrap();
    let failed = block_on(db.transact_async::<()>(async |txn| {
        txn.put("b", "1");
        Err(Error::other("no"))
    }));
    assert_eq!(failed.unwrap_err().kind(), ErrorKind::Other);

    let [stale, late] = [(); 2].map(|()| {
        let mut txn = block_on(db.begin_async()).unwrap();
        txn.get("a").unwrap();
        txn.put("b", "1");
        txn
    });
    db.put("a", "1").unwrap();
    let error = block_on(stale.commit_async()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Conflict);
    assert_eq!(db.get("b").unwrap(), None);
    db.close().unwrap();
    let error = block_on(late.commit_async()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Closed);
}
