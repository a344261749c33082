//! Transactions beyond the thresholds for spilling, interval locks and uploads.

use std::io::{self, Cursor, Read, Seek, SeekFrom, Write};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use flotilla_sql::{Engine, Limits, Session};
use flotilla_sql_store::memory::MemoryStore;
use futures_lite::future::{block_on, poll_once};

use crate::harness::{Member, query};

fn table(member: &Member, rows: usize) -> [Session; 2] {
    let mut sessions = [member.connect(), member.connect()];
    member.run(&mut sessions[0], &format!("create table t (k int primary key, v int); insert into t select k, 0 from generate_series(1, {rows}) k"));
    sessions
}

/// The rows that another transaction can lock, of some candidates.
fn free_rows(member: &Member, keys: &[usize]) -> Vec<usize> {
    let is_free = |k: &usize| {
        member.query(
            &mut member.connect(),
            &format!("select k from t where k = {k} for update nowait"),
        ) != "55P03"
    };
    keys.iter().copied().filter(is_free).collect()
}

#[test]
fn intervals_leave_other_rows_free_and_end_with_their_savepoint() {
    let member = Member::with_thresholds(3);
    let [mut a, _] = table(&member, 3000);
    let keys = [1, 1400, 1401, 2800, 2801, 2990];
    member.run(&mut a, "begin; update t set v = 1 where k <= 1400");
    assert_eq!(free_rows(&member, &keys), keys[2..]);
    member.run(&mut a, "savepoint s; delete from t where k <= 2800");
    assert_eq!(free_rows(&member, &keys), keys[4..]);
    member.run(&mut a, "rollback to s");
    assert_eq!(free_rows(&member, &keys), keys[2..]);
    for k in 2801..2830 {
        member.run(
            &mut a,
            &format!("savepoint s; update t set v = 1 where k = {k}"),
        );
    }
    member.run(
        &mut a,
        "savepoint s; update t set v = 2 where k between 1401 and 2800; rollback to s",
    );
    assert_eq!(
        free_rows(&member, &[1, 1400, 2801, 2815, 2829, 2830]),
        [2830]
    );
    assert_eq!(member.query(&mut a, "commit; select sum(v) from t"), "1429");
}

#[test]
fn large_statement_passes_a_locked_row_in_a_gap_and_waits_for_one_that_it_needs() {
    let member = Member::with_thresholds(100);
    let [mut a, mut b] = table(&member, 1200);
    member.run(&mut b, "begin; update t set v = 100 where k = 701");
    member.run(&mut a, "update t set v = v + 1 where k % 2 = 0");
    let mut all = pin!(query(&mut a, "update t set v = v + 1"));
    assert!(block_on(poll_once(&mut all)).is_none());
    member.run(&mut b, "savepoint s");
    assert_eq!(member.query(&mut b, "delete from t where k = 300"), "40P01");
    member.run(
        &mut b,
        "rollback to s; delete from t where k = 1100; commit",
    );
    assert_eq!(member.finish(all), "UPDATE 1199");
    assert_eq!(member.query(&mut b, "select sum(v) from t"), "1898");
}

#[test]
fn serializable_transaction_beyond_its_read_limit_still_finds_conflicts() {
    let reads: String = (1..=20)
        .map(|k| format!("select v from t where k = {k};"))
        .collect();
    for (other, result) in [
        ("update t set v = 1 where k = 30", "COMMIT"),
        ("update t set v = 1 where k = 1", "40001"),
        ("delete from t where k = 20", "40001"),
        ("truncate t", "40001"),
    ] {
        for rows in [1, 50] {
            let member = Member::with_thresholds(3);
            let [mut a, mut b] = table(&member, 30);
            member.run(&mut a, "create table u (k int)");
            member.run(&mut a, &format!("begin isolation level serializable; {reads} insert into u select generate_series(1, {rows})"));
            member.run(&mut b, &format!("begin; {other}"));
            let mut commit = pin!(query(&mut a, "commit"));
            assert!(block_on(poll_once(&mut commit)).is_none());
            member.run(&mut b, "commit");
            assert_eq!(member.finish(commit), result, "{other}");
        }
    }
}

#[test]
fn index_built_at_repeatable_read_has_the_rows_committed_since_the_snapshot() {
    let member = Member::with_thresholds(3);
    let [mut a, mut b] = table(&member, 30);
    member.run(
        &mut a,
        "begin isolation level repeatable read; update t set v = k",
    );
    member.run(&mut b, "insert into t values (31, 31)");
    member.run(&mut a, "create unique index on t (v); commit");
    assert_eq!(
        member.query(&mut b, "insert into t values (32, 31)"),
        "23505"
    );
}

/// The bytes in use, the capacity, and the bytes that were read or written.
#[derive(Default)]
struct Disk {
    used: AtomicUsize,
    capacity: AtomicUsize,
    traffic: AtomicUsize,
}

struct DiskFile(Cursor<Vec<u8>>, Arc<Disk>);

impl Read for DiskFile {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.1.traffic.fetch_add(bytes.len(), Relaxed);
        self.0.read(bytes)
    }
}

impl Seek for DiskFile {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.0.seek(to)
    }
}

impl Write for DiskFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let growth =
            (self.0.position() as usize + bytes.len()).saturating_sub(self.0.get_ref().len());
        if self.1.used.load(Relaxed) + growth > self.1.capacity.load(Relaxed) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.1.used.fetch_add(growth, Relaxed);
        self.1.traffic.fetch_add(bytes.len(), Relaxed);
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for DiskFile {
    fn drop(&mut self) {
        self.1.used.fetch_sub(self.0.get_ref().len(), Relaxed);
    }
}

