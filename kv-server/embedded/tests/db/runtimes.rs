//! Calls need no runtime, and futures run on any.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use flotilla::{Batch, Db};

async fn work(db: &Db) {
    let mut watch = db.watch(..).unwrap();
    let mut batch = Batch::new();
    batch.put("a", "1");
    let revision = db.submit(batch).await.unwrap();
    let changes = watch.changed().await.unwrap().unwrap();
    assert_eq!((changes.revision, changes.changes.len()), (revision, 1));
}

/// The tests of the workspace have tokio linked in, so a call that looked for its runtime would panic here.
#[test]
fn no_runtime_is_needed() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    let watch = db.watch(..).unwrap();
    let write = |key: &str| {
        assert!(tokio::runtime::Handle::try_current().is_err());
        let lease = db.lease(Duration::from_secs(3_600)).unwrap();
        let mut batch = Batch::new();
        batch.put_leased(key, "1", &lease);
        db.submit(batch).wait().unwrap();
        lease.renew().unwrap();
        assert!(db.compare_and_swap(key, Some(b"1"), Some(b"2")).unwrap());
        db.transact(|txn| {
            txn.put(key, txn.count(key..=key)?.to_string());
            Ok(())
        })
        .unwrap();
        assert_eq!(db.get(key).unwrap().unwrap(), "1");
        assert!(db.delete(key).unwrap());
    };
    let seen = std::thread::scope(|scope| {
        for key in ["a", "b"] {
            scope.spawn(move || write(key));
        }
        let mut watch = watch;
        let next = |_| watch.next_within(Duration::from_secs(60)).unwrap();
        Vec::from_iter((0..8).map(next).map(|changes| changes.unwrap().revision))
    });
    assert_eq!(seen, Vec::from_iter(2..10));
    db.compact(9).unwrap();
    assert_eq!(db.backup(Vec::new()).unwrap(), 9);
    db.close().unwrap();
}

/// On an executor of ten lines, which has nothing but wakers, on tokio without its timers and sockets, and on smol's.
#[test]
fn works_on_any_runtime() {
    struct Woken(AtomicBool);
    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::SeqCst);
        }
    }
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    {
        let woken = Arc::new(Woken(AtomicBool::new(true)));
        let waker = Waker::from(Arc::clone(&woken));
        let mut task = pin!(work(&db));
        loop {
            if woken.0.swap(false, Ordering::SeqCst)
                && let Poll::Ready(()) = task.as_mut().poll(&mut Context::from_waker(&waker))
            {
                break;
            }
            std::thread::yield_now();
        }
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    runtime.block_on(work(&db));
    let smol = async_executor::Executor::new();
    futures_lite::future::block_on(smol.run(smol.spawn(work(&db))));
}

/// Threads of a process, and what it has in memory.
#[cfg(target_os = "linux")]
fn own(what: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix(what))
        .unwrap();
    line.split_whitespace().next().unwrap().parse().unwrap()
}

/// In a process of its own, where no other test has threads or memory.
#[cfg(target_os = "linux")]
#[test]
fn idle_costs_nothing() {
    const TEST: &str = "runtimes::idle_costs_nothing";
    if let Some(dir) = super::child_dir() {
        let usage = || ["Threads:", "RssAnon:", "VmRSS:"].map(own);
        let before = usage();
        let db = Db::open(dir).unwrap();
        db.put("a", "1").unwrap();
        let after = usage();
        let [threads, allocated, resident] =
            [0, 1, 2].map(|at| after[at].saturating_sub(before[at]));
        println!("{threads} threads, {allocated} KiB allocated, {resident} KiB resident");
        // The host starts a writer in its first busy turn, which can come during the open. A new thread has its parent's name at first.
        let tasks = std::fs::read_dir("/proc/self/task").unwrap();
        let names =
            tasks.map(|task| std::fs::read_to_string(task.unwrap().path().join("comm")).unwrap());
        let of_host =
            names.filter(|name| matches!(name.trim(), "flotilla-host" | "flotilla-writer"));
        assert!(
            threads <= 3 + of_host.take(2).count() as u64,
            "{threads} threads"
        );
        assert!(allocated <= 2 << 10, "{allocated} KiB");
        // The rest is code. The kernel maps 64 KiB around each page in use, which is nearly all of an unoptimised program. So
        // `.ci/long state` runs this test optimised, as users build the library.
        if !cfg!(debug_assertions) {
            assert!(resident <= 12 << 10, "{resident} KiB");
        }
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    // The kernel maps code in pieces whose size depends on how the file was written, so the child runs a copy written page by page.
    // Another process writes it: a child of another test could inherit our descriptor, and the copy could then not be executed.
    let copies = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let copy = copies.path().join("db");
    let copied = std::process::Command::new("sh")
        .args(["-c", r#"dd if="$0" of="$1" bs=4096 && chmod +x "$1""#])
        .args([&std::env::current_exe().unwrap(), &copy])
        .output()
        .unwrap();
    assert!(copied.status.success(), "{copied:?}");
    let output = super::run_child_from(&copy, TEST, dir.path())
        .wait_with_output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}");
    assert!(text.contains(" threads, "), "{text}");
}
