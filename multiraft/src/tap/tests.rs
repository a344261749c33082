use std::sync::mpsc::{Receiver, channel};

use raft_log::{Entry, EntryKind, Index};
use raft_node::core::Body;

use super::*;

const B: NodeId = NodeId(2);

/// Passes on what arrives, by its term.
struct Arrived(Mutex<std::sync::mpsc::Sender<u64>>);

impl Inbound for Arrived {
    fn deliver(&self, _: GroupId, _: NodeId, message: Raft) {
        self.0.lock().unwrap().send(message.term.0).unwrap();
    }

    fn forward(&self, _: GroupId, _: NodeId, _: ForwardMessage) {}

    fn beat(&self, _: NodeId, _: Beat) {}
}

struct Sent(std::sync::mpsc::Sender<u64>);

impl Outbox for Sent {
    fn send(&mut self, _: GroupId, _: NodeId, message: Raft) {
        self.0.send(message.term.0).unwrap();
    }
}

/// The tap of member `a`, which knows `b`, and its events as texts.
fn tap() -> (Tap, Receiver<String>) {
    let (told, events) = channel();
    let told = Mutex::new(told);
    let listener = move |event: Event| told.lock().unwrap().send(event.to_string()).unwrap();
    let tap = Tap::new("a", GroupId(1), Box::new(listener));
    tap.name(BTreeMap::from([(B, "b".to_owned())]));
    (tap, events)
}

fn message(term: u64, body: Body) -> Raft {
    Raft {
        term: Term(term),
        incarnation: 0,
        body,
    }
}

fn append(indexes: std::ops::Range<u64>) -> Raft {
    let entries = indexes.map(|index| Entry {
        index: Index(index),
        term: Term(3),
        kind: EntryKind::Normal,
        payload: Bytes::new(),
    });
    let body = Body::Append {
        prev_index: Index(0),
        prev_term: Term(0),
        entries: entries.collect(),
        commit: Index(0),
    };
    message(3, body)
}

fn all(events: &Receiver<String>) -> Vec<String> {
    events.try_iter().collect()
}

#[test]
fn votes_are_told_one_by_one_and_the_rest_as_a_sum_by_the_member_that_gets_them() {
    let (tap, events) = tap();
    let (arrived, arrivals) = channel();
    let inbound = tap.inbound(Arc::new(Arrived(Mutex::new(arrived))));
    let (sent, leaving) = channel();
    let mut outbox = tap.outbox(Box::new(Sent(sent)));
    outbox.send(GroupId(1), B, append(1..9));
    inbound.deliver(GroupId(1), B, append(5..7));
    inbound.deliver(GroupId(1), B, append(7..8));
    let vote = message(4, Body::VoteReply { granted: true });
    inbound.deliver(GroupId(1), B, vote);
    assert_eq!(all(&events), ["b votes for a in term 4"]);
    let other = message(7, Body::VoteReply { granted: true });
    inbound.deliver(GroupId(2), B, other);
    assert_eq!(all(&events), [""; 0], "that is another group's");
    tap.flush();
    assert_eq!(all(&events), ["b sends a 3 entries, up to 7"]);
    tap.flush();
    assert_eq!(all(&events), [""; 0]);
    assert_eq!(arrivals.try_iter().collect::<Vec<_>>(), [3, 3, 4, 7]);
    assert_eq!(leaving.try_iter().collect::<Vec<_>>(), [3]);
}

#[test]
fn member_that_is_cut_off_neither_sends_nor_gets_until_the_cut_heals() {
    let (tap, events) = tap();
    let (arrived, arrivals) = channel();
    let inbound = tap.inbound(Arc::new(Arrived(Mutex::new(arrived))));
    let (sent, leaving) = channel();
    let mut outbox = tap.outbox(Box::new(Sent(sent)));
    let b = BTreeSet::from(["b".to_owned()]);
    tap.suffer(Faults {
        to: b.clone(),
        from: b,
        late_ms: 0,
    });
    outbox.send(GroupId(1), B, append(1..2));
    inbound.deliver(
        GroupId(1),
        B,
        message(4, Body::VoteReply { granted: false }),
    );
    tap.flush();
    assert_eq!(
        all(&events),
        [
            "b does not vote for a in term 4, which does not arrive",
            "a sends b entry 1, which does not arrive",
            "b tells a that it is there, which does not arrive",
        ]
    );
    assert_eq!(
        (arrivals.try_iter().count(), leaving.try_iter().count()),
        (0, 0)
    );
    tap.suffer(Faults::default());
    outbox.send(GroupId(1), B, append(1..2));
    inbound.deliver(GroupId(1), B, append(1..2));
    assert_eq!(
        (arrivals.try_iter().count(), leaving.try_iter().count()),
        (1, 1)
    );
}

#[test]
fn late_messages_arrive_in_their_order() {
    let (tap, _events) = tap();
    let (arrived, arrivals) = channel();
    let inbound = tap.inbound(Arc::new(Arrived(Mutex::new(arrived))));
    tap.suffer(Faults {
        late_ms: 20,
        ..Faults::default()
    });
    #[expect(clippy::disallowed_methods, reason = "the delay is real time")]
    let sent = std::time::Instant::now();
    for term in 1..4 {
        let here = message(term, Body::HeartbeatReply { round: 0 });
        inbound.deliver(GroupId(1), B, here);
    }
    // A lower bound holds on a machine of any speed.
    assert_eq!(arrivals.recv().unwrap(), 1);
    assert!(sent.elapsed().as_millis() >= 20);
    assert_eq!([0; 2].map(|_| arrivals.recv().unwrap()), [2, 3]);
}