fn member_on_disk(keys: usize) -> (Member, Arc<Disk>) {
    let (store, disk, mut limits) = (
        MemoryStore::new(),
        Arc::<Disk>::default(),
        Limits::default(),
    );
    limits.large_keys = Some(keys);
    disk.capacity.store(usize::MAX, Relaxed);
    let shared = disk.clone();
    let engine = Engine::spilling(
        Arc::new(store.clone()),
        limits,
        Box::new(move || Ok(Box::new(DiskFile(Cursor::default(), shared.clone())))),
    );
    (Member { store, engine }, disk)
}

#[test]
fn full_disk_fails_the_statement_keeps_earlier_writes_and_frees_the_files() {
    let (member, disk) = member_on_disk(8);
    let [mut a, _] = table(&member, 100);
    member.run(
        &mut a,
        "create index on t (v); create table c (k int references t deferrable initially deferred)",
    );
    let mut sum = 0;
    for statement in [
        "update t set v = k * 37 % 100 returning *",
        "delete from t",
        "insert into c select k from t",
        "create index on t (v, k)",
        "create temp table u as table t",
    ] {
        for room in (0..3000).step_by(700) {
            member.run(
                &mut a,
                "begin; update t set v = v + 1 where k <= 10; savepoint s",
            );
            disk.capacity.store(disk.used.load(Relaxed) + room, Relaxed);
            assert_eq!(
                member.query(&mut a, statement),
                "53100",
                "{statement} in {room} bytes"
            );
            sum += 10;
            assert_eq!(
                member.query(&mut a, "rollback to s; commit; select sum(v) from t"),
                sum.to_string()
            );
            assert_eq!(disk.used.load(Relaxed), 0);
            disk.capacity.store(usize::MAX, Relaxed);
        }
    }
}

#[test]
fn many_statements_and_savepoints_cost_little_more_than_in_proportion() {
    let costs = [1, 4].map(|factor| {
        let (member, disk) = member_on_disk(4);
        let ([mut a, _], count) = (table(&member, 1), factor * flotilla_effort::pick(150, 150, 50_000));
        member.run(&mut a, "begin");
        let allocated = allocation_counter::measure(|| {
            for k in 2..count + 2 {
                let text = format!("savepoint s; insert into t values ({k}, 0); update t set v = v + 1 where k < 2; savepoint u; delete from t where k = {k}; rollback to u");
                member.run(&mut a, &text);
            }
        });
        assert_eq!(member.query(&mut a, "commit; select count(*) - 1, sum(v) from t"), format!("{count} | {count}"));
        [allocated.bytes_total as usize, disk.traffic.load(Relaxed)]
    });
    assert!(
        (0..2).all(|at| costs[1][at] < 8 * costs[0][at]),
        "{costs:?}"
    );
}

#[test]
fn statements_much_larger_than_the_sessions_memory_stay_within_it() {
    let mut limits = Limits::default();
    limits.session_bytes = 4 << 20;
    let member = Member::spilling(limits, || Ok(Box::new(tempfile::tempfile()?)));
    let mut a = member.connect();
    member.run(
        &mut a,
        "create table p (k text primary key, pad text);
        create table c (k text unique references p on delete cascade deferrable initially deferred); commit; begin",
    );
    let steps = [
        (
            "create temp table u as select repeat(md5(i::text), 6) k, repeat('x', 24000) pad from generate_series(1, 1000) i",
            "SELECT 1000",
        ),
        ("insert into c select k from u", "INSERT 0 1000"),
        (
            "with r as (insert into p table u returning *) select sum(length(pad)) from r",
            "24000000",
        ),
        (
            "declare old cursor for select length(pad) from p; update p set pad = u.pad || 'y' from u where p.k = u.k",
            "UPDATE 1000",
        ),
        (
            "set constraints all immediate; savepoint s; delete from p; select count(*) from c",
            "0",
        ),
        ("move 999 old; fetch all old", "24000"),
        (
            "rollback to s; insert into p table u on conflict (k) do update set pad = p.pad || 'z'",
            "INSERT 0 1000",
        ),
        ("select sum(length(pad)) from p", "24002000"),
    ];
    let mut kept = 0;
    for (statement, result) in steps
        .into_iter()
        .take(flotilla_effort::pick(3, 3, steps.len()))
    {
        let step = allocation_counter::measure(|| {
            assert_eq!(member.query(&mut a, statement), result, "{statement}")
        });
        let peak = kept + step.bytes_max.cast_signed();
        // Pages and batches come on top of the limit.
        assert!(peak < 12 << 20, "{statement}: {peak} bytes");
        kept += step.bytes_current;
    }
}

#[test]
fn temporary_table_forgets_its_deleted_rows_and_frees_its_files() {
    let (member, disk) = member_on_disk(100);
    let mut a = member.connect();
    member.run(
        &mut a,
        "create temp table u as select generate_series(1, 1100) k",
    );
    member.run(&mut a, "delete from u");
    assert_eq!(member.query(&mut a, "select count(*) from u"), "0");
    disk.traffic.store(0, Relaxed);
    assert_eq!(member.query(&mut a, "select count(*) from u"), "0");
    assert_eq!(disk.traffic.load(Relaxed), 0);
    member.run(&mut a, "drop table u");
    assert_eq!(disk.used.load(Relaxed), 0);
}
