//! The lock service as SQL sessions use it.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use flotilla_sql_store::StoreErrorKind as Kind;
use flotilla_sql_store::extents::PlacedRequest;
use flotilla_sql_store::{
    Block, Event, LockRequest, Mode, Name, Notification, Pending, Scope, Wait,
};

use super::{Members, Session, block_on, kind, on_clusters};

fn request(name: Name, wait: Wait) -> Arc<PlacedRequest> {
    let request = LockRequest {
        locks: vec![(name, Mode::Exclusive)],
        scope: Scope::Transaction(0),
        wait,
        is_advisory: false,
    };
    Arc::new(request.into())
}

fn lock(session: &Session, name: Name, wait: Wait) -> Result<u64, Kind> {
    let grant = block_on(session.0.lock(request(name, wait)));
    grant.map(|grant| grant.moment.timestamp).map_err(kind)
}

fn poll<T>(future: &mut Pending<'_, T>) -> Poll<T> {
    (future.as_mut()).poll(&mut Context::from_waker(Waker::noop()))
}

/// Two sessions, on different members if there are several.
fn two_sessions(members: &Members) -> [Session; 2] {
    let first = members.database("db", &[]).remove(0);
    let last = members.stores.last().expect("there is a member").connect();
    let second = Session(last, first.1);
    [first, second]
}

#[test]
fn single_node_serves_timestamps_and_free_locks_on_the_callers_thread() {
    let members = Members::start(1);
    let [session, _] = two_sessions(&members);
    // The first lock writes the member's epoch.
    lock(&session, 0, Wait::Queue).expect("the lock is free");
    for name in 1..1_000 {
        let Session(connection, _) = &session;
        assert!(matches!(poll(&mut connection.now()), Poll::Ready(Ok(_))));
        let granted = poll(&mut connection.lock(request(name, Wait::Queue)));
        assert!(matches!(granted, Poll::Ready(Ok(_))));
        assert!(poll(&mut connection.finish(Some(Vec::new()))).is_ready());
    }
}

#[test]
fn dropped_request_and_dropped_session_leave_no_lock() {
    on_clusters(|members| {
        let [holder, waiter] = two_sessions(members);
        let held_at = lock(&holder, 1, Wait::Queue).expect("the lock is free");
        assert_eq!(lock(&waiter, 1, Wait::Never), Err(Kind::LockTaken));
        let mut waiting = waiter.0.lock(request(1, Wait::Queue));
        assert!(poll(&mut waiting).is_pending());
        // The oracle grants it, but its caller never learns that.
        block_on(holder.0.finish(Some(Vec::new())));
        drop(waiting);
        lock(&holder, 1, Wait::Queue).expect("the grant was undone");
        drop(holder);
        assert!(lock(&waiter, 1, Wait::Queue).expect("the holder is gone") > held_at);
    });
}

#[test]
fn members_share_counters_and_notifications() {
    on_clusters(|members| {
        let [Session(sender, database), Session(listener, _)] = two_sessions(members);
        let term = block_on(sender.now()).expect("the oracle responds").term;
        let (first, step, count) = (10, -3, 2);
        let block = Block {
            first,
            step,
            count,
            term,
        };
        block_on(sender.set_counter(7, Some(block))).expect("the oracle responds");
        let numbers = [&listener, &sender, &listener].map(|one| block_on(one.next_numbers(7, 1)));
        assert_eq!(numbers, [Ok(Some((10, 1))), Ok(Some((7, 1))), Ok(None)]);

        block_on(listener.listen(database, vec!["jobs".to_owned()])).expect("the oracle responds");
        let notification = |channel: &str| Notification {
            database,
            channel: channel.to_owned(),
            payload: "x".to_owned(),
            sender: 1,
        };
        block_on(sender.finish(Some(vec![notification("other"), notification("jobs")])));
        block_on(sender.finish(None));
        let next = || block_on(poll_fn(|context| listener.poll_event(context)));
        assert_eq!(next(), Event::Notification(notification("jobs")));
        assert!(matches!(next(), Event::Lost(_)));
    });
}

#[test]
fn stop_of_the_node_fails_waiting_and_later_requests() {
    let mut members = Members::start(1);
    let [holder, waiter] = two_sessions(&members);
    lock(&holder, 1, Wait::Queue).expect("the lock is free");
    let mut waiting = waiter.0.lock(request(1, Wait::Queue));
    assert!(poll(&mut waiting).is_pending());
    members.nodes.remove(0).stop().expect("the node stops");
    assert_eq!(block_on(waiting).map_err(kind), Err(Kind::Closed));
    assert_eq!(block_on(holder.0.now()).map_err(kind), Err(Kind::Closed));
}
