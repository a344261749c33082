//! Batched reads, compared with the same reads made one by one.

use flotilla_sql_store::batch::{Read, Rows, Spans, read_singly};

use super::*;

/// Keys and intervals of several lengths, some of which cross the bounds of ranges.
fn targets(direction: Direction) -> Spans {
    let (mut all, mut next) = (Vec::new(), 0);
    for length in [0, 0, 3, 0, 1, 17, 0].into_iter().cycle().take(70) {
        all.push((next, length));
        next += length + 1 + next % 2;
    }
    if direction == Direction::Backward {
        all.reverse();
    }
    let mut spans = Spans::new(direction);
    for (start, length) in all {
        match length {
            0 => spans.push_key(&key(start)),
            _ => spans.push(&key(start), &key(start + length)),
        }
    }
    spans
}

/// All pages as one, and their number.
fn read_all(
    session: &Session,
    read: Read<'_>,
    direction: Direction,
    is_batched: bool,
) -> (Rows, usize) {
    let (mut spans, mut all, mut calls) = (targets(direction), Rows::default(), 0);
    while !spans.is_done() {
        let mut rows = Rows::default();
        match is_batched {
            true => assert_eq!(
                block_on(session.0.read_spans(read, &mut spans, &mut rows)),
                Ok(true)
            ),
            false => assert_eq!(
                block_on(read_singly(&*session.0, read, &mut spans, &mut rows)),
                Ok(())
            ),
        }
        assert!(rows.len() <= read.keys_max);
        (0..rows.len()).for_each(|at| all.push(rows.span(at), rows.key(at), rows.value(at)));
        all.checks.append(&mut rows.checks);
        calls += 1;
    }
    (all, calls)
}

#[test]
fn batches_equal_single_reads_with_one_call_per_range_and_their_checks_see_changes() {
    on_clusters(|members| {
        let sessions = members.database("batches", &[key(20), key(100), key(155)]);
        let writer = &sessions[0];
        writer.write(puts((0..400).filter(|n| n % 5 > 0), "old"));
        let past = writer.now();
        writer.write(deletes((0..400).step_by(7)));
        writer.write(puts((0..400).step_by(11), "new"));
        let (now, mut checks) = (writer.now(), Vec::new());
        for (at, keys_max) in [(past, 1000), (past, 9), (now, 1000), (now, 9)] {
            let read = Read {
                database: writer.1,
                at,
                keys_max,
                filter: &Bytes::new(),
                is_checked: at == now,
            };
            for direction in [Direction::Forward, Direction::Backward] {
                let mut expected = read_all(writer, read, direction, false).0;
                expected.checks.clear();
                assert!(expected.len() > 100);
                for session in &sessions {
                    let (mut found, calls) = read_all(session, read, direction, true);
                    checks.extend(read.is_checked.then(|| std::mem::take(&mut found.checks)));
                    assert_eq!(found, expected);
                    assert!(keys_max < 1000 || calls <= 4, "{calls} calls");
                }
            }
        }
        assert!(
            writer
                .commit(puts([20], "phantom"), checks.concat())
                .is_ok()
        );
        for checks in checks {
            assert_eq!(writer.commit(puts([999], ""), checks), Err(Kind::Conflict));
        }
    });
}

#[test]
fn every_member_learns_which_schema_keys_were_written_or_that_this_is_unknown() {
    on_clusters(|members| {
        let key = |storage, oid| Bytes::from(vec![0, 0, 0, storage, oid]);
        let sessions = members.database("schema", &[key(1, 5)]);
        let written = |session: &Session, since| {
            let (start, end) = (key(0, 0), key(2, 0).slice(..4));
            block_on(session.0.schema_writes(
                session.1,
                Span { start, end },
                [since, session.now()],
            ))
        };
        let (writer, value) = (&sessions[0], Some(Bytes::new()));
        let first = writer.write(vec![(key(1, 1), value.clone()), (key(1, 8), value.clone())]);
        assert_eq!(written(writer, first), None);
        let since = writer.now();
        assert_eq!(written(writer, since), Some(Vec::new()));
        writer.write(vec![
            (key(1, 1), None),
            (key(1, 9), value.clone()),
            (key(2, 1), value),
        ]);
        for session in &sessions {
            // A new leader has not listed the keys.
            let found = written(session, since);
            assert!(found.is_some() || sessions.len() > 1);
            assert!(found.is_none_or(|keys| keys == [key(1, 1), key(1, 9)]));
        }
    });
}
